//! Which node leads a shard and which nodes have a copy of it, as this node knows. All code that needs a leader asks
//! here: each shard may have another one.
//!
//! A shard that runs here knows its leader. For the others, the reports of their leaders answer.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use prkdb_proto::tally::is_quorum;
use prkdb_types::ErrorCode;

use super::{
    Node,
    health::Standing,
    outcome::Failure,
    proposer::no_leader,
    raft::{Member, Replica},
    shards::not_here,
};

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

impl Leader {
    /// Returns the refusal that sends a client to this leader.
    pub(crate) fn redirect(self, shard: u32) -> Failure {
        let message = format!("shard {shard} is led by node {}", self.node_id);
        Failure {
            leader_address: self.advertised.into(),
            ..Failure::new(ErrorCode::NotLeader, message)
        }
    }
}

impl Node {
    /// Returns the node that leads a shard, if it is another one. Without a majority no node leads.
    pub fn leader_elsewhere(&self, shard: u32) -> Option<Leader> {
        let Some(handle) = self.shards().get(shard) else {
            return self.cluster().reported_leader(shard);
        };
        // Raft does not learn of a new leader while it waits for the disk, or while no leader reaches it.
        if !handle.is_leading()
            && self.health.standing() != Standing::Normal
            && let Some(leader) = self.cluster().reported_writer(shard)
        {
            return Some(leader);
        }
        let (replica, member) = Some(&handle).filter(|it| !it.is_leading())?.group.leader()?;
        let is_gone = replica == handle.vanished_leader.load(Ordering::Relaxed);
        (replica != handle.group.replica() && !is_gone && !handle.group.is_cut_off())
            .then(|| self.leader_at(replica, member))
    }

    /// Returns how a replica on another node is reached.
    pub(crate) fn leader_at(&self, replica: u64, member: Member) -> Leader {
        let address = self.connections().address(&member);
        Leader { node_id: member.node_id, address, advertised: member.address, replica }
    }

    /// Returns the node that leads a shard; `None` while none does.
    pub fn leader_of_shard(&self, shard: u32) -> Option<u64> {
        if self.shards().get(shard).is_some_and(|handle| handle.is_leading()) {
            return Some(self.node_id());
        }
        self.leader_elsewhere(shard).map(|leader| leader.node_id)
    }

    /// Returns the term of a shard, which each election raises; 0 if it is not known.
    pub fn term_of_shard(&self, shard: u32) -> u64 {
        let own = self.shards().get(shard).map(|handle| handle.current_term());
        own.or_else(|| self.cluster().reported_shard(shard, |_, led| led.term)).unwrap_or(0)
    }

