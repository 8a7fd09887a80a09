//! Decides whether a node may become the leader of a shard.
//!
//! A leader stops serving when it begins a transfer. If the target declines or cannot write, the shard has no leader
//! until the next election. Every transfer is therefore checked here first. For the same reason, a node with a bad disk or bad
//! links steps aside only if the other voters are a [better majority](better_majority).

use std::{sync::Arc, time::Duration};

use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use prkdb_storage::bug::bug;

use crate::{
    Node, health::STALL_LIMIT, outcome::Failure, raft::Replica, shards::ShardHandle,
    timeouts::PeerTimeout,
};

/// A node that has just returned still counts as down until the next probe, so a recent response to Raft overrules that.
const RESPONSE_AGE_MAX: PeerTimeout = PeerTimeout::from_millis(500);

/// A stalled disk counts toward a quorum again once its syncs are faster than this.
const RECOVERED_SYNC_MAX: Duration = Duration::from_secs(1);

/// Why a node may not become the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::cluster) enum Ineligible {
    #[error("it is not a voter")]
    NoVote,
    #[error("it is a standby")]
    Standby,
    #[error("it does not respond")]
    Down,
    #[error("it is drained")]
    Drained,
    #[error("its disk is full")]
    DiskFull,
    #[error("its replica is damaged")]
    Damaged,
    #[error("its disk is stalled")]
    DiskStalled,
    #[error("it has stepped aside in the last 30 seconds, because of its disk or its links")]
    Aside,
    #[error("its link to the leader is broken")]
    BadLink,
    #[error("it does not accept entries")]
    Stalled,
    #[error("it has not caught up")]
    Behind,
}

impl Ineligible {
    /// Returns the error for an operator who has asked this node to lead.
    pub(in crate::cluster) fn refusal(self, node: u64) -> Failure {
        let hint = match self {
            Self::Drained => format!("prkdb drain {node} --undo"),
            Self::Standby => format!("prkdb member promote {node}"),
            _ => "prkdb status".to_owned(),
        };
        crate::cluster::changes::refused(format!("node {node} cannot lead: {self}")).with_hint(hint)
    }
}

/// Checks what a node has reported about itself.
pub(in crate::cluster) fn check_report(
    report: &v1::Introduction,
    shard: u32,
) -> Result<(), Ineligible> {
    let serving = report.replicas.iter().find(|replica| replica.shard == shard);
    if report.is_drained {
        Err(Ineligible::Drained)
    } else if serving.is_some_and(|replica| replica.is_damaged) {
        Err(Ineligible::Damaged)
    } else if is_stalled(report) {
        Err(Ineligible::DiskStalled)
    } else if report.health.is_some_and(|it| it.avoids_leading) {
        Err(Ineligible::Aside)
    } else if is_full(report) {
        Err(Ineligible::DiskFull)
    } else {
        Ok(())
    }
}

/// Returns whether a node has reported a full disk. Its shards share the disk, so one full replica is enough.
pub(in crate::cluster) fn is_full(report: &v1::Introduction) -> bool {
    report.replicas.iter().any(|replica| replica.is_full)
}

/// Returns whether a node has reported a stalled disk.
pub(in crate::cluster) fn is_stalled(report: &v1::Introduction) -> bool {
    report.health.is_some_and(|it| it.is_stalled)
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
    let leaders = possible_leaders(&reports, all, handle.number, speed);
    voters.retain(|it| leaders.contains(&it.member.node_id));
    voters
}

/// Decides [`better_majority`] from the reports of the other responding voters. The shard has `all` voters.
fn possible_leaders(
    reports: &[Arc<v1::Introduction>],
    all: usize,
    shard: u32,
    speed: Speed,
) -> Vec<u64> {
    let is_fast = |report: &v1::Introduction| match speed {
        Speed::Any => true,
        Speed::Election { timeout } => {
            report.health.is_some_and(|it| Duration::from_millis(it.sync_ms) < timeout / 2)
        }
    };
    let reaches = |from: &v1::Introduction, to: &v1::Introduction| {
        from.links
            .iter()
            .all(|it| !it.down.contains(&to.node_id) && !it.losing_large.contains(&to.node_id))
    };
    let quorum = reports.iter().filter(|it| stores_entries(it, shard) && is_fast(it));
    let has_quorum = |one: &&Arc<v1::Introduction>| {
        quorum.clone().filter(|other| reaches(one, other) && reaches(other, one)).count() > all / 2
    };
    let candidates = quorum.clone().filter(|it| check_report(it, shard).is_ok());
    candidates.filter(has_quorum).map(|it| it.node_id).collect()
}

