//! Defects that are planted in the nodes. Each test runs seeds until one fails with the words of a check.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::{
    ACCIDENTS, ARCHIVE, DISTANT, ERASURES, FAULTS, HALF, MEMBERS, MIRRORS, RECOVERY, RESETS,
    REWINDS, RUNBOOKS, SWITCHES, WIDE, print, run, second_failure,
    seeds::{Planted, for_seeds, simulate, simulate_named},
};

/// A defect must be found within so many seeds.
const SEEDS_MAX: u64 = 200;

fn assert_caught(kind: &str, bug: &str, clients: &str, words: &[&str]) {
    let is_caught = AtomicBool::new(false);
    for_seeds(&(1..SEEDS_MAX + 1), |seed| {
        if let Err(wrong) = simulate(kind, seed, Some(Planted { bug, clients })) {
            // A run that only times out has not found the defect, and the seed must pass without the defect.
            let is_expected = !wrong.contains("waited in vain")
                && words.iter().any(|words| wrong.contains(words))
                && simulate(kind, seed, Some(Planted { bug: "", clients })).is_ok();
            let (verdict, lines) =
                (if is_expected { "is caught" } else { "fails otherwise" }, wrong.lines().take(2));
            print(&format!("{bug} {verdict}: {}", lines.collect::<Vec<_>>().join(" ")));
            is_caught.fetch_or(is_expected, Ordering::Relaxed);
        }
        !is_caught.load(Ordering::Relaxed)
    });
    assert!(is_caught.into_inner(), "no seed has found {bug}");
}

/// A scenario constructs its situation, so one run must find the bug.
#[test]
fn scenarios_catch_their_injected_bugs() {
    for (scenario, bug, words) in [
        (
            "shared_batch_is_applied_once_after_a_lost_response",
            "RangeCheckedBeforeRetry",
            "is applied twice",
        ),
        ("late_attempt_has_no_effect", "OnlyLastBatchRecognised", "is applied twice"),
        (
            "late_attempt_of_a_refused_run_has_no_effect",
            "RefusedRunDecidedAgain",
            "world/bursts.rs",
        ),
        ("late_attempt_has_no_effect", "SequenceNotUsedUp", "a late write replaces a newer one"),
        (
            "writes_see_the_keys_of_a_pending_shared_batch",
            "RunHiddenFromConditions",
            "world/bursts.rs",
        ),
        (
            "reads_see_an_acknowledged_write_at_a_node_that_is_behind",
            "FollowerReadIsStale",
            "misses an acknowledged write",
        ),
        (
            "reads_see_an_acknowledged_write_at_a_node_that_is_behind",
            "SharedGetsAreStale",
            "misses an acknowledged write: SharedGet",
        ),
        (
            "run_that_arrives_during_a_confirmation_is_linearizable",
            "RunSharesEarlierConfirmation",
            "no single copy of",
        ),
        (
            "slow_follower_limits_its_backlog_and_catches_up_across_elections",
            "BacklogUnlimited",
            "bytes of entries in memory",
        ),
        (
            "requests_above_the_smallest_limits_keep_their_deadlines",
            "AllNodesStall",
            "a put has stalled",
        ),
        (
            "requests_above_the_smallest_limits_keep_their_deadlines",
            "FollowerStalls",
            "no fault explains a timeout",
        ),
        (
            "all_disks_of_a_shard_are_replaced_in_turn",
            "ReadyWhileFilling",
            "is ready before its repair has ended",
        ),
        ("a_deleted_replica_does_not_prevent_cleaning", "LogKeptForLostReplica", "a copy needs"),
        ("a_removed_node_answers_its_open_requests", "RemovedNodeDropsRequests", "UnknownOutcome"),
    ] {
        let wrong = simulate_named(scenario, Some(Planted { bug, clients: "" })).expect_err(bug);
        assert!(wrong.contains(words), "{bug} fails otherwise: {wrong}");
    }
}

#[test]
fn planted_marker_that_is_not_removed_is_caught() {
    let planted = Planted { bug: second_failure::MARKER_STAYS, clients: "" };
    let scenario = "a_standby_with_a_new_disk_takes_its_old_place";
    let wrong = simulate_named(scenario, Some(planted)).expect_err(planted.bug);
    assert!(wrong.contains("keeps temporary files"), "{wrong}");
}

#[test]
fn planted_loss_of_acknowledged_writes_is_caught() {
    assert_caught(
        FAULTS,
        run::DISKS_GO_BACK,
        "",
        &["world/keys.rs", "world/streams.rs", "world/bursts.rs"],
    );
}

#[test]
fn planted_recovery_without_a_fence_is_caught() {
    assert_caught(RECOVERY, "NoFence", "", &["is not shut out", "has followed a lost node"]);
}

