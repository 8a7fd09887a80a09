//! Which node leads a shard, which nodes have a copy of it, and which one coordinates a group, as
//! this node knows. All code that needs a leader asks here: each shard may have another one.

use std::collections::BTreeSet;

use super::{Node, groups};

impl Node {
    /// Returns the node that leads a shard; `None` while none does.
    pub fn leader_of_shard(&self, shard: u32) -> Option<u64> {
        let handle = self.shard(shard).ok()?;
        match handle.leader_elsewhere() {
            Some(leader) => Some(leader.node_id),
            None => handle.is_leading().then(|| self.node_id()),
        }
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