/// Returns whether a voter helps another to a quorum. It need not be able to lead: it may be drained, or its disk may have
/// recovered only just now.
fn stores_entries(report: &v1::Introduction, shard: u32) -> bool {
    let health = report.health.unwrap_or_default();
    let works = if health.is_stalled {
        Duration::from_millis(health.sync_ms) < RECOVERED_SYNC_MAX
    } else {
        !health.avoids_leading
    };
    let is_damaged = report.replicas.iter().any(|it| it.shard == shard && it.is_damaged);
    works && !is_damaged && !is_full(report)
}

impl crate::cluster::Cluster<'_> {
    /// Returns whether a node had a stalled disk at its last report, and has not gone down since.
    pub fn has_stalled_disk(self, node_id: u64) -> bool {
        if node_id == self.node.node_id() {
            return self.node.health.disk().is_stalled;
        }
        let peers = self.node.peers();
        !peers.is_down(node_id) && peers.report(node_id).is_some_and(|report| is_stalled(&report))
    }

    /// Returns whether the syncs of a node exceed the stall limit now, and not only in the last 30 seconds.
    pub(crate) fn has_hanging_disk(self, node_id: u64) -> bool {
        let health = match self.node.peers().report(node_id) {
            _ if node_id == self.node.node_id() => self.node.health.report(),
            report => report.and_then(|it| it.health).unwrap_or_default(),
        };
        self.has_stalled_disk(node_id)
            && Duration::from_millis(health.sync_ms) > self.node.timeouts().of(STALL_LIMIT)
    }

    /// Returns whether a node had a full disk at its last report.
    pub fn has_full_disk(self, node_id: u64) -> bool {
        self.introduction_of(node_id).is_some_and(|report| is_full(&report))
    }
}

/// Checks the last report of a node. A node without a report is not excluded.
pub(in crate::cluster) fn check_last_report(
    node: &Node,
    target: u64,
    shard: u32,
) -> Result<(), Ineligible> {
    node.peers().report(target).map_or(Ok(()), |report| check_report(&report, shard))
}

/// Checks a replica of a shard that this node leads. [`Ineligible::Behind`] is returned only if nothing else is wrong.
pub(in crate::cluster) fn check(
    node: &Node,
    handle: &ShardHandle,
    target: &Replica,
) -> Result<(), Ineligible> {
    let id = target.member.node_id;
    if !target.is_voter {
        return Err(Ineligible::NoVote);
    }
    if node.cluster().is_standby(id) {
        return Err(Ineligible::Standby);
    }
    if node.peers().is_down(id) && !has_responded(node, target) {
        return Err(Ineligible::Down);
    }
    match check_last_report(node, id, handle.number) {
        Err(Ineligible::DiskFull) if may_gather_when_full(node, handle, id) => {}
        checked => checked?,
    }
    if node.cluster().has_bad_link_to(id) {
        return Err(Ineligible::BadLink);
    }
    if !node.cluster().has_full_disk(id) && lock(&handle.stalls).unavailable().contains(&id) {
        return Err(Ineligible::Stalled);
    }
    if handle.is_near(target) { Ok(()) } else { Err(Ineligible::Behind) }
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

    fn checked(is_drained: bool, second: v1::ReplicaReport) -> [Result<(), Ineligible>; 2] {
        let replicas = vec![v1::ReplicaReport::default(), v1::ReplicaReport { shard: 1, ..second }];
        let report = v1::Introduction { is_drained, replicas, ..Default::default() };
        [0, 1].map(|shard| check_report(&report, shard))
    }

    /// Returns the possible leaders among nodes 2 and 3, after a change to the report of node 3.
    fn leaders(voters: usize, speed: Speed, change: impl Fn(&mut v1::Introduction)) -> Vec<u64> {
        let health = Some(v1::NodeHealth::default());
        let mut reports =
            [2, 3].map(|node_id| v1::Introduction { node_id, health, ..Default::default() });
        change(&mut reports[1]);
        possible_leaders(&reports.map(Arc::new), voters, 0, speed)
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
        assert_eq!(checked(true, intact), [Err(Ineligible::Drained); 2]);
        let full = v1::ReplicaReport { is_full: true, ..intact };
        assert_eq!(checked(false, full), [Err(Ineligible::DiskFull); 2]);
        let damaged = v1::ReplicaReport { is_damaged: true, ..intact };
        assert_eq!(checked(false, damaged), [Ok(()), Err(Ineligible::Damaged)]);
    }
}
