//! Every fault of a voter against every caller. `tests/world/scenarios/quorum.rs` repeats this with running nodes.

use super::{Fault::*, *};
use crate::cluster::{
    place::plan::{Host, Picture, Placed},
    replacing::soundness,
    spare::{Absence, Votes},
};

const REPLICA: u64 = 7;
const COMMITTED: u64 = 5000;

/// Returns the faults of a healthy voter of shard 1 after something has caused one fault.
fn judged(cause: Option<Fault>) -> Faults {
    let replica = |shard| v1::ReplicaReport {
        shard,
        replica: REPLICA,
        last_index: COMMITTED - 1000,
        ..Default::default()
    };
    let (mut own, mut other) = (replica(1), replica(2));
    let (mut report, mut health) =
        (v1::Introduction { ready_ms: 1, ..Default::default() }, v1::NodeHealth::default());
    let mut observed = Faults::default();
    match cause {
        None => {}
        Some(fault @ (NoVote | Standby | Silent | BadLink | NoEntries | Lagging)) => {
            observed = observed.with(fault, true);
        }
        Some(Empty) => own.replica += 1,
        Some(Damaged) => own.is_damaged = true,
        Some(Rebuilding) => own.is_filling = true,
        Some(Repairing) => other.is_damaged = true,
        Some(NotReady) => report.ready_ms = 0,
        Some(DiskStalled) => {
            (health.is_stalled, health.avoids_leading, health.sync_ms) = (true, true, 999);
        }
        Some(DiskSlow) => (health.is_stalled, health.sync_ms) = (true, 5000),
        Some(DiskHanging) => (health.is_stalled, health.sync_ms) = (true, 5001),
        // The shards share the disk.
        Some(Full) => (other.is_full, observed) = (true, observed.with(NoEntries, true)),
        Some(Aside) => (health.is_aside, health.avoids_leading) = (true, true),
        Some(Reluctant) => health.avoids_leading = true,
        Some(Drained) => report.is_drained = true,
        Some(Behind) => own.last_index -= 1,
    }
    (report.replicas, report.health) = (vec![own, other], Some(health));
    let evidence = Evidence {
        shard: 1,
        report: Some(&report),
        replica: Some(REPLICA),
        committed: COMMITTED,
        observed,
    };
    evidence.faults(&Timeouts::default())
}

/// Returns the names of the callers that do not count on node 3 with these faults. Node 1 is to go, and node 2 is healthy.
fn objecting_callers(faults: Faults) -> String {
    let voters = [(1, Faults::default()), (2, Faults::default()), (3, faults)];
    let votes = Votes { shard: 1, voters: voters.into(), ..Votes::default() };
    let listed = votes.to_message(matters::FOR_A_STOP);
    let host = |fault| Host { fault, free: 100, total: 100, ..Host::default() };
    let without_first = Picture {
        hosts: [(2, host(None)), (3, host(faults.first(matters::TO_RECEIVE)))].into(),
        shards: [(1, Placed { nodes: [1, 2].into(), leader: 2, bytes: 1 })].into(),
        replicas: 2,
    };
    let passes_over = |after: Picture| after.shards.values().all(|it| !it.nodes.contains(&3));
    let callers = [
        ("drain", votes.objection(1, Absence::Stop).is_some()),
        ("safe-to-stop", !listed.tally(3, |node| node != 1).has_quorum()),
        ("status", listed.tolerance() == 0),
        ("remove", votes.objection(1, Absence::Removal).is_some()),
        ("replace", votes.objection(1, Absence::Loss).is_some()),
        ("rebalance", passes_over(without_first.balanced())),
        ("replace-after", passes_over(without_first.evacuated())),
        ("repair", soundness::objection(&[(2, Faults::default()), (3, faults)]).is_some()),
        ("transfer", faults.first(matters::TO_LEAD).is_some()),
        ("step-aside", faults.first(matters::TO_TAKE_OVER).is_some()),
        ("lists", faults.first(matters::IN_LISTS).is_some()),
    ];
    let objecting: Vec<&str> =
        callers.iter().filter(|(_, objects)| *objects).map(|(name, _)| *name).collect();
    objecting.join(" ")
}

#[test]
fn every_fault_of_a_voter_matters_to_exactly_these_callers() {
    const ALL: &str = "drain safe-to-stop status remove replace rebalance replace-after repair transfer step-aside lists";
    assert_eq!(judged(None), Faults::default());
    assert_eq!(objecting_callers(judged(None)), "");
    for fault in Fault::ALL {
        let expected = match fault {
            Silent | DiskSlow | DiskHanging | Full | Aside => ALL,
            DiskStalled => {
                "drain safe-to-stop status remove replace rebalance replace-after repair transfer lists"
            }
            BadLink | NoEntries => "drain safe-to-stop status remove replace transfer lists",
            Empty => "drain safe-to-stop status remove replace repair",
            Drained => "drain safe-to-stop status transfer lists",
            Behind => "drain safe-to-stop status transfer",
            Lagging => "drain safe-to-stop status repair",
            Damaged => "repair transfer step-aside lists",
            Rebuilding => "repair lists",
            Reluctant => "transfer step-aside",
            NoVote => "repair transfer",
            Standby => "transfer",
            Repairing | NotReady => "",
        };
        let faults = judged(Some(*fault));
        assert!(faults.has(*fault), "{fault:?}");
        assert_eq!(objecting_callers(faults), expected, "{fault:?}");
        assert_eq!(Faults::of_names(&faults.names()), faults, "{fault:?}");
    }
}

#[test]
fn faults_do_not_hide_or_imply_each_other() {
    assert_eq!(judged(Some(Full)).names(), ["disk_full"]);
    assert_eq!(judged(Some(DiskStalled)).names(), ["disk_stalled"]);
    assert_eq!(judged(Some(DiskSlow)).names(), ["disk_stalled", "disk_slow"]);
    assert_eq!(judged(Some(Damaged)).names(), ["damaged", "repairing"]);
}

#[test]
fn voter_counts_only_with_the_replica_that_has_the_vote() {
    let is_empty = |is_filling, id| {
        let replica = v1::ReplicaReport {
            shard: 1,
            replica: 8,
            last_index: 1,
            is_filling,
            ..Default::default()
        };
        let report = v1::Introduction { replicas: vec![replica], ..Default::default() };
        let evidence =
            Evidence { shard: 1, report: Some(&report), replica: id, ..Evidence::default() };
        evidence.faults(&Timeouts::default()).has(Empty)
    };
    assert!(is_empty(true, Some(7)) && is_empty(true, Some(0)));
    assert!(!is_empty(true, Some(8)), "the new replica has got the vote");
    assert!(!is_empty(false, Some(0)) && !is_empty(true, None));
}

#[test]
fn damage_in_one_shard_makes_a_node_less_fit_for_the_others() {
    let fitness = [NotReady, Repairing, Damaged].map(|fault| judged(Some(fault)).fitness());
    assert_eq!(fitness, [Fitness::Sound, Fitness::Repairing, Fitness::Damaged]);
    assert_eq!(judged(Some(Rebuilding)).with(NotReady, true).fitness(), Fitness::Rebuilding);
}
