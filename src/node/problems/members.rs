//! The problems that a leader finds with other members: shared addresses, and too few voters that can write.

use prkdb_proto::tally::is_quorum;
use prkdb_proto::v1::{
    self,
    Severity::{Critical, Degraded},
};

use crate::{
    Node, cluster::removal_command, proposer::quorum_full, raft::SpaceFor, shards::ShardHandle,
};

/// Reports the members whose address another member has, if this node leads the metadata shard.
pub(super) fn duplicate_addresses(node: &Node) -> Vec<v1::Reason> {
    let displaced = node.check_leads(0).map_or_default(|_| node.cluster().displaced());
    let reasons = displaced.into_iter().map(|(member, other)| {
        let (id, address) = (member.node_id, &member.address);
        let message = format!(
            "node {id} has the same address as node {other}, {address}, and does not respond there"
        );
        let hint = format!(
            "if node {id} still has its data, start it at another address; otherwise run: {}",
            removal_command(&member)
        );
        v1::Reason {
            node: Some(id),
            ..node.reason(Degraded, "duplicate_address", None, message, &hint)
        }
    });
    reasons.collect()
}

/// Reports a shard that this node leads, and that refuses records because the disks of its followers are full.
pub(super) fn full_quorum(node: &Node, handle: &ShardHandle) -> Option<v1::Reason> {
    if !handle.leads_group() || handle.shard.disk_is_full() {
        return None;
    }
    let full = handle.group.full_voter(SpaceFor::Records)?;
    let failure = quorum_full(handle.number, full);
    let reason = node.reason(
        Critical,
        "disk_full",
        Some(handle.number),
        failure.message.into_owned(),
        &failure.hint,
    );
    Some(v1::Reason { node: Some(full), ..reason })
}

/// Reports a shard that this node leads, and whose quorum depends on a voter without disk space for its next entry.
pub(super) fn blocked_quorum(node: &Node, handle: &ShardHandle) -> Option<v1::Reason> {
    let shard = handle.number;
    let voters = node.voters_of_shard(shard);
    let up = voters.iter().copied().filter(|voter| node.cluster().is_up(*voter));
    let (blocked, writing): (Vec<u64>, Vec<u64>) =
        up.partition(|voter| node.peers().is_blocked(*voter, shard));
    let first = blocked
        .first()
        .filter(|_| handle.leads_group() && !is_quorum(writing.len(), voters.len()))?;
    let message = format!(
        "shard {shard} has no quorum: only {} of its {} voters can write, and the disk of node {first} is full",
        writing.len(),
        voters.len()
    );
    let hint = format!("free disk space on node {first}, and start the nodes that are down");
    Some(node.reason(Critical, "no_quorum", Some(shard), message, &hint))
}
