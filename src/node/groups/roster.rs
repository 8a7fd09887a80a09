//! The members of a group and their partitions: the content of the group's row, and pure functions on it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::{
    CommitKey,
    assign::{Assignment, Assignor, Owners, by_member},
    classic::ClassicGroup,
    polled::Polled,
};

/// A member, connected or not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Ids of the collections that it reads.
    pub collections: BTreeSet<u32>,
    /// Session timeout.
    pub session: Duration,
    /// Instance id, which stays the same over restarts; empty without one.
    pub instance: String,
    /// Name that its process has given itself.
    pub client: String,
    /// Present if it polls for its assignment.
    pub polled: Option<Arc<Polled>>,
    /// The sequence number of its last commit in each partition that it has released. Late attempts up to that number
    /// change nothing, also when the member has the partition again.
    pub released: BTreeMap<CommitKey, u64>,
}

/// The members of a group and their partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Members by id.
    pub members: BTreeMap<String, Member>,
    /// Owner of each partition.
    pub owners: Owners,
    /// Present while the members are Kafka clients. They assign the partitions themselves.
    pub classic: Option<Box<ClassicGroup>>,
    /// The last epoch that a member got. It outlasts the members, because one may join again under its id.
    pub epoch: i32,
    /// The collection ID of each topic name that is assigned to a Kafka member; empty before level 9.
    pub topics: BTreeMap<String, u32>,
}

/// A roster whose free partitions are assigned, with what a request about one member needs from all others.
#[derive(Debug, Default)]
pub struct Balanced {
    /// The members and their partitions.
    pub roster: Arc<Roster>,
    /// The partitions that must move.
    pub next: Assignment,
    owned: BTreeMap<String, Vec<CommitKey>>,
}

impl Balanced {
    /// Balances a roster, as [`Roster::balance`] does.
    pub fn new(mut roster: Roster, collections: &BTreeMap<u32, u32>) -> Self {
        let next = roster.balance(collections);
        let owned = by_member(&roster.owners).into_iter().map(|(id, keys)| (id.to_owned(), keys));
        Self { owned: owned.collect(), next, roster: Arc::new(roster) }
    }

    /// Returns the partitions of a member, in order.
    pub fn owned(&self, id: &str) -> &[CommitKey] {
        self.owned.get(id).map_or(&[], Vec::as_slice)
    }

    /// Returns the owners after all moves.
    pub fn target(&self, collections: &BTreeMap<u32, u32>) -> Owners {
        let mut kept = self.roster.owners.clone();
        kept.retain(|key, _| !self.next.revoked.contains(key));
        self.roster.assignor().assign(&kept, &self.roster.members, collections).owners
    }
}

impl Roster {
    /// Returns the roster after all members have left.
    #[must_use]
    pub fn emptied(&self) -> Self {
        Self { epoch: self.epoch, ..Self::default() }
    }

    /// Returns the assignor that most members ask for. A tie goes to `range`, which some applications depend on.
    pub fn assignor(&self) -> Assignor {
        let votes = |assignor: Assignor| {
            let states = self.members.values().filter_map(|member| member.polled.as_ref());
            states.filter(|state| state.assignor == Some(i32::from(assignor))).count()
        };
        let (range, uniform) = (votes(Assignor::Range), votes(Assignor::Uniform));
        if range > 0 && range >= uniform { Assignor::Range } else { Assignor::Uniform }
    }

    /// Adds a member, or updates an existing one. If another member has the same instance id, that one is removed,
    /// and this one gets its partitions.
    pub fn join(&mut self, id: &str, mut member: Member) {
        let is_before = |(other, known): (&String, &Member)| {
            let is_same = !member.instance.is_empty() && known.instance == member.instance;
            (is_same && other != id).then(|| other.clone())
        };
        if let Some(before) = self.members.iter().find_map(is_before) {
            self.members.remove(&before);
            for owner in self.owners.values_mut().filter(|owner| **owner == before) {
                id.clone_into(owner);
            }
        }
        member.released = self.members.remove(id).map_or_default(|same| same.released);
        self.members.insert(id.to_owned(), member);
    }

    /// Returns the members that are Kafka consumers.
    pub(super) fn kafka_members(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| self.classic.is_some() || member.polled.is_some())
    }

    /// Removes a member. Its partitions have no owner then.
    pub fn leave(&mut self, id: &str) {
        self.members.remove(id);
        self.owners.retain(|_, owner| owner != id);
    }

    /// Takes partitions from a member, as far as it owns them.
    pub fn release(&mut self, id: &str, partitions: &BTreeSet<CommitKey>) {
        self.owners.retain(|key, owner| owner != id || !partitions.contains(key));
    }

    /// Assigns free partitions, and returns which ones must move. `collections` has the number of partitions of each
    /// existing collection.
    pub fn balance(&mut self, collections: &BTreeMap<u32, u32>) -> Assignment {
        let mut next = self.assignor().assign(&self.owners, &self.members, collections);
        for (key, owner) in &self.owners {
            // Such a member can change its subscription, and reads on until it has released the partitions.
            let polled = self.members.get(owner).and_then(|member| member.polled.as_ref());
            if polled.is_some_and(|polled| polled.may_read(*key))
                && next.owners.get(key) != Some(owner)
            {
                next.owners.insert(*key, owner.clone());
                next.revoked.insert(*key);
            }
        }
        self.owners = next.owners.clone();
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(instance: &str) -> Member {
        let session = Duration::from_secs(45);
        let collections = BTreeSet::from([1]);
        Member { collections, session, instance: instance.to_owned(), ..Member::default() }
    }

    #[test]
    fn an_instance_takes_over_what_it_had_and_nobody_else_does() {
        let mut roster = Roster::default();
        let collections = BTreeMap::from([(1, 4)]);
        roster.join("a", member("left"));
        roster.join("b", member(""));
        roster.balance(&collections);
        let had: Vec<CommitKey> = owned(&roster, "a");
        assert_eq!(had.len(), 2);
        roster.join("c", member("left"));
        assert!(!roster.members.contains_key("a"));
        assert_eq!(roster.balance(&collections).revoked, BTreeSet::new());
        assert_eq!(owned(&roster, "c"), had);
        // Members without an instance id are always different ones.
        roster.join("d", member(""));
        assert!(roster.members.contains_key("b"));
    }

    #[test]
    fn only_the_owner_lets_go() {
        let mut roster = Roster::default();
        let collections = BTreeMap::from([(1, 2)]);
        roster.join("a", member(""));
        roster.balance(&collections);
        roster.join("b", member(""));
        let revoked = roster.balance(&collections).revoked;
        assert_eq!(revoked.len(), 1);
        roster.release("b", &revoked);
        assert_eq!(owned(&roster, "a").len(), 2);
        roster.release("a", &revoked);
        roster.balance(&collections);
        assert_eq!(owned(&roster, "b"), Vec::from_iter(revoked));
    }

    fn owned(roster: &Roster, id: &str) -> Vec<CommitKey> {
        let own = roster.owners.iter().filter(|(_, owner)| *owner == id);
        own.map(|(key, _)| *key).collect()
    }
}
