//! The state of every shard, as `shard list` shows it: from the replicas here, and the reports of the other leaders.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_proto::v1;
use prkdb_storage::kv::lineage::is_annex;

use super::{
    Cluster,
    join::admission::node_of,
    survey::has_log,
    voters::{Fault, faults_of, listed_fault, matters},
};
use crate::{layout::Row, outcome::Failure, peers::lacks_replica, shards::ShardHandle};

/// The voters of a shard, by what their nodes have last reported.
#[derive(Debug, Default)]
pub(crate) struct Voters {
    /// Those that answer, and have their replica.
    pub(crate) up: Vec<u64>,
    /// Those that do not answer, and may come back with their replica.
    pub(crate) down: Vec<u64>,
    /// Those that have reported that the replica with the vote is gone.
    pub(crate) empty: Vec<u64>,
}

/// Returns whether a node says that it lacks a voter's replica. An id of 0 stands for any replica with a log.
fn has_lost(node: &v1::Introduction, shard: u32, id: u64) -> bool {
    lacks_replica(node, |it| it.shard == shard && (it.replica == id || (id == 0 && has_log(it))))
}

impl Cluster<'_> {
    /// Returns the voters of a shard. It needs no leader.
    pub(crate) fn reported_voters(self, shard: u32) -> Voters {
        // A replica that is being filled knows the members of long ago.
        let is_filling =
            self.node.shards().get(shard).is_some_and(|it| self.repairs.is_filling(&it));
        let layout = self.node.shards().layout().unwrap_or_default();
        let replicas: BTreeMap<u64, u64> = match layout.rows.get(&shard).filter(|_| is_filling) {
            Some(row) => row.nodes.iter().map(|node| (*node, 0)).collect(),
            None => {
                let voters = self.shard_view(shard).replicas.into_iter().filter(|it| it.is_voter);
                let leaving = self.node.leaving_voters(shard);
                voters
                    .filter(|it| !leaving.contains(&it.node))
                    .map(|it| (it.node, it.replica))
                    .collect()
            }
        };
        let mut voters = Voters::default();
        for (node, id) in replicas {
            if self.introduction_of(node).is_some_and(|said| has_lost(&said, shard, id)) {
                voters.empty.push(node);
            } else if self.is_up(node) {
                voters.up.push(node);
            } else {
                voters.down.push(node);
            }
        }
        voters
    }

    /// Returns the nodes of `--peers` and those that have introduced themselves, if this one has lost the log that lists the members.
    pub fn nodes_without_log(self) -> Vec<v1::Node> {
        if self.members().iter().any(|member| member.node_id == self.node.node_id())
            || self.repairs.of(0).is_none()
        {
            return Vec::new();
        }
        // Two nodes that have both lost it may never introduce themselves to each other.
        let mut nodes: BTreeMap<u64, String> = self.node.config().other_peers().cloned().collect();
        nodes.extend(self.reporting_nodes().into_iter().map(|it| (it.node_id, it.address)));
        nodes.into_iter().map(|(id, address)| v1::Node { id, address }).collect()
    }

    /// Returns a shard as one of its replicas here knows it. Its state is `moving` during a change of members, and else empty.
    pub(super) fn view_of(self, handle: &ShardHandle) -> v1::ClusterShard {
        let (node, last) = (self.node, handle.group.last_index());
        let leader = node.leader_elsewhere(handle.number).map_or(node.node_id(), |it| it.node_id);
        let replicas = handle.replicas().into_iter().map(|replica| {
            let of = node_of(node, &replica);
            let matched = replica.matched.or_else(|| self.known_end(handle.number, replica.id));
            // A node with a new disk does not have the entries that its lost replica had.
            let is_lost = node.peers().has_lost(of, handle.number, replica.id);
            let matched = matched.filter(|_| !is_lost);
            v1::ShardReplica {
                node: of,
                replica: replica.id,
                is_voter: replica.is_voter,
                is_leader: of == leader,
                lag: if of == leader { Some(0) } else { matched.map(|it| last.saturating_sub(it)) },
            }
        });
        let catalog = handle.shard.catalog();
        let partitions = catalog.partitions.keys().filter(|number| !is_annex(**number)).count();
        v1::ClusterShard {
            shard: handle.number,
            leader: node.leader_of_shard(handle.number).unwrap_or(0),
            term: handle.current_term(),
            committed: handle.shard.committed().map_or(0, |id| id.index),
            applied: handle.shard.revision(),
            partitions: u32::try_from(partitions).unwrap_or(u32::MAX),
            log_bytes: handle.shard.stats().log_bytes,
            replicas: replicas.collect(),
            state: if handle.group.is_changing() { "moving" } else { "" }.to_owned(),
            ..Default::default()
        }
    }

    /// Returns whether the leader of a shard itself says that it has the voters of its row, by a change that has ended. A
    /// follower may believe in a leader that has lost its disk, and in a change that can never end without that one.
    pub(super) fn has_all_voters(self, shard: u32, row: &Row) -> bool {
        let own = self.node.shards().get(shard).filter(|handle| handle.is_leading());
        let view = own
            .map(|handle| self.view_of(&handle))
            .or_else(|| self.reported_shard(shard, |_, led| led.clone()));
        view.is_some_and(|view| view.state.is_empty() && Self::is_in_place(&view, row))
    }

    /// Returns the replica that a follower takes for the leader, if its node says that it has no such replica.
    pub(crate) fn vanished_leader(self, handle: &ShardHandle) -> Option<u64> {
        let (id, member) = handle.group.leader().filter(|(_, it)| self.node.is_other(it))?;
        has_lost(&*self.introduction_of(member.node_id)?, handle.number, id).then_some(id)
    }

    /// Returns a shard as its leader knows it, or else as well as this node can.
    pub(super) fn shard_view(self, shard: u32) -> v1::ClusterShard {
        let own = self.node.shards().get(shard);
        let reported = || {
            let is_elsewhere = own.as_ref().is_none_or(|handle| !handle.is_leading());
            let leader = self.node.leader_of_shard(shard).filter(|_| is_elsewhere)?;
            self.reported_shard(shard, |_, led| led.clone()).filter(|led| led.leader == leader)
        };
        reported().or_else(|| Some(self.view_of(own.as_ref()?))).unwrap_or_else(|| {
            let voter = |node| v1::ShardReplica { node, is_voter: true, ..Default::default() };
            let replicas = self.node.voters_of_shard(shard).into_iter().map(voter).collect();
            v1::ClusterShard { shard, replicas, ..Default::default() }
        })
    }

    /// Returns the nodes that are to have a shard with this row.
    fn holders(self, row: &Row) -> BTreeSet<u64> {
        let standbys = self.members().into_iter().filter(|member| member.is_standby);
        standbys.map(|member| member.node_id).chain(row.nodes.iter().copied()).collect()
    }

    /// Returns whether a shard has a leader, and the voters of its row and no others.
    pub(super) fn is_in_place(view: &v1::ClusterShard, row: &Row) -> bool {
        let voters = view.replicas.iter().filter(|replica| replica.is_voter);
        view.leader != 0 && voters.map(|it| it.node).collect::<BTreeSet<_>>() == row.nodes
    }

    fn state_of(self, view: &v1::ClusterShard, row: Option<&Row>) -> &'static str {
        let voters = view.replicas.iter().filter(|replica| replica.is_voter);
        let wanted = row.map_or(voters.clone().count(), |row| row.nodes.len());
        let has = |replica: &v1::ShardReplica, matters: &[Fault]| {
            faults_of(self.node, replica.node, view.shard).first(matters).is_some()
        };
        if row.is_some_and(|row| row.founder.is_some()) {
            "moving"
        } else if view.leader == 0 {
            "unavailable"
        } else if voters.clone().filter(|it| self.is_up(it.node)).count() < wanted {
            "under_replicated"
        } else if view.replicas.iter().any(|it| has(it, &[Fault::Damaged, Fault::Rebuilding])) {
            "repairing"
        } else if row.is_some_and(|row| {
            !Self::is_in_place(view, row) || view.replicas.len() != self.holders(row).len()
        }) {
            "moving"
        } else if voters.clone().any(|it| has(it, matters::FOR_A_REMOVAL)) {
            "degraded"
        } else {
            "ok"
        }
    }

    /// Lists the shards of the cluster.
    ///
    /// # Errors
    /// [`prkdb_types::ErrorCode::NotLeader`] unless this node leads the metadata shard.
    pub async fn list_shards(self) -> Result<v1::ListShardsReply, Failure> {
        self.node.check_leads(0)?;
        if self.node.shards().is_placed() {
            self.refresh_reports().await;
        }
        let layout = self.node.shards().layout().unwrap_or_default();
        let shards = self.node.shards().numbers().map(|shard| {
            let (mut view, row) = (self.shard_view(shard), layout.rows.get(&shard));
            view.state = self.state_of(&view, row).to_owned();
            let voters = view.replicas.iter().filter(|it| it.is_voter);
            let faults = voters.filter_map(|it| {
                let fault = listed_fault(self.node, it.node, shard..=shard)?;
                Some(format!("{}:{}", it.node, fault.name()))
            });
            view.faults = faults.collect();
            for node in row.map_or_default(|row| self.holders(row)) {
                if view.replicas.iter().all(|replica| replica.node != node) {
                    view.replicas.push(v1::ShardReplica { node, ..Default::default() });
                }
            }
            view
        });
        Ok(v1::ListShardsReply {
            shards: shards.collect(),
            replicas: layout.replicas,
            is_spreading: layout.spreads || self.has_moving_partitions(),
        })
    }
}
