//! The faults of a node by its last report and by what this node has observed. Nothing here contacts another node.

use std::sync::Arc;

use prkdb_driver::signal::lock;
use prkdb_proto::{tally::is_quorum, v1};

use super::{Evidence, Fault, Faults, matters};
use crate::Node;

/// Returns the faults of a node, which may be this one, in a shard.
pub(crate) fn faults_of(node: &Node, id: u64, shard: u32) -> Faults {
    let is_own = id == node.node_id();
    let report = if is_own { Some(Arc::new(own_report(node))) } else { node.peers().report(id) };
    let observed = Faults::default()
        .with(Fault::Silent, !is_own && node.peers().is_down(id))
        .with(Fault::BadLink, !is_own && node.cluster().has_bad_link_to(id))
        .with(Fault::NoEntries, refuses_entries(node, id, shard));
    let evidence = Evidence { shard, report: report.as_deref(), observed, ..Evidence::default() };
    evidence.faults(node.timeouts())
}

/// Returns the part of this node's introduction that shows its faults.
fn own_report(node: &Node) -> v1::Introduction {
    v1::Introduction {
        replicas: node.cluster().own_reports(),
        ready_ms: node.cluster().ready_ms(),
        is_drained: node.shards().local().any(|handle| handle.is_drained()),
        health: Some(node.health.report()),
        ..Default::default()
    }
}

/// Returns whether the leader of a shard finds that a voter does not store its entries.
fn refuses_entries(node: &Node, id: u64, shard: u32) -> bool {
    match node.shards().get(shard).filter(|handle| handle.leads_group()) {
        Some(handle) => lock(&handle.stalls).unavailable().contains(&id),
        None => node.peers().writer_of(shard).is_some_and(|(leader, _)| {
            leader.stalled.contains(&v1::StalledVoter { shard, node: id })
        }),
    }
}

/// Returns the most serious fault of a node in some shards, as the lists of members and shards print it.
pub(crate) fn listed_fault(
    node: &Node,
    id: u64,
    shards: impl Iterator<Item = u32>,
) -> Option<Fault> {
    let all = shards.fold(0, |all, shard| all | faults_of(node, id, shard).0);
    Faults(all).first(matters::IN_LISTS)
}

/// Returns the voters for whose hanging disks a shard waits: this node if it leads, or all of them if the rest is not a quorum.
pub(crate) fn awaited_disks(node: &Node, shard: u32) -> Vec<u64> {
    let voters = node.voters_of_shard(shard);
    let up = voters.iter().copied().filter(|id| node.cluster().is_up(*id));
    let (mut hanging, working): (Vec<u64>, Vec<u64>) =
        up.partition(|id| faults_of(node, *id, shard).has(Fault::DiskHanging));
    if is_quorum(working.len(), voters.len()) {
        let leads = node.shards().get(shard).is_some_and(|handle| handle.leads_group());
        hanging.retain(|id| leads && *id == node.node_id());
    }
    hanging
}

impl crate::cluster::Cluster<'_> {
    /// Returns whether a node had a stalled disk at its last report, and has not gone down since.
    pub fn has_stalled_disk(self, node_id: u64) -> bool {
        let faults = faults_of(self.node, node_id, 0);
        faults.has(Fault::DiskStalled) && !faults.has(Fault::Silent)
    }

    /// Returns whether a node had a full disk at its last report.
    pub fn has_full_disk(self, node_id: u64) -> bool {
        faults_of(self.node, node_id, 0).has(Fault::Full)
    }

    /// Returns the name of a member's most serious fault in any shard.
    pub fn fault_of_member(self, node_id: u64) -> Option<&'static str> {
        listed_fault(self.node, node_id, self.node.shards().numbers()).map(Fault::name)
    }
}
