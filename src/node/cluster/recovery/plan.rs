//! What a recovery has left to do: a pure function of what the survivors have just said.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_proto::tally::is_quorum;
use prkdb_proto::{
    membership::{self, MembershipRecord, Voters},
    v1::{
        Fence, Introduction,
        fence::{self, Forced, Lost},
        recovery_step_reply::{Replica as ReplicaState, State},
        recovery_step_request::Tidy,
    },
};
use prkdb_storage::bug::bug;
use prkdb_types::ErrorCode;
use prost::Message as _;

use super::{refused, waiting};
use crate::{cluster::voters, fence::next_number, outcome::Failure, raft::Member};

#[cfg(test)]
mod tests;

/// A node that has answered.
#[derive(Clone, Debug)]
pub(super) struct Survivor {
    pub(super) member: Member,
    pub(super) state: State,
    pub(super) said: Introduction,
    replicas: Vec<Replica>,
}

/// A replica that runs on a survivor.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    pub(super) state: ReplicaState,
    /// The last membership of its log.
    members: MembershipRecord,
}

/// All nodes that have answered, by id.
#[derive(Debug)]
pub(super) struct Survivors(Vec<Survivor>);

/// What a shard without a majority needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// An empty replica on this node, since none is left.
    Begin(Member),
    /// Its best replica as the only voter.
    Force { is_given_up: bool },
}

/// The steps that are missing, in their order.
#[derive(Debug)]
pub(super) struct Plan {
    /// Set unless all survivors have one that allows the other steps.
    pub(super) fence: Option<Fence>,
    pub(super) actions: BTreeMap<u32, Action>,
    /// The lost nodes that are still members.
    pub(super) removed: Vec<u64>,
    pub(super) is_done: bool,
}

impl Survivor {
    /// Reads the answer of a member.
    pub(super) fn new(member: Member, mut state: State) -> Result<Self, Failure> {
        let said = state.from.take().unwrap_or_default();
        // An empty node without an ID takes the place of the member at its address.
        let is_new_disk = said.node_id == 0 && !state.has_directory;
        if said.node_id != member.node_id && !is_new_disk {
            return Err(waiting(format!("node {} has its address", said.node_id)));
        }
        let replicas = std::mem::take(&mut state.replicas).into_iter().map(|state| {
            let mut members =
                MembershipRecord::decode(state.membership.clone()).unwrap_or_default();
            // A replica that was the only one when it was named has no node.
            for unnamed in members.replicas.iter_mut().filter(|it| it.id == state.id) {
                (unnamed.node_id, unnamed.address) = (said.node_id, said.address.clone());
            }
            Replica { state, members }
        });
        let replicas = replicas.collect();
        Ok(Self { member, state, said, replicas })
    }

    pub(super) fn has_full_disk(&self) -> bool {
        voters::is_full(&self.said)
    }

    fn fence_number(&self) -> u64 {
        self.state.fence.as_ref().map_or(0, |fence| fence.number)
    }
}

impl Replica {
    fn end(&self) -> Option<(u64, u64)> {
        self.state.last.map(|last| (last.term, last.index))
    }

    fn votes(&self, id: u64) -> bool {
        self.members.configs.iter().any(|voters| voters.replicas.contains(&id))
    }

    /// Returns whether it is a copy of its shard. One that is being filled has only a part, until it has got a vote.
    fn counts(&self) -> bool {
        self.end().is_some() && (!self.state.is_filling || self.votes(self.state.id))
    }

    fn is_standby(&self) -> bool {
        self.members.replicas.iter().any(|it| it.id == self.state.id && it.is_standby)
    }

    /// Returns whether it leads, or some replicas can elect it.
    fn has_majority(&self, all: &[(&Survivor, &Self)]) -> bool {
        let backs = |id: &&u64| {
            all.iter().any(|(_, it)| {
                it.state.id == **id
                    && (self.state.leads || (!it.state.abstains && it.end() <= self.end()))
            })
        };
        let is_majority = |voters: &Voters| {
            is_quorum(voters.replicas.iter().filter(backs).count(), voters.replicas.len())
        };
        self.votes(self.state.id)
            && !self.state.abstains
            && self.members.configs.iter().all(is_majority)
    }
}

