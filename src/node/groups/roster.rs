//! The members of a group and their partitions: the content of the group's row, and pure functions on it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    CommitKey,
    assign::{Assignment, Owners, assign},
    classic::ClassicGroup,
    polled::Polled,
};

/// A member, connected or not.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    pub polled: Option<Box<Polled>>,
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
}

impl Roster {
    /// Adds a member, or updates an existing one. If another member has the same instance id, that one is removed,
    /// and this one gets its partitions.
    pub fn join(&mut self, id: &str, member: Member) {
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
        self.members.insert(id.to_owned(), member);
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
        let mut next = assign(&self.owners, &self.members, collections);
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
        Member {
            collections,
            session,
            instance: instance.to_owned(),
            client: String::new(),
            polled: None,
        }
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