#[test]
fn planted_commit_that_undoes_a_reset_is_caught() {
    assert_caught(RESETS, "ContinuesIgnored", "", &["has undone a reset"]);
}

#[test]
fn planted_member_that_does_not_recognise_its_join_is_caught() {
    assert_caught(RESETS, "OwnJoinNotRecognised", "", &["the same instance id"]);
}

/// Each line has the kind of seeds, the defect, the clients of a `wide` seed, and the words of the checks that must see it.
macro_rules! planted {
    ($($test:ident: $kind:ident, $bug:literal, $clients:literal, $words:expr;)*) => {$(
        #[test]
        #[ignore = "it takes several seeds; tests/long.sh world runs it"]
        fn $test() {
            assert_caught($kind, $bug, $clients, &$words);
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
/// The check that a cluster without faults fixes the problems that it reports.
const STUCK: &str = "the cluster does not heal";

planted! {
    planted_run_that_is_applied_twice_is_caught: FAULTS, "RunAppliedTwice", "", ["is applied twice"];
    planted_move_without_a_seal_is_caught: WIDE, "MoveWithoutSeal", "keys,streams,table,moves", WRONG_DATA;
    planted_read_from_the_old_shard_is_caught: WIDE, "OldShardServes", "keys,table,moves", ["world/keys.rs", "a scan"];
    planted_part_of_another_route_is_caught: WIDE, "PartOfAnyRoute", "table,moves", ["a scan", "world/streams.rs"];
    planted_deletion_without_the_leader_is_caught: WIDE, "DeletedUnasked", "", ["has deleted a replica that votes"];
    planted_replica_that_serves_early_is_caught: WIDE, "NewReplicaServesEarly", "table", ["a scan", "has gone back"];
    planted_decision_that_is_not_sent_is_caught: WIDE, "DecidedTakenForComplete", "kafka_transactions", ["once and whole", "transaction is lost", "stays open"];
    planted_late_attempt_is_caught: WIDE, "LateAttemptApplied", "names", ["world/names.rs"];
    planted_new_shard_that_never_begins_again_is_caught: WIDE, "NoNewBeginning", "", [STUCK];
    planted_readiness_without_data_is_caught: WIDE, "ReadyWithoutData", "", [STUCK, "makes no progress"];
    planted_replacement_that_takes_a_majority_is_caught: WIDE, "OnlyShardZeroAsked", "", ["has taken the majority"];
    planted_votes_in_one_rack_are_caught: WIDE, "RacksOfVotesIgnored", "", ["should have a majority"];
    planted_empty_cluster_beside_a_standby_is_caught: WIDE, "CallersIgnored", "backups", ["beside a standby with data"];
    planted_backup_of_mixed_times_is_caught: WIDE, "BackupMixesTimes", "backups,moves", ["does not serve", "a scan"];
    planted_empty_cluster_beside_a_restored_node_is_caught: WIDE, "OpeningTakenForEmpty", "backups", ["a restored cluster"];
    planted_damage_that_is_not_read_elsewhere_is_caught: WIDE, "SilentVoterUnsound", "table", ["a voter has a sound replica"];
    planted_stale_catalogue_is_caught: WIDE, "StaleCatalog", "names", ["world/names.rs", "a scan"];
    planted_vote_for_a_standby_is_caught: MEMBERS, "StandbyGetsVote", "", ["a standby"];
    planted_vote_in_one_shard_is_caught: WIDE, "VoteInOneShard", "", [STUCK];
    planted_end_of_another_transaction_is_caught: WIDE, "EndOfAnyNumber", "kafka_transactions", ["world/kafka_transactions.rs"];
    planted_partition_with_two_owners_is_caught: WIDE, "PartitionGivenTwice", "streams", ["two members have partition"];
    planted_copy_with_a_new_time_to_live_is_caught: WIDE, "CopyRestartsTtl", "expiry,moves", ["world/expiry.rs"];
    planted_snapshot_that_replaces_a_vote_is_caught: WIDE, "InstallTakesVote", "keys", ["has forgotten a vote"];
    planted_watch_that_follows_too_late_is_caught: WIDE, "WatchFollowsAfterInitial", "table", ["a watch has a gap", "a watch has missed"];
    planted_shards_that_never_get_their_voters_are_caught: FAULTS, "LearnersGetNoVote", "", [STUCK];
    planted_recovery_from_the_oldest_log_is_caught: RECOVERY, "OldestLogWins", "", ["does not choose the newest log"];
    planted_recovery_from_the_highest_id_is_caught: RECOVERY, "HighestIdWins", "", ["does not choose the newest log"];
    planted_recovery_that_removes_records_is_caught: RECOVERY, "GapTrimsLog", "", ["which a survivor had"];
    planted_new_partition_without_a_gap_is_caught: RECOVERY, "NewPartitionWithoutGap", "", ["reuses a version"];
    planted_early_promotion_of_a_learner_is_caught: FAULTS, "LearnerPromotedEarly", "", ["before it has caught up"];
    planted_reuse_of_lost_offsets_is_caught: RECOVERY, "LostOffsetsReused", "", ["two writes were acknowledged at"];
    planted_rewind_without_the_clock_is_caught: REWINDS, "RewindIgnoresClock", "", ["an offset is reused"];
    planted_rewind_that_keeps_the_epochs_is_caught: REWINDS, "RewindKeepsEpochs", "", ["a leader epoch has fallen"];
    planted_rewind_by_truncated_voters_is_caught: REWINDS, "TruncatedReplicaVotes", "", ["an offset is reused"];
    planted_unconditional_append_to_a_mirror_is_caught: MIRRORS, "MirrorAppendsAnywhere", "", ["the mirror", "read twice"];
    planted_mirror_of_aborted_batches_is_caught: MIRRORS, "MirrorCopiesAborted", "", ["never committed"];
    planted_mirror_without_a_comparison_is_caught: MIRRORS, "MirrorSkipsComparison", "", ["mixes two histories"];
    planted_expiry_in_a_mirror_is_caught: MIRRORS, "MirrorExpiresKeys", "", ["never committed"];
    planted_gap_in_a_mirror_is_caught: MIRRORS, "MirrorGetsGap", "", ["the mirror"];
    planted_bootstrap_after_a_silence_is_caught: RUNBOOKS, "CallersForgotten", "", ["a second cluster has acknowledged"];
    planted_copy_of_a_member_is_caught: RUNBOOKS, "TwinsAccepted", "", ["a copy runs"];
    planted_full_nodes_that_keep_their_shards_are_caught: RUNBOOKS, "FullNodesKeepShards", "", ["does not become a voter"];
    planted_switch_without_a_quorum_is_caught: SWITCHES, "SwitchWithoutQuorum", "", ["a switch leaves no quorum"];
    planted_unconfirmed_demotion_is_caught: SWITCHES, "DemotesUnconfirmed", "", ["the old voters have lost their quorum"];
    planted_log_that_blocks_its_caller_is_caught: HALF, "LogBlocksCaller", "", ["no write has succeeded", "treats a working node as lost"];
    planted_idle_disk_without_a_probe_is_caught: HALF, "IdleDiskNotProbed", "", ["status does not name"];
    planted_step_aside_without_a_better_majority_is_caught: HALF, "AsideWithoutMajority", "", ["without a better majority"];
    planted_leader_that_ignores_bad_links_is_caught: HALF, "BadLinksIgnored", "", ["no write has succeeded"];
    planted_status_from_one_view_is_caught: HALF, "ViewsIgnored", "", ["treats a working node as lost"];
    planted_recovery_that_trusts_one_node_is_caught: HALF, "LostNodesNotAsked", "", ["declares working nodes lost"];
    planted_short_heartbeat_timeout_is_caught_by_the_voters: DISTANT, "HeartbeatTimesOutEarly", "", ["causes an election"];
    planted_short_heartbeat_timeout_is_caught_by_the_members: DISTANT, "HeartbeatTimesOutEarly", "", ["counts as unreachable"];
    planted_new_collection_without_the_gap_of_a_restore_is_caught: ACCIDENTS, "NewCollectionAfterRestoreWithoutGap", "", ["an offset is reused in third"];
    planted_name_that_is_forgotten_is_caught: ACCIDENTS, "UsedNameForgotten", "", ["an offset is reused"];
    planted_copy_that_votes_is_caught: ACCIDENTS, "CopyTrusted", "", ["the acknowledged key"];
    planted_bootstrap_without_init_is_caught: ACCIDENTS, "BootstrapsWithoutInit", "", ["a second cluster has acknowledged"];
    planted_start_that_trusts_its_clock_is_caught: ACCIDENTS, "ClockTrusted", "", ["the acknowledged key"];
    planted_sweep_without_a_roll_is_caught: ERASURES, "SweepWithoutRoll", "", ["clean has succeeded, and"];
    planted_sweep_without_a_barrier_is_caught: ERASURES, "SweepWithoutBarrier", "", ["clean has succeeded, and"];
    planted_sweep_without_a_second_checkpoint_is_caught: ERASURES, "SweepWithoutSecondCheckpoint", "", ["clean has succeeded, and"];
    planted_point_without_a_hold_is_caught: ARCHIVE, "PointWithoutHold", "", ["a state that the cluster never had"];
    planted_sweep_by_a_deposed_leader_is_caught: ARCHIVE, "SweepByDeposed", "", ["a sweep has deleted a kept point"];
}