impl Survivors {
    /// Leaves out the nodes that the latest fence shuts out. The node that asks may not have that fence yet.
    pub(super) fn new(mut answers: Vec<Survivor>) -> Self {
        answers.sort_by_key(|it| it.member.node_id);
        let mut all = Self(answers);
        let fence = all.fence();
        all.0.retain(|it| {
            let is_listed =
                fence.survivors.iter().any(|listed| listed.incarnation == it.said.incarnation);
            !it.state.has_directory || it.fence_number() == fence.number || is_listed
        });
        all
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Survivor> {
        self.0.iter()
    }

    /// Returns whether a node has neither responded nor been declared lost.
    pub(super) fn is_missing(&self, id: u64, lost: &BTreeSet<u64>) -> bool {
        !lost.contains(&id) && self.all().all(|it| it.member.node_id != id)
    }

    /// Returns the latest fence.
    pub(super) fn fence(&self) -> Fence {
        let latest = self.all().max_by_key(|it| it.fence_number());
        latest.and_then(|it| it.state.fence.clone()).unwrap_or_default()
    }

    fn settled(&self) -> u64 {
        self.all().map(|it| it.state.settled).fold(0, u64::max)
    }

    /// Returns whether a recovery has begun, and has not ended.
    pub(super) fn is_unsettled(&self) -> bool {
        self.fence().number > self.settled()
    }

    /// Returns the number of shards, with shard 0.
    pub(super) fn shards(&self) -> u32 {
        self.all().map(|it| it.state.shards).fold(1, u32::max)
    }

    pub(super) fn replicas(&self, shard: u32) -> Vec<(&Survivor, &Replica)> {
        let all =
            self.all().flat_map(|node| node.replicas.iter().map(move |replica| (node, replica)));
        all.filter(|(_, replica)| replica.state.shard == shard).collect()
    }

    /// Returns the replica with the newest log, which has every acknowledged write that any of them has.
    pub(super) fn best(&self, shard: u32) -> Option<(&Survivor, &Replica)> {
        let all = self.replicas(shard).into_iter().rev();
        if bug!(HighestIdWins) {
            return all.filter(|(_, it)| it.counts()).max_by_key(|(node, _)| node.member.node_id);
        }
        if bug!(OldestLogWins) {
            return all.filter(|(_, it)| it.counts()).min_by_key(|(_, it)| it.end());
        }
        all.max_by_key(|(_, it)| {
            (it.end(), !it.state.is_damaged, !it.is_standby(), !it.state.is_filling)
        })
    }

    /// Returns the newest membership of a shard; an empty one if no replica of it is left.
    fn membership(&self, shard: u32) -> MembershipRecord {
        let has_copy = self.replicas(shard).iter().any(|(_, it)| it.counts());
        self.best(shard).filter(|_| has_copy).map_or_default(|(_, best)| best.members.clone())
    }

    /// Returns the nodes that are members of some shard, by id.
    pub(super) fn members(&self) -> BTreeMap<u64, Member> {
        // Shard 0 is the last, since it decides who is a standby.
        let replicas = (0..self.shards()).rev().flat_map(|shard| self.membership(shard).replicas);
        let member = |membership::Replica { address, node_id, is_standby, .. }| {
            (node_id, Member { address, node_id, is_standby })
        };
        replicas.filter(|it| it.node_id != 0).map(member).collect()
    }

    /// Returns the node that leads a shard.
    pub(super) fn leader(&self, shard: u32) -> Result<&Member, Failure> {
        let leaders = self.replicas(shard).into_iter().filter(|(_, it)| it.state.leads);
        let leader = leaders.max_by_key(|(_, it)| it.state.term);
        leader
            .map(|(node, _)| &node.member)
            .ok_or_else(|| waiting(format!("shard {shard} has no leader yet")))
    }

    /// Returns the membership in which the best replica of a shard votes alone, and the other survivors follow it.
    pub(super) fn forced_membership(&self, shard: u32, lost: &BTreeSet<u64>) -> MembershipRecord {
        let (winner, best) = self.best(shard).expect("a shard is forced from a replica");
        let (mut replicas, members) = (self.membership(shard).replicas, self.members());
        replicas.retain(|it| {
            !lost.contains(&it.node_id) && ![0, winner.member.node_id].contains(&it.node_id)
        });
        let mut add = |node: &Survivor, id, is_standby| {
            let (address, node_id) = (node.said.address.clone(), node.member.node_id);
            if replicas.iter().all(|it| it.node_id != node_id) {
                replicas.push(membership::Replica { id, address, node_id, is_standby });
            }
        };
        // A standby keeps its role, and votes only until the reconciler has replaced it.
        add(
            winner,
            best.state.id,
            members.get(&winner.member.node_id).is_some_and(|it| it.is_standby),
        );
        // A member that is missing in a shard which every node has would take that for its removal.
        if shard == 0 || self.all().all(|it| !it.said.is_placed) {
            for (node, replica) in self.replicas(shard) {
                if let Some(member) = members.get(&node.member.node_id) {
                    add(node, replica.state.id, member.is_standby);
                }
            }
        }
        MembershipRecord {
            configs: vec![Voters { replicas: vec![best.state.id] }],
            replicas,
            ..MembershipRecord::default()
        }
    }

    /// Returns a node whose replica of a shard does not open, and the damage.
    pub(super) fn damaged(&self, shard: u32) -> Option<(u64, &str)> {
        let mut replicas = self.replicas(shard).into_iter();
        let (node, replica) = replicas
            .find(|(_, it)| it.state.is_filling && !it.state.replaces_damaged.is_empty())?;
        Some((node.member.node_id, &replica.state.replaces_damaged))
    }

    /// Returns the shards that an unfinished recovery has forced already.
    pub(super) fn forced(&self) -> Vec<u32> {
        let (fence, settled) = (self.fence(), self.settled());
        fence.forced.iter().filter(|it| it.number > settled).map(|it| it.shard).collect()
    }

    /// Returns what a shard needs; `None` if it has a majority.
    fn action(&self, shard: u32, give_up: &[u32]) -> Result<Option<Action>, Failure> {
        let replicas = self.replicas(shard);
        if replicas.iter().any(|(_, it)| it.has_majority(&replicas)) {
            return Ok(None);
        }
        if replicas.iter().any(|(_, it)| it.counts()) {
            return Ok(Some(Action::Force { is_given_up: false }));
        }
        if shard == 0 {
            return Err(refused(
                "no replica of shard 0 is left, which has the catalogue".to_owned(),
            )
            .with_hint("start a node that has its data, or: prkdb backup restore"));
        }
        let is_new = self.best(0).is_some_and(|(node, _)| node.state.new_shards.contains(&shard));
        if !is_new && !give_up.contains(&shard) {
            if let Some((node, damage)) = self.damaged(shard) {
                let message = format!(
                    "no replica of shard {shard} is left, apart from a damaged one on node {node}: {damage}"
                );
                return Err(refused(message).with_hint(format!(
                    "to keep the records before the damage, stop node {node}, run prkdb wal repair --in-place on its data \
                     directory, and start it again; or let the partitions of the shard begin empty: --give-up {shard}"
                )));
            }
            return Err(refused(format!("no replica of shard {shard} is left")).with_hint(
                format!(
                    "start a node that has it; or let its partitions begin empty: --give-up {shard}"
                ),
            ));
        }
        if !replicas.is_empty() {
            return Ok(Some(Action::Force { is_given_up: true }));
        }
        // Every recovery must choose the same node.
        let members = self.members();
        let hosts = self.all().filter(|it| !it.replicas.is_empty());
        let host = hosts.filter_map(|it| Some((members.get(&it.member.node_id)?.is_standby, it)));
        Ok(host
            .min_by_key(|(is_standby, _)| *is_standby)
            .map(|(_, it)| Action::Begin(it.member.clone())))
    }

    /// Returns the ids of a node's replicas in all shards.
    fn ids_of(&self, node: u64) -> Vec<u64> {
        let replicas = (0..self.shards()).flat_map(|shard| self.membership(shard).replicas);
        replicas
            .filter(|it| it.node_id == node)
            .map(|it| it.id)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    /// Returns the fence that the survivors need, unless they have it.
    fn next_fence(
        &self,
        lost: &BTreeSet<u64>,
        actions: &BTreeMap<u32, Action>,
        wall_ms: i64,
    ) -> Option<Fence> {
        let (latest, settled) = (self.fence(), self.settled());
        let keepers = || self.all().filter(|it| it.state.has_directory);
        let is_fenced = |node: &u64| {
            let known = latest.lost.iter().find(|it| it.node == *node);
            known.is_some_and(|known| {
                self.ids_of(*node).iter().all(|id| known.replicas.contains(id))
            })
        };
        let is_held =
            |shard: &u32| latest.forced.iter().any(|it| it.shard == *shard && it.number > settled);
        if latest.number > settled
            && keepers().all(|it| it.state.fence.as_ref() == Some(&latest))
            && lost.iter().all(is_fenced)
            && actions.keys().all(is_held)
        {
            return None;
        }
        let number = next_number(latest.number.max(settled), wall_ms);
        let mut forced = BTreeMap::<u32, u64>::new();
        let earlier =
            self.all().filter_map(|it| it.state.fence.as_ref()).flat_map(|fence| &fence.forced);
        for (shard, number) in earlier
            .map(|it| (it.shard, it.number))
            .chain(actions.keys().map(|shard| (*shard, number)))
        {
            let known = forced.entry(shard).or_default();
            *known = number.max(*known);
        }
        let survivor = |it: &Survivor| fence::Survivor {
            node: it.member.node_id,
            address: it.said.address.clone(),
            incarnation: it.said.incarnation,
        };
        let unfinished =
            latest.lost.iter().filter(|it| latest.number > settled && !lost.contains(&it.node));
        let named = lost.iter().map(|node| Lost { node: *node, replicas: self.ids_of(*node) });
        Some(Fence {
            number,
            survivors: keepers().map(survivor).collect(),
            lost: named.chain(unfinished.cloned()).collect(),
            forced: forced.into_iter().map(|(shard, number)| Forced { shard, number }).collect(),
            restored: latest.restored,
        })
    }

    /// Returns the next shard whose members have to change. If only standbys are left, `successor` is promoted.
    pub(super) fn untidy(&self, lost: &BTreeSet<u64>, successor: u64) -> Option<(u32, Tidy)> {
        (0..self.shards()).find_map(|shard| {
            let (gone, left): (Vec<_>, Vec<_>) = self
                .membership(shard)
                .replicas
                .into_iter()
                .partition(|it| lost.contains(&it.node_id));
            let gone: Vec<u64> = gone.iter().map(|it| it.node_id).collect();
            let takes_over = shard == 0 && left.iter().all(|it| it.is_standby);
            // The node that received the command may have been removed without knowing it.
            let promoted = left.iter().map(|it| it.node_id).min_by_key(|id| *id != successor);
            let promoted = Vec::from_iter(promoted.filter(|_| takes_over));
            (!gone.is_empty() || !promoted.is_empty())
                .then_some((shard, Tidy { lost: gone, promoted }))
        })
    }
}

impl Plan {
    /// Returns what is left to do. `silent` says why nodes have not answered, and `rejoining` lists those of them that
    /// run with an empty disk.
    ///
    /// # Errors
    /// Why the recovery is refused; [`ErrorCode::NoLeader`] if it has to wait.
    pub(super) fn of(
        survivors: &Survivors,
        (silent, rejoining): (&BTreeMap<u64, String>, &[u64]),
        lost: &BTreeSet<u64>,
        give_up: &[u32],
        wall_ms: i64,
    ) -> Result<Self, Failure> {
        let (members, fence) = (survivors.members(), survivors.fence());
        if let Some(opening) = survivors.all().find(|it| it.said.is_opening) {
            return Err(waiting(format!(
                "node {} is still reading its logs",
                opening.member.node_id
            )));
        }
        // The next refusal would suggest declaring such a node lost, which is refused too.
        if let Some(id) = rejoining.first() {
            return Err(waiting(format!("node {id} is rejoining with an empty data directory")));
        }
        let is_missing = |id: &&u64| survivors.is_missing(**id, lost);
        if let Some(id) = members.keys().find(is_missing) {
            let others = members.keys().filter(is_missing).skip(1);
            let others: Vec<_> =
                others.map(|id| format!("; node {id} does not respond either")).collect();
            let others = others.concat();
            let why =
                silent.get(id).map_or("an earlier recovery has declared it lost", String::as_str);
            return Err(refused(format!("node {id} is a member, but does not respond: {why}{others}"))
                .with_hint("start each such node, because it may have the newest replica; add it to --lost only if it is permanently lost"));
        }
        let is_known =
            |id: &&u64| members.contains_key(id) || fence.lost.iter().any(|it| it.node == **id);
        if let Some(id) = lost.iter().find(|id| !is_known(id)) {
            let message = format!("node {id} is not a member of the cluster");
            return Err(Failure::new(ErrorCode::NodeNotFound, message).with_hint("prkdb status"));
        }
        if let Some(shard) = give_up.iter().find(|shard| **shard >= survivors.shards()) {
            return Err(Failure::new(
                ErrorCode::PartitionNotFound,
                format!("no shard {shard} in the cluster"),
            ));
        }
        let mut actions = BTreeMap::new();
        for shard in 0..survivors.shards() {
            actions.extend(survivors.action(shard, give_up)?.map(|action| (shard, action)));
        }
        let removed: Vec<u64> = members.into_keys().filter(|id| lost.contains(id)).collect();
        Ok(Self {
            fence: survivors.next_fence(lost, &actions, wall_ms),
            is_done: actions.is_empty() && removed.is_empty() && !survivors.is_unsettled(),
            actions,
            removed,
        })
    }
}
