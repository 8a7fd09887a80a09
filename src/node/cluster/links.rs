//! Which members reach each other.
//!
//! If only the link between two nodes is broken, each shard keeps its majority. But neither of the two gets the entries
//! of the shards that the other leads, and so cannot serve reads. A third node that reaches both takes the leaderships.

use std::collections::BTreeSet;

use super::Cluster;

impl Cluster<'_> {
    /// Returns the members that do not answer this node.
    pub(crate) fn down(self) -> BTreeSet<u64> {
        let members = self.members().into_iter().map(|member| member.node_id);
        members.filter(|id| self.node.peers().is_down(*id)).collect()
    }

    /// Returns whether this node reaches no majority of the voters.
    pub fn is_cut_off(self) -> bool {
        self.node.shards().get(0).is_some_and(|metadata| metadata.group.is_cut_off())
    }

    /// Returns a voter that reaches more members than this node, and the members that only it reaches.
    pub(crate) fn better_connected(self) -> Option<(u64, Vec<u64>)> {
        self.node.peers().better_connected(&self.down(), &self.node.voters_of_shard(0))
    }

    /// Returns whether a node misses a member that this one reaches. It is then given no leadership.
    pub(super) fn is_worse_connected(self, node: u64) -> bool {
        self.node.peers().is_worse_connected(node, &self.down())
    }
}
