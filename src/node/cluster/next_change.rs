//! Pure functions that decide the next change of a shard's members. The guard of `raft` applies it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use prkdb_proto::tally::is_quorum;
use prkdb_storage::bug::bug;

use super::VOTERS_MAX;
use crate::raft::{Change, Member, Replica};

/// Returns the replica that a node has in a membership.
pub(super) fn of_node(replicas: &[Replica], node_id: u64) -> Option<&Replica> {
    replicas.iter().find(|replica| replica.member.node_id == node_id)
}

/// Returns the change that passes the vote of one node to another, or else the node whose replicas do not allow it.
pub(super) fn for_passed_vote(replicas: &[Replica], from: u64, to: u64) -> Result<Change, u64> {
    // A node with two replicas is being repaired.
    let only = |node: u64, is_voter: bool| {
        let own: Vec<&Replica> = replicas.iter().filter(|it| it.member.node_id == node).collect();
        match own[..] {
            [one] if one.is_voter == is_voter && !one.member.is_standby => Ok(one.id),
            _ => Err(node),
        }
    };
    Ok(Change::Move { old: Some(only(from, true)?), new: only(to, false)? })
}

/// A member of the cluster, as the membership of shard 0 records it.
#[derive(Clone, Debug)]
pub(super) struct Recorded {
    pub(super) member: Member,
    /// Whether it votes in shard 0.
    pub(super) is_voter: bool,
}

/// A replica, and what the leader knows about its node.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) id: u64,
    pub(super) node: u64,
    pub(super) member: Member,
    pub(super) rack: String,
    pub(super) is_voter: bool,
    pub(super) responds: bool,
    pub(super) is_near: bool,
}

/// The kind of a shard, which decides the nodes that are to vote in it.
#[derive(Clone, Debug)]
pub(super) enum Kind {
    /// Shard 0, with the members that are to get a vote now.
    Metadata(BTreeSet<u64>),
    /// A data shard without a placement, with the replica that each member has reported for it.
    Everywhere(BTreeMap<u64, u64>),
    /// A data shard, with the nodes of its placement.
    Placed(BTreeSet<u64>),
}

/// A step of the reconciler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Change(Change),
    /// The leader is to lose its vote.
    TransferLeadership,
}

/// Everything from which the leader of a shard decides its next step.
#[derive(Clone, Debug)]
pub(super) struct Situation {
    pub(super) kind: Kind,
    /// The members, by node.
    pub(super) record: BTreeMap<u64, Recorded>,
    pub(super) replicas: Vec<Seen>,
    /// The leader's replica.
    pub(super) own: u64,
    pub(super) is_recovering: bool,
}

impl Situation {
    /// Returns the first step that is missing and possible now.
    pub(super) fn next_action(&self) -> Option<Action> {
        let growth =
            self.copy_record().or_else(|| self.add_learners()).or_else(|| self.give_votes());
        if self.is_recovering {
            // Survivors need their votes to become ready. The recovery itself removes nodes, and changes placements.
            return growth.filter(|_| !matches!(self.kind, Kind::Placed(_))).map(Action::Change);
        }
        let surplus = self.surplus_voter();
        let demotion = surplus.filter(|it| it.id != self.own).map(|it| Change::Demote(it.id));
        let change = growth.or(demotion).or_else(|| self.remove_learner());
        change.map(Action::Change).or(surplus.map(|_| Action::TransferLeadership))
    }

    /// Returns whether a step waits for replicas to catch up or to respond.
    pub(super) fn is_waiting(&self) -> bool {
        self.learners().any(|it| self.gets_vote(it.node))
            || self.voters().any(|it| self.loses_vote(it.node))
    }

    fn voters(&self) -> impl Iterator<Item = &Seen> + Clone {
        self.replicas.iter().filter(|it| it.is_voter)
    }

    /// Returns the replicas of the nodes without a vote. A learner beside a voter of its node belongs to a repair.
    fn learners(&self) -> impl Iterator<Item = &Seen> {
        self.replicas.iter().filter(|it| !self.votes(it.node))
    }

    fn votes(&self, node: u64) -> bool {
        self.voters().any(|it| it.node == node)
    }

    fn is_standby(&self, node: u64) -> bool {
        self.record.get(&node).is_some_and(|it| it.member.is_standby)
    }

