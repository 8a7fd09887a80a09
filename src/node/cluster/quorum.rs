//! The replicas of the metadata shard and their progress, as any node can find out.

use std::collections::BTreeMap;

use super::{Cluster, join::admission::node_of};
use crate::{outcome::Failure, proposer::no_leader};

/// The state of the metadata shard.
#[derive(Clone, Debug)]
pub struct Quorum {
    /// The id of the node that leads it.
    pub leader: u64,
    pub term: u64,
    /// The index of the last committed entry.
    pub committed: u64,
    /// By node id.
    pub members: BTreeMap<u64, QuorumMember>,
}

/// A node with a replica of the metadata shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuorumMember {
    pub is_voter: bool,
    /// The index of the last entry of its log, and the time at which it said so; `None` if it never has.
    pub last: Option<(u64, i64)>,
}

impl Cluster<'_> {
    /// Asks the members for the ends of their logs, and returns the state of the metadata shard.
    ///
    /// # Errors
    /// [`prkdb_types::ErrorCode::NoLeader`].
    pub async fn quorum(self) -> Result<Quorum, Failure> {
        let node = self.node;
        let handle = node.shard(0)?;
        // Read before the members answer, so that the leader's log is not shorter.
        let committed = handle.shard.revision();
        self.refresh_reports().await;
        let (term, leader) =
            (node.term_of_shard(0), node.leader_of_shard(0).ok_or_else(no_leader)?);
        let mut members = BTreeMap::<u64, QuorumMember>::new();
        // A node has two replicas during a repair.
        for replica in handle.replicas() {
            let id = node_of(node, &replica);
            let member = members.entry(id).or_default();
            member.is_voter |= replica.is_voter;
            member.last = self.introduction_of(id).and_then(|said| {
                let report = said.replicas.iter().find(|report| report.shard == 0)?;
                // An empty replica has no entry.
                (report.last_index > 0).then_some((report.last_index, said.wall_ms))
            });
        }
        Ok(Quorum { leader, term, committed, members })
    }
}
