//! The one way to change the members of a shard: a guard that a confirmed leader holds, and the changes that it can apply.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::ChangeMembers;
use prkdb_proto::tally::quorum_of;
use prkdb_storage::bug::bug;
use tokio::{
    sync::MutexGuard,
    time::{Instant, timeout_at},
};
use tracing::info;

use super::{Group, Leadership, Replica};
use crate::{raft::membership::Member, timeouts::PeerTimeout};

/// The time limit of a guard, from the wait for it to its last change: a majority must answer.
pub(crate) const CHANGE_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(10);

/// A change of the members of a shard. The numbers are ids of replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    AddLearners(BTreeMap<u64, Member>),
    /// Sets the addresses and standby flags of replicas.
    Rename(BTreeMap<u64, Member>),
    /// Gives the learners of joining nodes a vote.
    AddVoters(BTreeSet<u64>),
    /// Gives a learner a vote. With `old`, it is the vote of that replica, which stays as a learner.
    Move {
        new: u64,
        old: Option<u64>,
    },
    /// Removes the old replicas of a node. The new one gets their vote, if they have one.
    Replace {
        new: u64,
        old: BTreeSet<u64>,
    },
    /// Takes the vote of a replica, which stays as a learner.
    Demote(u64),
    Remove(u64),
}

/// Why the members have not changed. After `TimedOut` and `Raft` they may change all the same.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error("this replica does not lead")]
    NotLeader,
    /// No majority has confirmed that this replica leads.
    #[error("{0}")]
    Unconfirmed(String),
    #[error("node {0} has not caught up")]
    Behind(u64),
    #[error("a quorum did not respond")]
    TimedOut,
    #[error("{0}")]
    Raft(String),
}

impl From<ChangeError> for String {
    fn from(error: ChangeError) -> Self {
        error.to_string()
    }
}

/// A request to Raft, and whether replicas that lose their vote stay as learners.
type Request = (ChangeMembers<u64, Member>, bool);

impl Change {
    /// Returns the replicas that must have caught up first.
    fn successors<'a>(&self, replicas: &'a [Replica]) -> Vec<&'a Replica> {
        let is_successor = |it: &&Replica| match self {
            Self::AddLearners(_) | Self::Rename(_) | Self::Demote(_) | Self::Remove(_) => false,
            Self::AddVoters(new) => new.contains(&it.id),
            Self::Move { new, .. } | Self::Replace { new, .. } => *new == it.id,
        };
        replicas.iter().filter(is_successor).collect()
    }

    /// Returns the request that makes this change. `own` is the leader's replica.
    fn request(self, replicas: &[Replica], own: u64) -> Request {
        let votes = |id: &u64| replicas.iter().any(|it| it.id == *id && it.is_voter);
        // Relative to the voters at that moment, so that no other change is undone.
        let give = |new: BTreeSet<u64>, old: BTreeSet<u64>| {
            assert!(!old.contains(&own), "a leader hands over first");
            assert!(old.iter().all(votes), "only a voter passes a vote on");
            for gainer in replicas.iter().filter(|it| new.contains(&it.id) && !it.is_voter) {
                let after = replicas.iter().filter(|it| it.member.node_id == gainer.member.node_id);
                let after = after
                    .filter(|it| new.contains(&it.id) || (it.is_voter && !old.contains(&it.id)));
                assert_eq!(after.count(), 1, "a node has at most one vote in a configuration");
            }
            let add = ChangeMembers::AddVoterIds(new);
            if old.is_empty() {
                add
            } else {
                ChangeMembers::Batch(vec![add, ChangeMembers::RemoveVoters(old)])
            }
        };
        match self {
            Self::AddLearners(members) => (ChangeMembers::AddNodes(members), true),
            Self::Rename(members) => (ChangeMembers::SetNodes(members), true),
            Self::AddVoters(new) => (give(new, BTreeSet::new()), true),
            Self::Move { new, old } => (give([new].into(), old.into_iter().collect()), true),
            Self::Replace { new, old } if old.iter().any(votes) => {
                (give([new].into(), old.into_iter().filter(votes).collect()), false)
            }
            Self::Replace { old, .. } => (ChangeMembers::RemoveNodes(old), false),
            Self::Demote(id) => (ChangeMembers::RemoveVoters([id].into()), true),
            Self::Remove(id) if votes(&id) => (ChangeMembers::RemoveVoters([id].into()), false),
            Self::Remove(id) => (ChangeMembers::RemoveNodes([id].into()), false),
        }
    }
}

/// The right to change the members of a shard.
pub(crate) struct Changing<'a> {
    group: &'a Group,
    /// The replicas when the right was given. Changes are decided from these.
    pub(crate) replicas: Vec<Replica>,
    deadline: Instant,
    _alone: MutexGuard<'a, ()>,
}

