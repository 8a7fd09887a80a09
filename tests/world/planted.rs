//! Defects that are planted in the nodes of `wide` seeds. Each test runs seeds until one fails with the words of a check.

use crate::{WIDE, assert_caught};

macro_rules! planted {
    ($($test:ident: $bug:literal, $words:expr;)*) => {$(
        #[test]
        #[ignore = "it takes several seeds; tests/long.sh world runs it"]
        fn $test() {
            assert_caught(WIDE, $bug, &$words);
        }
    )*};
}

/// The checks that see a lost write, or a wrong read.
const WRONG_DATA: [&str; 5] = [
    "world/keys.rs",
    "world/streams.rs",
    "world/table.rs",
    "world/transfers.rs",
    "world/kafka_transactions.rs",
];
const UNHEALTHY: [&str; 3] =
    ["until the cluster is healthy", "until every node is ready", "makes no progress"];

planted! {
    planted_move_without_a_seal_is_caught: "MoveWithoutSeal", WRONG_DATA;
    planted_read_from_the_old_shard_is_caught: "OldShardServes", ["world/keys.rs", "a scan"];
    planted_part_of_another_route_is_caught: "PartOfAnyRoute", ["a scan", "world/streams.rs"];
    planted_deletion_without_the_leader_is_caught: "DeletedUnasked", UNHEALTHY;
    planted_replica_that_serves_early_is_caught: "NewReplicaServesEarly", ["a scan", "world/keys.rs"];
    planted_decision_that_is_not_sent_is_caught: "DecidedTakenForComplete", ["once and whole", "transaction is lost", "no Kafka transaction is open"];
    planted_late_attempt_is_caught: "LateAttemptApplied", ["world/names.rs"];
    planted_new_shard_that_never_begins_again_is_caught: "NoNewBeginning", ["until the cluster is set up"];
    planted_readiness_without_data_is_caught: "ReadyWithoutData", UNHEALTHY;
    planted_replacement_that_takes_a_majority_is_caught: "OnlyShardZeroAsked", ["has taken the majority"];
    planted_votes_in_one_rack_are_caught: "RacksOfVotesIgnored", ["should have a majority"];
    planted_empty_cluster_beside_a_standby_is_caught: "CallersIgnored", ["beside a standby with data"];
    planted_backup_of_mixed_times_is_caught: "BackupMixesTimes", ["until the backups are restored", "a scan"];
    planted_empty_cluster_beside_a_restored_node_is_caught: "OpeningTakenForEmpty", ["a restored cluster"];
}
