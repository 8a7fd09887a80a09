//! The leader puts a new replica in the place of an old one: it adds a learner, and when that has caught up, one joint
//! change gives it the old one's vote.
//!
//! The membership is the only state. Each call takes the next step, so any later leader can go on.

use std::{collections::BTreeSet, time::Duration};

use openraft::ChangeMembers;
use tokio::sync::MutexGuard;
use tracing::info;

use super::{Group, Leadership, Replica};
use crate::raft::membership::Member;

/// A voter that has been silent for longer does not count towards a majority.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long one call waits for the new replica to get the leader's last entry.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(2);

/// How far a replacement is.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(debug_assertions), expect(unreachable_pub, reason = "the simulation exports it"))]
pub enum Replacement {
    /// It can begin, or goes on.
    Underway,
    /// Nothing can be done at present, for this reason.
    Blocked(String),
    /// A majority has stored that the old replicas are gone.
    Done,
}

impl Group {
    /// Returns the right to change the members, once a majority has confirmed that this replica leads and the last change
    /// is finished.
    ///
    /// # Errors
    /// This replica does not lead.
    pub(crate) async fn begin_change(&self) -> Result<MutexGuard<'_, ()>, String> {
        let alone = self.replacing.lock().await;
        let Leadership::Leading(term) = self.leadership() else {
            return Err("this replica does not lead".to_owned());
        };
        // A deposed leader has an outdated membership.
        self.confirm_term(term).await?;
        if self.is_half_changed() {
            self.finish_change().await?;
        }
        Ok(alone)
    }

    /// Returns whether someone holds the right that [`Group::begin_change`] gives.
    pub(crate) fn is_changing(&self) -> bool {
        self.replacing.try_lock().is_err()
    }

    /// Gives a learner a vote. With `old`, it is the vote of that replica, which is removed in the same change.
    ///
    /// # Errors
    /// As [`Group::add_learners`].
    pub(crate) async fn pass_vote(&self, old: Option<&Replica>, new: u64) -> Result<(), String> {
        match old {
            Some(old) => self.change(self.swap(&[old], new), false).await,
            None => self.add_voters([new].into()).await,
        }
    }

    /// As [`Group::pass_vote`] in the metadata shard, but the old voter stays as a learner.
    ///
    /// # Errors
    /// As [`Group::add_learners`].
    pub(crate) async fn pass_vote_and_follow(&self, old: &Replica, new: u64) -> Result<(), String> {
        assert!(
            self.options.shard == 0 && old.is_voter,
            "the next leader keeps only such a replica"
        );
        self.change(self.swap(&[old], new), true).await
    }

    /// Takes the next step in replacing the replicas of the node `from` by `new`. An id of 0 changes nothing, and only
    /// asks whether the work could begin.
    ///
    /// # Errors
    /// This replica does not lead, or another change of members is in progress. The next call may succeed.
    ///
    /// Cancel safety: the next call, at this or another leader, finishes the step.
    pub(crate) async fn replace(
        &self,
        from: u64,
        (new, member): (u64, Member),
    ) -> Result<Replacement, String> {
        let _alone = self.begin_change().await?;
        let replicas = self.replicas();
        let successor = replicas.iter().find(|replica| replica.id == new);
        let is_old = |replica: &&Replica| replica.member.node_id == from && replica.id != new;
        let old: Vec<&Replica> = replicas.iter().filter(is_old).collect();
        if old.is_empty() {
            return Ok(match successor {
                Some(_) if self.is_membership_applied() => Replacement::Done,
                Some(_) => Replacement::Underway,
                None => Replacement::Blocked(format!("node {from} is no member of the shard")),
            });
        }
        if let Some(reason) = self.obstacle(from, &replicas) {
            return Ok(Replacement::Blocked(reason));
        }
        let (shard, node) = (self.options.shard, member.node_id);
        match successor {
            None if new == 0 => {}
            None => {
                info!(shard, node, replica = new, "a new replica is filled");
                let is_standby = old.iter().all(|replica| replica.member.is_standby);
                self.add_learners([(new, Member { is_standby, ..member })].into()).await?;
            }
            Some(successor) if self.catches_up(successor).await => {
                let change = self.swap(&old, new);
                info!(shard, node, replica = new, "a new replica takes the place of the old one");
                self.change(change, false).await?;
            }
            Some(_) => {}
        }
        Ok(Replacement::Underway)
    }

    /// Returns why the replicas of a node must not be replaced now.
    fn obstacle(&self, from: u64, replicas: &[Replica]) -> Option<String> {
        if self.is_damaged() {
            return Some("no sound replica leads the shard".to_owned());
        }
        let others = replicas.iter().filter(|it| it.is_voter && it.member.node_id != from);
        if others.clone().all(|other| other.id != self.replica()) {
            return Some("no other node leads the shard".to_owned());
        }
        let answers = |other: &&Replica| {
            other.id == self.replica() || other.silence.is_some_and(|time| time <= SILENCE_MAX)
        };
        let (count, answering) = (others.clone().count(), others.filter(answers).count());
        (answering <= count / 2).then(|| {
            format!("only {answering} of the {count} other voters can be reached: start the others")
        })
    }

    /// Returns whether a replica gets the entry that is the last one now. One that cannot be sent some entry never does,
    /// however near it is.
    pub(crate) async fn catches_up(&self, replica: &Replica) -> bool {
        if !self.is_near(replica) {
            return false;
        }
        let goal = self.last_index();
        let wait = self.raft.wait(Some(CATCH_UP_TIME_MAX));
        let reached = wait.metrics(
            |metrics| {
                let matched = metrics.replication.as_ref().and_then(|all| *all.get(&replica.id)?);
                matched.is_some_and(|id| id.index >= goal)
            },
            "the new replica has caught up",
        );
        reached.await.is_ok()
    }

    /// Returns the change that removes old replicas, and passes their vote on.
    fn swap(&self, old: &[&Replica], new: u64) -> ChangeMembers<u64, Member> {
        assert!(old.iter().all(|old| old.id != self.replica()), "a leader hands over first");
        let ids = |is_voter: bool| -> BTreeSet<u64> {
            old.iter().filter(|old| old.is_voter == is_voter).map(|old| old.id).collect()
        };
        if ids(true).is_empty() {
            return ChangeMembers::RemoveNodes(ids(false));
        }
        // Relative to the voters at that moment, so that no other change is undone.
        ChangeMembers::Batch(vec![
            ChangeMembers::AddVoterIds([new].into()),
            ChangeMembers::RemoveVoters(ids(true)),
        ])
    }

    /// Returns whether the last change of the members is committed and applied.
    pub(crate) fn is_membership_applied(&self) -> bool {
        let applied = self.shard.applied().1.map(|(id, _)| id.index);
        let metrics = openraft_rt::WatchReceiver::borrow_watched(&self.metrics);
        applied == metrics.membership_config.log_id().map(|id| id.index)
    }
}
