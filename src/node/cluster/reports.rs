//! What other nodes say about their replicas, and which of them are fit to lead a shard.

use std::{collections::BTreeMap, sync::Mutex};

use prkdb_driver::signal::lock;
use prkdb_proto::v1;

use super::Cluster;
use crate::{raft::Replica, shards::ShardHandle};

/// The last report of each other node, by node id.
#[derive(Debug, Default)]
pub(super) struct Reports(Mutex<BTreeMap<u64, Report>>);

#[derive(Clone, Debug, Default)]
struct Report {
    replicas: Vec<v1::ReplicaReport>,
    /// It serves, is not drained, and has room.
    is_ready: bool,
}

/// How well a node can lead a shard, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    /// Its replica of this shard is damaged.
    Damaged,
    /// It is repairing a replica, and takes no requests until then.
    Rebuilding,
    /// It is repairing a replica of another shard, and sends reads of that one away.
    Repairing,
    Sound,
}

impl Report {
    fn fitness(&self, shard: u32) -> Fitness {
        let serving = self.replicas.iter().find(|replica| replica.shard == shard);
        let repairs = self.replicas.iter().any(|replica| replica.is_damaged || replica.is_filling);
        match (serving.is_some_and(|replica| replica.is_damaged), repairs, self.is_ready) {
            (true, ..) => Fitness::Damaged,
            (_, true, false) => Fitness::Rebuilding,
            (_, true, true) => Fitness::Repairing,
            _ => Fitness::Sound,
        }
    }
}

/// Returns the id of the replica that serves a shard on a node. Before level 2, a node reports none, and all its
/// replicas have one id.
pub(super) fn serving(replicas: &[v1::ReplicaReport], shard: u32) -> Option<u64> {
    replicas.iter().find(|replica| replica.shard == shard).map(|replica| replica.replica)
}

impl Cluster<'_> {
    /// Returns the replicas that run on this node.
    pub(super) fn own_reports(self) -> Vec<v1::ReplicaReport> {
        let shards = self.node.shards();
        let replicas = shards.numbers().flat_map(|number| shards.both(number));
        let reports = replicas.map(|handle| v1::ReplicaReport {
            shard: handle.number,
            replica: handle.group.replica(),
            is_damaged: handle.group.is_damaged(),
            is_filling: self.repairs.is_filling(&handle),
        });
        reports.collect()
    }

    /// Keeps the report in another node's introduction.
    pub(super) fn note_report(self, peer: &v1::Introduction) {
        let report = Report { replicas: peer.replicas.clone(), is_ready: peer.ready_ms > 0 };
        lock(&self.reports.0).insert(peer.node_id, report);
    }

    fn report_of(self, node_id: u64) -> Report {
        if node_id == self.node.node_id() {
            return Report { replicas: self.own_reports(), is_ready: self.ready_ms() > 0 };
        }
        lock(&self.reports.0).get(&node_id).cloned().unwrap_or_default()
    }

    /// Returns the id of another node's replica of a shard, if it has reported one.
    pub(super) fn reported_replica(self, node_id: u64, shard: u32) -> Option<u64> {
        serving(&self.report_of(node_id).replicas, shard)
    }

    /// Returns how well a node can lead a shard, as it has last reported.
    pub(super) fn fitness(self, node_id: u64, shard: u32) -> Fitness {
        self.report_of(node_id).fitness(shard)
    }

    /// Returns a voter on another node that is ready, and fitter to lead a shard than this node.
    pub(super) fn fitter_voter(self, handle: &ShardHandle) -> Option<Replica> {
        let own = self.fitness(self.node.node_id(), handle.number);
        if own == Fitness::Sound {
            return None;
        }
        let ranked = handle.replicas().into_iter().filter_map(|replica| {
            let node = replica.member.node_id;
            let report = self.report_of(node);
            let fitness = report.fitness(handle.number);
            let can_lead =
                replica.is_voter && report.is_ready && !self.node.connections().is_down(node);
            (can_lead && fitness > own)
                .then_some(((handle.is_near(&replica), fitness, replica.matched), replica))
        });
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, replica)| replica)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_in_one_shard_makes_a_node_less_fit_for_the_others() {
        let replica = |shard, is_damaged, is_filling| v1::ReplicaReport {
            shard,
            replica: 9,
            is_damaged,
            is_filling,
        };
        let fitness = |replicas: &[v1::ReplicaReport], is_ready| {
            [0, 1].map(|shard| Report { replicas: replicas.to_vec(), is_ready }.fitness(shard))
        };
        let sound = replica(0, false, false);
        assert_eq!(fitness(&[], false), [Fitness::Sound; 2], "an older release");
        let beside = [sound, replica(1, true, false), replica(1, false, true)];
        assert_eq!(fitness(&beside, true), [Fitness::Repairing, Fitness::Damaged]);
        assert_eq!(fitness(&[sound, replica(1, false, true)], false), [Fitness::Rebuilding; 2]);
    }
}
