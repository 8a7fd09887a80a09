//! Decides whether a node may become the leader of a shard.
//!
//! A leader stops serving when it begins a transfer. If the target declines or cannot write, the shard has no leader
//! until the next election. Every transfer is therefore checked here first. For the same reason, a node with a bad disk or bad
//! links steps aside only if the other voters are a [better majority](better_majority).

use std::time::Duration;

use prkdb_proto::v1;
use prkdb_storage::bug::bug;

use crate::{
    Node,
    cluster::{
        changes::refused,
        voters::{self, Evidence, Fault, Faults, faults_of, matters},
    },
    health::RESPONSE_AGE_MAX,
    outcome::Failure,
    raft::Replica,
    shards::ShardHandle,
    timeouts::Timeouts,
};

/// Returns the error for an operator who has asked a node with this fault to lead.
pub(in crate::cluster) fn refusal(node: u64, fault: Fault) -> Failure {
    let hint = match fault {
        Fault::Drained => format!("prkdb drain {node} --undo"),
        Fault::Standby => format!("prkdb member promote {node}"),
        _ => "prkdb status".to_owned(),
    };
    refused(format!("node {node} cannot lead: {}", fault.clause())).with_hint(hint)
}

fn may_lead(faults: Faults) -> Result<(), Fault> {
    faults.first(matters::TO_LEAD).map_or(Ok(()), Err)
}

fn reported_faults(report: &v1::Introduction, shard: u32, timeouts: &Timeouts) -> Faults {
    Evidence { shard, report: Some(report), ..Evidence::default() }.faults(timeouts)
}

/// Checks what a node has reported about itself.
pub(in crate::cluster) fn check_report(
    report: &v1::Introduction,
    shard: u32,
    timeouts: &Timeouts,
) -> Result<(), Fault> {
    may_lead(reported_faults(report, shard, timeouts))
}

/// Returns whether a follower has just responded to this leader.
pub(in crate::cluster) fn has_responded(node: &Node, follower: &Replica) -> bool {
    follower.silence.is_some_and(|it| it <= node.timeouts().of(RESPONSE_AGE_MAX))
}

/// How fast the disks of a better majority must be.
#[derive(Clone, Copy, Debug)]
pub(super) enum Speed {
    /// The majority leads already.
    Any,
    /// It must win an election, which takes two syncs within `timeout`.
    Election { timeout: Duration },
}

/// Returns the other voters of a shard that could lead it, and reach a quorum of healthy voters without this node.
pub(super) fn better_majority(node: &Node, handle: &ShardHandle, speed: Speed) -> Vec<Replica> {
    let mut voters = handle.replicas();
    voters.retain(|it| it.is_voter);
    let all = voters.len();
    voters.retain(|it| node.is_other(&it.member));
    if bug!(AsideWithoutMajority) {
        return voters;
    }
    let responding = voters
        .iter()
        .filter(|it| !node.peers().is_down(it.member.node_id) || has_responded(node, it));
    let reports: Vec<_> =
        responding.filter_map(|it| node.peers().report(it.member.node_id)).collect();
    let judged =
        reports.iter().map(|it| (&**it, reported_faults(it, handle.number, node.timeouts())));
    let leaders = possible_leaders(&judged.collect::<Vec<_>>(), all, speed);
    voters.retain(|it| leaders.contains(&it.member.node_id));
    voters
}

/// Decides [`better_majority`] from the reports and the faults of the other responding voters. The shard has `all` voters.
fn possible_leaders(others: &[(&v1::Introduction, Faults)], all: usize, speed: Speed) -> Vec<u64> {
    let is_fast = |report: &v1::Introduction| match speed {
        Speed::Any => true,
        Speed::Election { timeout } => {
            report.health.is_some_and(|it| Duration::from_millis(it.sync_ms) < timeout / 2)
        }
    };
    let voters = others.iter().filter(|(report, _)| is_fast(report)).map(|(report, faults)| {
        let unlinked = voters::unlinked(report).collect();
        voters::counted(report.node_id, *faults, matters::TO_TAKE_OVER, unlinked)
    });
    let shard = v1::ShardVoters { voters: voters.collect(), ..Default::default() };
    let can_lead = |id: &u64| {
        others.iter().any(|(report, faults)| report.node_id == *id && may_lead(*faults).is_ok())
    };
    shard.tally(all, |_| true).possible_leaders().filter(can_lead).collect()
}

/// Checks the last report of a node. A node without a report is not excluded.
pub(in crate::cluster) fn check_last_report(
    node: &Node,
    target: u64,
    shard: u32,
) -> Result<(), Fault> {
    node.peers().report(target).map_or(Ok(()), |it| check_report(&it, shard, node.timeouts()))
}

