//! Adds and removes replicas, and transfers the leadership.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use openraft::ChangeMembers;
use openraft_rt::Instant as _;

use super::Group;
use crate::raft::{
    membership::{Member, membership_from_bytes, passes_vote_to_another_node},
    transfer::Transfer,
};

/// Largest lag at which a replica counts as caught up.
const LAG_ENTRIES_MAX: u64 = 1000;
const LAG_BYTES_MAX: u64 = 32 << 20;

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

impl Group {
    /// Returns the replicas. A node has two while one is replaced.
    pub(crate) fn replicas(&self) -> Vec<Replica> {
        let metrics = openraft_rt::WatchReceiver::borrow_watched(&self.metrics);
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

    /// Returns whether a replica has nearly caught up: as a voter or leader, a lagging replica would delay every write
    /// until it has. Only the leader knows.
    pub(crate) fn is_near(&self, replica: &Replica) -> bool {
        replica.matched.is_some_and(|matched| {
            matched + LAG_ENTRIES_MAX >= self.last_index()
                && self.shard.bytes_after(matched).is_some_and(|bytes| bytes <= LAG_BYTES_MAX)
        })
    }

    /// Returns whether no majority answers this node. Its view of the leader is then outdated, or soon will be.
    pub(crate) fn is_cut_off(&self) -> bool {
        let own = self.options.own.id;
        let replicas = self.replicas();
        let voters: Vec<&Replica> = replicas.iter().filter(|replica| replica.is_voter).collect();
        let is_there = |replica: &&&Replica| {
            replica.id == own || !self.links.connections.peers.is_down(replica.member.node_id)
        };
        voters.iter().filter(is_there).count() <= voters.len() / 2
    }

    /// Returns whether this replica is the only voter, and none is about to become one.
    pub(crate) fn is_alone(&self) -> bool {
        let metrics = openraft_rt::WatchReceiver::borrow_watched(&self.metrics);
        let configs = metrics.membership_config.membership().get_joint_config();
        let is_own =
            |voters: &BTreeSet<u64>| voters.len() == 1 && voters.contains(&self.options.own.id);
        !configs.is_empty() && configs.iter().all(is_own)
    }

    /// Returns whether a change of the voters was begun and not finished: a majority of the old and one of the new ones
    /// are needed for as long.
    pub(crate) fn is_half_changed(&self) -> bool {
        let metrics = openraft_rt::WatchReceiver::borrow_watched(&self.metrics);
        metrics.membership_config.membership().get_joint_config().len() > 1
    }

    /// Finishes a change of voters that an earlier leader began. Replicas that lose their vote are
    /// removed, unless the change was [`Group::pass_vote_and_follow`].
    ///
    /// # Errors
    /// As [`Group::add_learners`].
    pub(crate) async fn finish_change(&self) -> Result<(), String> {
        let retain = self.options.shard == 0 && {
            let metrics = openraft_rt::WatchReceiver::borrow_watched(&self.metrics);
            passes_vote_to_another_node(metrics.membership_config.membership())
        };
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), retain).await
    }

    /// Returns whether replicas have come or gone since the shard began.
    pub(crate) fn has_changed(&self) -> bool {
        let metrics = openraft_rt::WatchReceiver::borrow_watched(&self.metrics);
        metrics.membership_config.log_id().is_some_and(|id| id.index > 0)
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
        let metrics = openraft_rt::WatchReceiver::borrow_watched(&self.metrics);
        let configs = metrics.membership_config.membership().get_joint_config();
        !configs.is_empty() && configs.iter().all(|voters| voters.contains(&self.options.own.id))
    }

    /// Returns the last entry of this replica's log.
    pub(crate) fn last_index(&self) -> u64 {
        self.shard.log_state().last.map_or(0, |last| last.index)
    }

    /// Adds replicas without a vote.
    ///
    /// # Errors
    /// This replica does not lead, or that another change is in progress.
    pub(crate) async fn add_learners(&self, members: BTreeMap<u64, Member>) -> Result<(), String> {
        self.change(ChangeMembers::AddNodes(members), true).await
    }

    /// Updates the addresses and standby flags of replicas. Their identities must not change.
    ///
    /// # Errors
    /// As [`Group::add_learners`].
    pub(crate) async fn rename(&self, members: BTreeMap<u64, Member>) -> Result<(), String> {
        self.change(ChangeMembers::SetNodes(members), true).await
    }

    /// Promotes learners to voters.
    ///
    /// # Errors
    /// As [`Group::add_learners`].
    pub(crate) async fn add_voters(&self, replicas: BTreeSet<u64>) -> Result<(), String> {
        self.change(ChangeMembers::AddVoterIds(replicas), true).await
    }

    /// Removes a replica.
    ///
    /// # Errors
    /// As [`Group::add_learners`].
    pub(crate) async fn remove(&self, replica: &Replica) -> Result<(), String> {
        let id = BTreeSet::from([replica.id]);
        let change = if replica.is_voter {
            ChangeMembers::RemoveVoters(id)
        } else {
            ChangeMembers::RemoveNodes(id)
        };
        self.change(change, false).await
    }

    pub(super) async fn change(
        &self,
        change: ChangeMembers<u64, Member>,
        retain: bool,
    ) -> Result<(), String> {
        let changed = self.raft.change_membership(change, retain).await;
        changed.map(drop).map_err(|error| error.to_string())
    }

    /// Returns the term: each election raises it.
    pub(crate) fn term(&self) -> u64 {
        let metrics = self.raft.metrics();
        openraft_rt::WatchReceiver::borrow_watched(&metrics).current_term
    }

    /// Asks another voter to lead; whether it does is seen by [`Group::leader`].
    ///
    /// # Errors
    /// Consensus has stopped.
    pub(crate) async fn hand_over(&self, to: u64) -> Result<(), String> {
        self.raft.trigger().transfer_leader(to).await.map_err(|error| error.to_string())
    }
}
