//! Which node leads a shard, which nodes have a copy of it, and which one coordinates a group, as
//! this node knows. All code that needs a leader asks here: each shard may have another one.

use std::collections::BTreeSet;

use prkdb_types::ErrorCode;

use super::{Node, groups, outcome::Failure, proposer::no_leader};

/// Another node that leads a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    pub node_id: u64,
    /// The address that clients are sent to.
    pub advertised: String,
    /// The address at which this node reaches it.
    pub(crate) address: String,
    pub(crate) replica: u64,
}

impl Node {
    /// Returns the node that leads a shard, if it is another one. Without a majority no node leads.
    pub fn leader_elsewhere(&self, shard: u32) -> Option<Leader> {
        let handle = self.shards().get(shard).filter(|handle| !handle.is_leading())?;
        let (replica, member) = handle.group.leader()?;
        (replica != handle.group.replica() && !handle.group.is_cut_off()).then(|| Leader {
            node_id: member.node_id,
            address: self.connections().address(&member),
            advertised: member.address,
            replica,
        })
    }

    /// Returns the node that leads a shard; `None` while none does.
    pub fn leader_of_shard(&self, shard: u32) -> Option<u64> {
        if self.shards().get(shard)?.is_leading() {
            return Some(self.node_id());
        }
        self.leader_elsewhere(shard).map(|leader| leader.node_id)
    }

    /// Returns the term in which this node leads a shard.
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`] with the leader's address, [`ErrorCode::NoLeader`] if there is none.
    pub fn check_leads(&self, shard: u32) -> Result<u64, Failure> {
        if let term @ 1.. = self.shard(shard)?.term() {
            return Ok(term);
        }
        let leader = self.leader_elsewhere(shard).ok_or_else(no_leader)?;
        let message = format!("shard {shard} is led by node {}", leader.node_id);
        Err(Failure {
            leader_address: leader.advertised,
            ..Failure::new(ErrorCode::NotLeader, message)
        })
    }

    /// Returns the data shards that may get partitions, in ascending order.
    pub fn working_shards(&self) -> Vec<u32> {
        (1..=self.shards().data_shards().max(1)).collect()
    }

    /// Returns the nodes that have a replica of a shard.
    pub fn nodes_of_shard(&self, shard: u32) -> BTreeSet<u64> {
        let Ok(handle) = self.shard(shard) else { return BTreeSet::new() };
        let node = |id| if id == 0 { self.node_id() } else { id };
        // A replica that was alone when it was registered has no id of its node: it is this one.
        handle.replicas().iter().map(|replica| node(replica.member.node_id)).collect()
    }

    /// Returns the nodes that vote in a shard.
    pub fn voters_of_shard(&self, shard: u32) -> BTreeSet<u64> {
        let mut nodes = self.nodes_of_shard(shard);
        let replicas = self.shard(shard).map(|handle| handle.replicas()).unwrap_or_default();
        nodes.retain(|id| replicas.iter().all(|one| one.is_voter || one.member.node_id != *id));
        nodes
    }

    /// Returns the node that coordinates a consumer group; `None` while none does.
    pub fn coordinator_of(&self, group: &str) -> Option<u64> {
        self.leader_of_shard(groups::shard_of(self, group).ok()?)
    }
}