/// Checks a replica of a shard that this node leads. [`Fault::Behind`] is returned only if nothing else is wrong.
pub(in crate::cluster) fn check(
    node: &Node,
    handle: &ShardHandle,
    target: &Replica,
) -> Result<(), Fault> {
    let id = target.member.node_id;
    let faults = faults_of(node, id, handle.number);
    may_lead(
        faults
            .with(Fault::NoVote, !target.is_voter)
            .with(Fault::Standby, node.cluster().is_standby(id))
            .with(Fault::Silent, faults.has(Fault::Silent) && !has_responded(node, target))
            .with(Fault::Full, faults.has(Fault::Full) && !may_gather_when_full(node, handle, id))
            .with(Fault::Behind, !handle.is_near(target)),
    )
}

/// Returns whether a node with a full disk may get a shard because it leads shard 0, and needs all shards to change the members.
/// The shard loses nothing if its present leader is full too. No other transfer between full nodes is allowed, so the
/// leadership does not circle among them.
fn may_gather_when_full(node: &Node, handle: &ShardHandle, target: u64) -> bool {
    node.leader_of_shard(0) == Some(target)
        && !node.shards().has_row(handle.number)
        && node.cluster().has_full_disk(node.node_id())
        && !node.peers().is_blocked(target, handle.number)
        && !bug!(FullNodesKeepShards)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(is_drained: bool, second: v1::ReplicaReport) -> [Result<(), Fault>; 2] {
        let replicas = vec![v1::ReplicaReport::default(), v1::ReplicaReport { shard: 1, ..second }];
        let report = v1::Introduction { is_drained, replicas, ..Default::default() };
        [0, 1].map(|shard| check_report(&report, shard, &Timeouts::default()))
    }

    /// Returns the possible leaders among nodes 2 and 3, after a change to the report of node 3.
    fn leaders(voters: usize, speed: Speed, change: impl Fn(&mut v1::Introduction)) -> Vec<u64> {
        let health = Some(v1::NodeHealth::default());
        let mut reports =
            [2, 3].map(|node_id| v1::Introduction { node_id, health, ..Default::default() });
        change(&mut reports[1]);
        let judged =
            reports.each_ref().map(|it| (it, reported_faults(it, 0, &Timeouts::default())));
        possible_leaders(&judged, voters, speed)
    }

    #[test]
    fn better_majority_needs_a_quorum_of_healthy_voters_that_reach_each_other() {
        let is_better =
            |change: fn(&mut v1::Introduction)| !leaders(3, Speed::Any, change).is_empty();
        assert_eq!(leaders(3, Speed::Any, |_| {}), [2, 3]);
        assert_eq!(leaders(4, Speed::Any, |_| {}), [0; 0]);
        assert!(is_better(|it| it.links.get_or_insert_default().down = vec![1]));
        assert!(!is_better(|it| it.links.get_or_insert_default().down = vec![2]));
        assert!(!is_better(|it| it.links.get_or_insert_default().losing_large = vec![2]));
        assert!(!is_better(|it| it.health = Some(stalled(1000))));
        assert!(!is_better(
            |it| it.replicas = vec![v1::ReplicaReport { is_full: true, ..Default::default() }]
        ));
        assert!(!is_better(
            |it| it.replicas = vec![v1::ReplicaReport { is_damaged: true, ..Default::default() }]
        ));
        assert!(!is_better(|it| it.health.get_or_insert_default().avoids_leading = true));
    }

    fn stalled(sync_ms: u64) -> v1::NodeHealth {
        v1::NodeHealth { is_stalled: true, avoids_leading: true, is_aside: false, sync_ms }
    }

    #[test]
    fn drained_or_just_recovered_voter_counts_toward_the_quorum_but_does_not_lead() {
        assert_eq!(leaders(3, Speed::Any, |it| it.is_drained = true), [2]);
        assert_eq!(leaders(3, Speed::Any, |it| it.health = Some(stalled(999))), [2]);
    }

    #[test]
    fn election_needs_fast_syncs() {
        let is_better = |sync_ms| {
            let speed = Speed::Election { timeout: Duration::from_millis(500) };
            let health = Some(v1::NodeHealth { sync_ms, ..Default::default() });
            !leaders(3, speed, |it| it.health = health).is_empty()
        };
        assert!(is_better(249) && !is_better(250));
    }

    #[test]
    fn a_drain_or_a_full_disk_excludes_a_node_from_all_shards_and_damage_from_one() {
        let intact = v1::ReplicaReport::default();
        assert_eq!(checked(false, intact), [Ok(()); 2], "a node that is not serving yet may lead");
        assert_eq!(checked(true, intact), [Err(Fault::Drained); 2]);
        let full = v1::ReplicaReport { is_full: true, ..intact };
        assert_eq!(checked(false, full), [Err(Fault::Full); 2]);
        let damaged = v1::ReplicaReport { is_damaged: true, ..intact };
        assert_eq!(checked(false, damaged), [Ok(()), Err(Fault::Damaged)]);
    }
}
