//! The replicas of a shard, how far they have come, and the transfer of the leadership.

use std::{collections::BTreeSet, time::Duration};

use openraft_rt::{Instant as _, WatchReceiver as _};
use prkdb_proto::tally::is_quorum;
use prkdb_storage::bug::bug;

use super::Group;
use crate::{
    raft::{
        membership::{Member, membership_from_bytes},
        space::SpaceFor,
        transfer::Transfer,
    },
    timeouts::PeerTimeout,
};

/// Largest lag at which a replica counts as caught up.
const LAG_ENTRIES_MAX: u64 = 1000;
const LAG_BYTES_MAX: u64 = 32 << 20;
/// How long one call waits for the new replica to get the leader's last entry.
const CATCH_UP_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(2);

/// A replica of a shard, as the membership has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replica {
    /// Its id.
    pub id: u64,
    /// Where it is.
    pub member: Member,
    /// Whether it votes.
    pub is_voter: bool,
    /// It votes only until the change of voters that is in progress ends.
    pub is_leaving: bool,
    /// The last entry that it is known to have; only the leader knows.
    pub matched: Option<u64>,
    /// Since it last answered; only the leader knows.
    pub silence: Option<Duration>,
    /// It is being sent a snapshot.
    pub is_getting_snapshot: bool,
}

impl Replica {
    /// Returns one replica of each node. During a repair, that is the one with the vote.
    pub(crate) fn one_per_node(all: &[Self]) -> Vec<Self> {
        let rank = |it: &Self| (it.is_voter, !it.is_leaving, it.matched, it.id);
        let is_outranked = |one: &Self| {
            all.iter().any(|it| it.member.node_id == one.member.node_id && rank(it) > rank(one))
        };
        all.iter().filter(|one| !is_outranked(one)).cloned().collect()
    }
}

impl Group {
    /// Returns the replicas. A node has two while one is replaced.
    pub(crate) fn replicas(&self) -> Vec<Replica> {
        let metrics = self.metrics.borrow_watched();
        let set = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = set.voter_ids().collect();
        let next = set.get_joint_config().last();
        let matched = |id: &u64| Some(metrics.replication.as_ref()?.get(id)?.as_ref()?.index());
        let silence = |id: &u64| Some(metrics.heartbeat.as_ref()?.get(id)?.as_ref()?.elapsed());
        let transfer = |id: &u64| self.links.transfers.of(*id);
        set.nodes()
            .map(|(id, member)| Replica {
                id: *id,
                member: member.clone(),
                is_voter: voters.contains(id),
                is_leaving: voters.contains(id) && next.is_some_and(|next| !next.contains(id)),
                matched: matched(id),
                silence: silence(id),
                is_getting_snapshot: matches!(transfer(id), Some(Transfer::Underway(_))),
            })
            .collect()
    }

    /// Returns the replicas of the applied membership, without their progress; `None` if it is a joint configuration.
    pub(crate) fn applied_replicas(&self) -> Option<Vec<Replica>> {
        let set = self.options.own.membership(&self.shard.applied().1?.1).ok()?;
        let [voters] = set.get_joint_config().as_slice() else { return None };
        let replicas = set.nodes().map(|(id, member)| Replica {
            id: *id,
            member: member.clone(),
            is_voter: voters.contains(id),
            ..Replica::default()
        });
        Some(replicas.collect())
    }

    /// Returns whether a change of the members has begun, and is not completely applied yet.
    pub(crate) fn is_changing(&self) -> bool {
        self.is_half_changed() || !self.is_membership_applied()
    }

    /// Returns whether a replica has nearly caught up: as a voter or leader, a lagging replica would delay every write
    /// until it has. Only the leader knows.
    pub(crate) fn is_near(&self, replica: &Replica) -> bool {
        replica.matched.is_some_and(|matched| {
            matched + LAG_ENTRIES_MAX >= self.last_index()
                && self.shard.bytes_after(matched).is_some_and(|bytes| bytes <= LAG_BYTES_MAX)
        })
    }

