//! The leader puts a new replica in the place of an old one: it adds a learner, and when that has caught up, one joint
//! change gives it the old one's vote.
//!
//! The membership is the only state. Each call takes the next step, so any later leader can go on.

use std::time::Duration;

use prkdb_proto::tally::is_quorum;
use tracing::info;

use super::{Change, ChangeError, Group, Replica};
use crate::{health::VOTER_SILENCE_MAX, raft::membership::Member};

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

/// Returns how far the replacement of the replicas of the node `from` by `new` is, and the next change. An id of 0 changes
/// nothing. `own` is the leader's replica.
fn next_step(
    replicas: &[Replica],
    (own, is_damaged): (u64, bool),
    from: u64,
    (new, member): (u64, Member),
    silence_max: Duration,
) -> (Replacement, Option<Change>) {
    let successor = replicas.iter().find(|replica| replica.id == new);
    let is_old = |replica: &&Replica| replica.member.node_id == from && replica.id != new;
    let old: Vec<&Replica> = replicas.iter().filter(is_old).collect();
    let blocked = |reason| (Replacement::Blocked(reason), None);
    match (old.is_empty(), successor.is_none()) {
        (true, true) => return blocked(format!("node {from} is not a member of the shard")),
        (true, false) => return (Replacement::Done, None),
        _ if is_damaged => return blocked("no intact replica leads the shard".to_owned()),
        _ => {}
    }
    if let Some(reason) = obstacle(replicas, own, from, silence_max) {
        return blocked(reason);
    }
    let is_standby = old.iter().all(|replica| replica.member.is_standby);
    let change = match successor {
        None => Change::AddLearners([(new, Member { is_standby, ..member })].into()),
        Some(other) if other.member.node_id != from => {
            return blocked(format!("replica {new} belongs to another node"));
        }
        Some(_) => Change::Replace { new, old: old.iter().map(|replica| replica.id).collect() },
    };
    (Replacement::Underway, (new != 0).then_some(change))
}

/// Returns why the other voters cannot replace the replicas of a node now.
fn obstacle(replicas: &[Replica], own: u64, from: u64, silence_max: Duration) -> Option<String> {
    let others = replicas.iter().filter(|it| it.is_voter && it.member.node_id != from);
    if others.clone().all(|other| other.id != own) {
        return Some("no other node leads the shard".to_owned());
    }
    let answers =
        |it: &&Replica| it.id == own || it.silence.is_some_and(|time| time <= silence_max);
    let (count, answering) = (others.clone().count(), others.filter(answers).count());
    (!is_quorum(answering, count)).then(|| {
        format!("only {answering} of the {count} other voters can be reached: start the others")
    })
}

impl Group {
    /// Takes the next step in replacing the replicas of the node `from` by `new`. An id of 0 changes nothing, and only
    /// asks whether the work could begin.
    ///
    /// Cancel safety: the next call, at this or another leader, finishes the step.
    pub(crate) async fn replace(
        &self,
        from: u64,
        new: (u64, Member),
    ) -> Result<Replacement, ChangeError> {
        let guard = self.begin_change().await?;
        let (replica, leader) = (new.0, (self.replica(), self.is_damaged()));
        match next_step(&guard.replicas, leader, from, new, self.timeouts().of(VOTER_SILENCE_MAX)) {
            (Replacement::Done, _) if !self.is_membership_applied() => Ok(Replacement::Underway),
            (state, None) => Ok(state),
            (state, Some(change)) => {
                if matches!(change, Change::AddLearners(_)) {
                    info!(
                        shard = self.options.shard,
                        node = from,
                        replica,
                        "a new replica is filled"
                    );
                }
                match guard.apply(change).await {
                    Ok(()) | Err(ChangeError::Behind(_)) => Ok(state),
                    Err(error) => Err(error),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 3 asks for the replica `new`. The tens of an id are its node, and 10 leads.
    fn next(
        voters: &[u64],
        learners: &[u64],
        silent: u64,
        new: u64,
    ) -> (Replacement, Option<Change>) {
        let replica = |id: &u64| Replica {
            id: *id,
            member: Member { node_id: id / 10, ..Member::default() },
            is_voter: voters.contains(id),
            silence: (*id != silent).then_some(Duration::ZERO),
            ..Replica::default()
        };
        let replicas: Vec<Replica> = voters.iter().chain(learners).map(replica).collect();
        next_step(&replicas, (10, false), 3, (new, Member::default()), Duration::ZERO)
    }

    #[test]
    fn a_new_replica_is_a_learner_before_it_replaces_the_old_one() {
        let underway = |change| (Replacement::Underway, change);
        assert_eq!(next(&[10, 20, 30], &[], 30, 0), underway(None));
        let learner = Change::AddLearners([(31, Member::default())].into());
        assert_eq!(next(&[10, 20, 30], &[], 30, 31), underway(Some(learner)));
        let swap = Change::Replace { new: 31, old: [30].into() };
        assert_eq!(next(&[10, 20, 30], &[31], 30, 31), underway(Some(swap)));
        assert_eq!(next(&[10, 20, 31], &[], 0, 31), (Replacement::Done, None));
    }

    #[test]
    fn a_repair_needs_a_member_its_own_replica_and_a_majority_of_the_others() {
        assert!(matches!(next(&[10, 20, 30], &[21], 0, 21), (Replacement::Blocked(_), None)));
        assert!(matches!(next(&[10, 20], &[], 0, 31), (Replacement::Blocked(_), None)));
        assert!(matches!(next(&[10, 20, 30], &[31], 20, 31), (Replacement::Blocked(_), None)));
    }
}