    /// Returns the term in which this node leads a shard.
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`] with the leader's address, [`ErrorCode::NoLeader`] if there is none.
    pub fn check_leads(&self, shard: u32) -> Result<u64, Failure> {
        if let term @ 1.. = self.shard(shard)?.term() {
            return Ok(term);
        }
        Err(self.leader_elsewhere(shard).map_or_else(no_leader, |leader| leader.redirect(shard)))
    }

    /// Returns the refusal of a request that needs a replica which this node lacks.
    pub(crate) fn lacks(&self, shard: u32) -> Failure {
        match self.leader_elsewhere(shard) {
            Some(leader) => leader.redirect(shard),
            None if self.shards().has_row(shard) => {
                Failure::new(ErrorCode::NoLeader, format!("shard {shard} has no leader"))
            }
            None => not_here(shard),
        }
    }

    /// Returns the node that answers reads of a shard for this one; `None` if the shard runs here.
    ///
    /// # Errors
    /// [`ErrorCode::NoLeader`] if no node with the shard is up.
    pub fn holder_elsewhere(&self, shard: u32) -> Result<Option<Leader>, Failure> {
        if self.shards().get(shard).is_some() || !self.shards().has_row(shard) {
            return Ok(None);
        }
        let holder = self.leader_elsewhere(shard).or_else(|| self.cluster().reported_holder(shard));
        holder.map(Some).ok_or_else(|| self.lacks(shard))
    }

    /// Returns one replica of the metadata shard for each member; none while the logs are opened.
    pub(crate) fn member_replicas(&self) -> Vec<Replica> {
        self.shards().get(0).map_or_default(|metadata| metadata.replicas())
    }

    /// As [`Node::member_replicas`], without this node's.
    pub(crate) fn other_replicas(&self) -> Vec<Replica> {
        self.member_replicas().into_iter().filter(|it| self.is_other(&it.member)).collect()
    }

    /// Returns whether a member is another node. A replica that was registered alone names none, and is on this node.
    pub(crate) fn is_other(&self, member: &Member) -> bool {
        ![0, self.node_id()].contains(&member.node_id)
    }

    /// Returns whether the cluster has no other node.
    pub(crate) fn is_single(&self) -> Result<bool, Failure> {
        Ok(!self.shard(0)?.replicas().iter().any(|it| self.is_other(&it.member)))
    }

    /// Returns all other members of the cluster, for a question to each of them.
    pub(crate) fn other_nodes(&self) -> Vec<Leader> {
        let others = self.other_replicas().into_iter();
        let mut others: Vec<_> = others.map(|it| self.leader_at(it.id, it.member)).collect();
        // A node has two replicas while one replaces the other.
        others.sort_by_key(|it| it.node_id);
        others.dedup_by_key(|it| it.node_id);
        others
    }

    /// Returns the nodes that have a replica of a shard.
    pub fn nodes_of_shard(&self, shard: u32) -> BTreeSet<u64> {
        self.replicas_of_shard(shard).into_iter().map(|(node, _)| node).collect()
    }

    /// Returns the nodes that vote in a shard.
    pub fn voters_of_shard(&self, shard: u32) -> BTreeSet<u64> {
        let replicas = self.replicas_of_shard(shard).into_iter();
        replicas.filter_map(|(node, is_voter)| is_voter.then_some(node)).collect()
    }

    /// Returns the running nodes that vote in a shard only until its current change ends. That change needs a quorum of the others.
    pub fn leaving_voters(&self, shard: u32) -> BTreeSet<u64> {
        let replicas = self.shards().get(shard).map_or_default(|handle| handle.replicas());
        let leaving = replicas.iter().filter(|it| it.is_leaving).map(|it| it.member.node_id);
        leaving.filter(|id| !self.peers().is_down(*id)).collect()
    }

    /// Returns the nodes of a shard, and whether each votes.
    fn replicas_of_shard(&self, shard: u32) -> Vec<(u64, bool)> {
        if let Some(handle) = self.shards().get(shard) {
            // A replica that was alone when it was registered has no id of its node: it is this one.
            let node = |id| if id == 0 { self.node_id() } else { id };
            return handle
                .replicas()
                .iter()
                .map(|it| (node(it.member.node_id), it.is_voter))
                .collect();
        }
        let reported = self.cluster().reported_shard(shard, |_, led| {
            led.replicas.iter().map(|replica| (replica.node, replica.is_voter)).collect()
        });
        let planned = || {
            let layout = self.shards().layout()?;
            Some(layout.rows.get(&shard)?.nodes.iter().map(|node| (*node, true)).collect())
        };
        reported.or_else(planned).unwrap_or_default()
    }

    /// Returns the number of nodes that vote on each record.
    pub fn replication_factor(&self) -> usize {
        let placed = self.shards().layout().map(|layout| layout.replicas as usize);
        placed.unwrap_or_else(|| self.voters_of_shard(0).len())
    }

    /// Returns the number of data shards, from shard 1 on, that have the collections which are not movable.
    pub(crate) fn first_shards(&self) -> u32 {
        self.shards().layout().map_or_else(|| self.shards().data_shards(), |it| it.first_shards)
    }

    /// Returns the data shards that can take a new partition.
    pub(crate) fn working_shards(&self) -> Vec<u32> {
        let Some(layout) = self.shards().layout() else {
            return (1..=self.shards().data_shards().max(1)).collect();
        };
        let begun = layout.rows.iter().filter(|(_, row)| row.founder.is_none());
        let begun: Vec<u32> = begun.map(|(shard, _)| *shard).collect();
        let mut working = begun.clone();
        working.retain(|shard| {
            let voters = self.voters_of_shard(*shard);
            let up = voters.iter().filter(|node| self.cluster().is_up(**node)).count();
            self.leader_of_shard(*shard).is_some() && is_quorum(up, voters.len())
        });
        // A shard is needed in any case: the write to it then says what is wrong.
        if working.is_empty() { begun } else { working }
    }
}