    /// The rule for every new vote: returns whether a replica is near, and soon gets the entry that is the last one now.
    /// One that cannot be sent some entry never does.
    pub(crate) async fn catches_up(&self, replica: &Replica) -> bool {
        if bug!(LearnerPromotedEarly) {
            return true;
        }
        if !self.is_near(replica) {
            return false;
        }
        let goal = self.last_index();
        let wait = self.raft.wait(Some(self.timeouts().of(CATCH_UP_TIME_MAX)));
        let reached = wait.metrics(
            |metrics| {
                let matched = metrics.replication.as_ref().and_then(|all| *all.get(&replica.id)?);
                matched.is_some_and(|id| id.index >= goal)
            },
            "the new replica has caught up",
        );
        reached.await.is_ok()
    }

    /// Returns a node with a full disk, if the followers with disk space and this leader are not a quorum.
    pub(crate) fn full_voter(&self, need: SpaceFor) -> Option<u64> {
        if !self.links.full_followers.has_any() {
            return None;
        }
        let stored = self.metrics.borrow_watched().membership_config.clone();
        let id = self.links.full_followers.blocker(stored.membership().get_joint_config(), need)?;
        Some(stored.membership().get_node(&id)?.node_id)
    }

    /// Forgets the disk space of the followers, because this replica no longer receives their responses.
    pub(crate) fn forget_full_followers(&self) {
        if self.links.full_followers.has_any() {
            self.links.full_followers.clear();
        }
    }

    /// Returns whether the last change of the members is committed and applied.
    pub(crate) fn is_membership_applied(&self) -> bool {
        let applied = self.shard.applied().1.map(|(id, _)| id.index);
        let metrics = self.metrics.borrow_watched();
        applied == metrics.membership_config.log_id().map(|id| id.index)
    }

    /// Returns whether no majority answers this node. Its view of the leader is then outdated, or soon will be.
    pub(crate) fn is_cut_off(&self) -> bool {
        let own = self.options.own.id;
        let replicas = self.replicas();
        let voters: Vec<&Replica> = replicas.iter().filter(|replica| replica.is_voter).collect();
        let is_there = |replica: &&&Replica| {
            replica.id == own || !self.links.connections.peers.is_down(replica.member.node_id)
        };
        !is_quorum(voters.iter().filter(is_there).count(), voters.len())
    }

    /// Returns whether this replica is the only voter, and none is about to become one.
    pub(crate) fn is_alone(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let configs = metrics.membership_config.membership().get_joint_config();
        let is_own =
            |voters: &BTreeSet<u64>| voters.len() == 1 && voters.contains(&self.options.own.id);
        !configs.is_empty() && configs.iter().all(is_own)
    }

    /// Returns whether a change of the voters was begun and not finished: a majority of the old and one of the new ones
    /// are needed for as long.
    pub(crate) fn is_half_changed(&self) -> bool {
        self.metrics.borrow_watched().membership_config.membership().get_joint_config().len() > 1
    }

    /// Returns whether replicas have come or gone since the shard began.
    pub(crate) fn has_changed(&self) -> bool {
        self.metrics.borrow_watched().membership_config.log_id().is_some_and(|id| id.index > 0)
    }

    /// Returns whether this replica was a member, according to the committed membership.
    ///
    /// It looks at the membership that is applied. The last one in the log may be the one that removed the replica.
    /// After that, the leader no longer tells the replica what is committed.
    pub(crate) fn was_member(&self) -> bool {
        let (_, applied) = self.shard.applied();
        let members = applied.and_then(|(_, bytes)| membership_from_bytes(&bytes).ok());
        members.is_some_and(|members| members.get_node(&self.options.own.id).is_some())
    }

    /// Returns whether this replica votes, and did not just begin or cease to.
    pub(crate) fn has_vote(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let configs = metrics.membership_config.membership().get_joint_config();
        !configs.is_empty() && configs.iter().all(|voters| voters.contains(&self.options.own.id))
    }

    /// Returns the last entry of this replica's log.
    pub(crate) fn last_index(&self) -> u64 {
        self.shard.log_state().last.map_or(0, |last| last.index)
    }

    /// Returns the term: each election raises it.
    pub(crate) fn term(&self) -> u64 {
        self.metrics.borrow_watched().current_term
    }

    /// Asks another voter to lead; whether it does is seen by [`Group::leader`].
    ///
    /// # Errors
    /// Consensus has stopped.
    pub(crate) async fn hand_over(&self, to: u64) -> Result<(), String> {
        self.raft.trigger().transfer_leader(to).await.map_err(|error| error.to_string())
    }
}