    fn gets_vote(&self, node: u64) -> bool {
        match &self.kind {
            Kind::Everywhere(_) if self.is_standby(node) => bug!(StandbyGetsVote),
            Kind::Everywhere(_) => self.record.get(&node).is_some_and(|it| it.is_voter),
            Kind::Metadata(nodes) | Kind::Placed(nodes) => {
                nodes.contains(&node) && !self.is_standby(node)
            }
        }
    }

    fn loses_vote(&self, node: u64) -> bool {
        match &self.kind {
            Kind::Metadata(_) => self.is_standby(node),
            // While shard 0 has a free vote, as after a recovery, its learners are about to become voters.
            Kind::Everywhere(_) => self.record.get(&node).is_none_or(|it| {
                let voters = self.record.values().filter(|it| it.is_voter).count();
                it.member.is_standby || (!it.is_voter && voters >= VOTERS_MAX)
            }),
            Kind::Placed(_) => !self.gets_vote(node),
        }
    }

    /// Returns whether a replica is the copy that a member outside the placement has from its time as a standby.
    fn is_standby_copy(&self, replica: &Seen) -> bool {
        matches!(&self.kind, Kind::Placed(nodes) if !nodes.contains(&replica.node))
            && replica.member.is_standby
            && self.record.contains_key(&replica.node)
    }

    fn copy_record(&self) -> Option<Change> {
        let outdated = self.replicas.iter().filter_map(|replica| {
            let recorded = &self.record.get(&replica.node)?.member;
            let is_standby = recorded.is_standby || self.is_standby_copy(replica);
            // A repair may bring a new address, and nobody needs the address of a single node.
            let is_repaired = self.replicas.iter().filter(|it| it.node == replica.node).count() > 1;
            let source =
                if is_repaired || self.record.len() == 1 { &replica.member } else { recorded };
            let member = Member { is_standby, ..source.clone() };
            (member != replica.member).then_some((replica.id, member))
        });
        let outdated: BTreeMap<u64, Member> = outdated.collect();
        (!outdated.is_empty()).then_some(Change::Rename(outdated))
    }

    fn add_learners(&self) -> Option<Change> {
        let Kind::Everywhere(reported) = &self.kind else { return None };
        let missing = self.record.iter().filter_map(|(node, recorded)| {
            let id = *reported.get(node)?;
            let is_missing = self.replicas.iter().all(|it| it.node != *node && it.id != id);
            is_missing.then(|| (id, recorded.member.clone()))
        });
        let missing: BTreeMap<u64, Member> = missing.collect();
        (!missing.is_empty()).then_some(Change::AddLearners(missing))
    }

    fn give_votes(&self) -> Option<Change> {
        let mut ready =
            self.learners().filter(|it| self.gets_vote(it.node) && it.responds && it.is_near);
        let Kind::Placed(nodes) = &self.kind else {
            let by_node: BTreeMap<u64, u64> = ready.map(|it| (it.node, it.id)).collect();
            return (!by_node.is_empty())
                .then(|| Change::AddVoters(by_node.into_values().collect()));
        };
        let new = ready.next()?;
        let has_enough = self.voters().count() >= nodes.len();
        let leaving =
            self.voters().filter(|it| has_enough && it.id != self.own && self.loses_vote(it.node));
        let old = leaving.min_by_key(|it| (it.responds, it.rack != new.rack));
        Some(Change::Move { new: new.id, old: old.map(|it| it.id) })
    }

    /// Returns a voter that is to lose its vote, if the shard keeps a quorum without it. The leader is the last.
    fn surplus_voter(&self) -> Option<&Seen> {
        if let Kind::Placed(nodes) = &self.kind
            && nodes.iter().any(|node| self.gets_vote(*node) && !self.votes(*node))
        {
            return None;
        }
        let leaving = self.voters().filter(|it| self.loses_vote(it.node));
        let old = leaving.min_by_key(|it| (it.id == self.own, it.responds))?;
        let rest = self.voters().filter(|it| it.id != old.id);
        is_quorum(rest.clone().filter(|it| it.responds).count(), rest.count()).then_some(old)
    }

    fn remove_learner(&self) -> Option<Change> {
        let stays = |replica: &Seen| match &self.kind {
            Kind::Metadata(_) | Kind::Everywhere(_) => self.record.contains_key(&replica.node),
            Kind::Placed(nodes) => {
                nodes.contains(&replica.node)
                    || self.is_standby(replica.node)
                    || (self.is_standby_copy(replica) && self.voters().any(|it| !it.responds))
            }
        };
        self.learners().find(|it| !stays(it)).map(|it| Change::Remove(it.id))
    }
}
