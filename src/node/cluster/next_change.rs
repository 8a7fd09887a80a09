//! Pure functions that decide the next change of a shard's members. The guard of `raft` applies it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::VOTERS_MAX;
use crate::raft::{Change, Member, Replica};

/// Returns the replica that a node has in a membership.
pub(super) fn of_node(replicas: &[Replica], node_id: u64) -> Option<&Replica> {
    replicas.iter().find(|replica| replica.member.node_id == node_id)
}

/// What the leader knows about the nodes that join a shard which every node has.
#[derive(Debug, Default)]
pub(super) struct Joins {
    /// The joining replicas that answer, by id.
    pub(super) running: BTreeMap<u64, Member>,
    /// The leader's replica. One that was registered alone has no node id in the membership yet.
    pub(super) own: (u64, Member),
    /// The shard is the metadata shard.
    pub(super) is_metadata: bool,
    /// The nodes that may become learners.
    pub(super) admitted: BTreeSet<u64>,
    /// The nodes that are not standbys in the metadata shard.
    pub(super) full_members: BTreeSet<u64>,
    /// The nodes that have caught up in every such shard.
    pub(super) caught_up: BTreeSet<u64>,
}

/// Returns the next change for joining nodes: roles first, then learners, addresses and votes. `choose` selects among the
/// nodes that could get a vote.
pub(super) fn for_joins(
    replicas: &[Replica],
    joins: &Joins,
    choose: impl FnOnce(BTreeSet<u64>) -> BTreeSet<u64>,
) -> Option<Change> {
    // An interrupted promotion has reached the metadata shard, but not this one.
    let promoted: BTreeMap<u64, Member> = replicas
        .iter()
        .filter(|it| it.member.is_standby && joins.full_members.contains(&it.member.node_id))
        .map(|it| (it.id, Member { is_standby: false, ..it.member.clone() }))
        .collect();
    if !promoted.is_empty() {
        return Some(Change::Rename(promoted));
    }
    let replicas = Replica::one_per_node(replicas);
    let mut new = joins.running.clone();
    new.retain(|id, member| {
        joins.admitted.contains(&member.node_id)
            && replicas.iter().all(|it| it.id != *id && it.member.node_id != member.node_id)
            // Two nodes at one address may both have asked before either was a member. Only the metadata shard admits.
            && !(joins.is_metadata && replicas.iter().any(|it| it.member.address == member.address))
    });
    if !new.is_empty() {
        return Some(Change::AddLearners(new));
    }
    let moved = replicas.iter().filter_map(|replica| {
        let own = (replica.id == joins.own.0).then_some(&joins.own.1);
        let Member { address, node_id, .. } = own.or(joins.running.get(&replica.id))?.clone();
        let member = Member { address, node_id, is_standby: replica.member.is_standby };
        (member != replica.member).then_some((replica.id, member))
    });
    let moved: BTreeMap<u64, Member> = moved.collect();
    if !moved.is_empty() {
        return Some(Change::Rename(moved));
    }
    let may_vote =
        |id: &u64| of_node(&replicas, *id).is_some_and(|it| !it.is_voter && !it.member.is_standby);
    let nodes = choose(joins.caught_up.iter().copied().filter(may_vote).collect());
    let room = VOTERS_MAX.saturating_sub(replicas.iter().filter(|it| it.is_voter).count());
    let ready = replicas.iter().filter(|it| nodes.contains(&it.member.node_id));
    let ready: BTreeSet<u64> = ready.take(room).map(|replica| replica.id).collect();
    (!ready.is_empty()).then_some(Change::AddVoters(ready))
}

/// Returns the change that lets a voter of the metadata shard vote in this one, too. `id` is that of its replica here.
pub(super) fn for_next_leader(replicas: &[Replica], id: u64, member: &Member) -> Option<Change> {
    match of_node(&Replica::one_per_node(replicas), member.node_id) {
        None => Some(Change::AddLearners([(id, member.clone())].into())),
        // An interrupted promotion has reached the metadata shard, but not this one.
        Some(here) if here.member.is_standby => for_promotion(replicas, member.node_id),
        Some(here) => (!here.is_voter).then(|| Change::AddVoters([here.id].into())),
    }
}

/// Returns the change that makes a node a voter, and no standby. During a repair it has two replicas, and one votes.
pub(super) fn for_promotion(replicas: &[Replica], node: u64) -> Option<Change> {
    let own = replicas.iter().filter(|it| it.member.node_id == node);
    let members =
        own.map(|it| (it.id, Member { is_standby: false, ..it.member.clone() })).collect();
    Some(match of_node(&Replica::one_per_node(replicas), node)? {
        Replica { is_voter: true, .. } => Change::Rename(members),
        Replica { id, .. } => Change::Promote { new: *id, members },
    })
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
    Ok(Change::PassVote { old: only(from, true)?, new: only(to, false)? })
}

/// A replica, and what the leader knows about its node.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    pub(super) id: u64,
    pub(super) node: u64,
    pub(super) rack: String,
    pub(super) is_voter: bool,
    pub(super) is_standby: bool,
    pub(super) is_up: bool,
    pub(super) is_near: bool,
}

/// The next step towards a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Arrangement {
    Change(Change),
    /// The leader is the last replica to leave.
    HandOver,
}

/// Returns the next change that brings the voters closer to the nodes of a row. `own` is the leader's replica.
pub(super) fn for_row(replicas: &[Seen], own: u64, row: &BTreeSet<u64>) -> Option<Arrangement> {
    let votes = |node: u64| replicas.iter().any(|it| it.node == node && it.is_voter);
    // A learner beside a voter of its node is a repair.
    let mut learners = replicas.iter().filter(|it| !votes(it.node));
    if let Some(unwanted) = learners.clone().find(|it| !row.contains(&it.node) && !it.is_standby) {
        return Some(Arrangement::Change(Change::Remove(unwanted.id)));
    }
    let voters = replicas.iter().filter(|it| it.is_voter);
    let leaving = voters.clone().filter(|it| !row.contains(&it.node));
    if let Some(new) = learners.find(|it| row.contains(&it.node) && it.is_near) {
        let others = leaving.filter(|it| it.id != own && voters.clone().count() >= row.len());
        let old = others.min_by_key(|it| (it.is_up, it.rack != new.rack));
        return Some(Arrangement::Change(Change::Move { new: new.id, old: old.map(|it| it.id) }));
    }
    // A shard never has fewer voters than its row.
    if !row.iter().all(|node| votes(*node)) {
        return None;
    }
    let old = leaving.min_by_key(|it| (it.id == own, it.is_up))?;
    let rest = voters.filter(|it| it.id != old.id);
    let keeps_majority = rest.clone().filter(|it| it.is_up).count() > rest.count() / 2;
    keeps_majority.then_some(if old.id == own {
        Arrangement::HandOver
    } else {
        Arrangement::Change(Change::Remove(old.id))
    })
}
