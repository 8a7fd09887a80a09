//! Decides whether a node may become the leader of a shard.
//!
//! A leader stops serving when it begins a transfer. If the target declines or cannot write, the shard has no leader
//! until the next election. Every transfer is therefore checked here first.

use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use prkdb_storage::bug::bug;

use crate::{Node, outcome::Failure, raft::Replica, shards::ShardHandle, timeouts::PeerTimeout};

/// A node that has just returned still counts as down until the next probe, so a recent response to Raft overrules that.
const RESPONSE_AGE_MAX: PeerTimeout = PeerTimeout::from_millis(500);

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

impl crate::cluster::Cluster<'_> {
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
    let has_responded = target.silence.is_some_and(|it| it <= node.timeouts().of(RESPONSE_AGE_MAX));
    if !target.is_voter {
        return Err(Ineligible::NoVote);
    }
    if node.cluster().is_standby(id) {
        return Err(Ineligible::Standby);
    }
    if node.peers().is_down(id) && !has_responded {
        return Err(Ineligible::Down);
    }
    match check_last_report(node, id, handle.number) {
        Err(Ineligible::DiskFull) if may_gather_when_full(node, handle, id) => {}
        checked => checked?,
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