impl Group {
    /// Returns the right to change the members, once a majority has confirmed that this replica leads and the last change
    /// is finished.
    pub(crate) async fn begin_change(&self) -> Result<Changing<'_>, ChangeError> {
        let deadline = Instant::now() + self.timeouts().of(CHANGE_TIME_MAX);
        let alone = timeout_at(deadline, self.changing.lock()).await;
        let alone = alone.map_err(|_| ChangeError::TimedOut)?;
        let term = match self.leadership() {
            Leadership::Leading(term) => term,
            Leadership::Unconfirmed(_) => {
                return Err(ChangeError::Unconfirmed(
                    "no majority has confirmed this leader".to_owned(),
                ));
            }
            Leadership::Following | Leadership::Stopped => return Err(ChangeError::NotLeader),
        };
        // A deposed leader has an outdated membership.
        self.confirm_term(term).await.map_err(ChangeError::Unconfirmed)?;
        self.finish_change(deadline).await?;
        Ok(Changing { group: self, replicas: self.replicas(), deadline, _alone: alone })
    }

    /// Finishes a change of voters that was begun by a leader that died, or that its caller has not waited for.
    pub(crate) async fn finish_abandoned_change(&self) -> Result<(), ChangeError> {
        let Ok(_alone) = self.changing.try_lock() else { return Ok(()) };
        self.finish_change(Instant::now() + self.timeouts().of(CHANGE_TIME_MAX)).await
    }

    /// Replicas that lose their vote stay as learners. The reconciler or their repair decides what becomes of them.
    async fn finish_change(&self, deadline: Instant) -> Result<(), ChangeError> {
        if !self.is_half_changed() {
            return Ok(());
        }
        info!(shard = self.options.shard, "finishing an interrupted change of voters");
        self.request((ChangeMembers::AddVoterIds(BTreeSet::new()), true), deadline).await
    }

    async fn request(
        &self,
        (change, retain): Request,
        deadline: Instant,
    ) -> Result<(), ChangeError> {
        let changed =
            timeout_at(deadline, Box::pin(self.raft.change_membership(change, retain))).await;
        let changed = changed.map_err(|_| ChangeError::TimedOut)?;
        changed.map(drop).map_err(|error| ChangeError::Raft(error.to_string()))
    }
}

impl Changing<'_> {
    /// Returns whether a quorum of the voters besides this one catches up. A response from a moment ago does not prove that.
    async fn has_quorum_without(&self, id: u64) -> bool {
        let rest = self.replicas.iter().filter(|it| it.is_voter && it.id != id);
        let mut checks: FuturesUnordered<_> = rest
            .map(async |it| it.id == self.group.replica() || self.group.catches_up(it).await)
            .collect();
        let mut missing = quorum_of(checks.len());
        while missing > 0
            && let Some(has_caught_up) = checks.next().await
        {
            missing -= usize::from(has_caught_up);
        }
        missing == 0
    }

    /// Applies a change. A replica gets a vote or takes the place of another only if it [catches up](Group::catches_up), and is
    /// demoted only if a quorum of the others does.
    ///
    /// Cancel safety: the next guard, at this or another leader, finishes a change of voters.
    pub(crate) async fn apply(&self, change: Change) -> Result<(), ChangeError> {
        let (group, shard) = (self.group, self.group.options.shard);
        for successor in change.successors(&self.replicas) {
            if !group.catches_up(successor).await {
                return Err(ChangeError::Behind(successor.member.node_id));
            }
        }
        if let Change::Demote(id) = change
            && !bug!(DemotesUnconfirmed)
            && !self.has_quorum_without(id).await
        {
            return Err(ChangeError::TimedOut);
        }
        let node = |id: &u64| Some(self.replicas.iter().find(|it| it.id == *id)?.member.node_id);
        match &change {
            Change::AddLearners(new) => {
                let nodes: Vec<u64> = new.values().map(|member| member.node_id).collect();
                info!(shard, ?nodes, "replicas are added");
            }
            Change::Rename(members) => {
                info!(shard, replicas = ?members, "replicas have another address or role");
            }
            Change::Demote(id) => info!(shard, node = node(id), "a replica loses its vote"),
            Change::Remove(id) => info!(shard, node = node(id), "a replica is removed"),
            Change::AddVoters(new) => info!(shard, replicas = new.len(), "replicas get a vote"),
            Change::Move { new, old: Some(old) } if shard == 0 => {
                info!(from = node(old), to = node(new), "a vote of shard 0 is passed on");
            }
            Change::Move { new, old } => {
                info!(
                    shard,
                    from = old.as_ref().and_then(node),
                    to = node(new),
                    "a replica gets a vote"
                );
            }
            Change::Replace { new, .. } => {
                let node = node(new);
                info!(shard, node, replica = new, "a new replica takes the place of the old one");
            }
        }
        group.request(change.request(&self.replicas, group.replica()), self.deadline).await
    }
}
