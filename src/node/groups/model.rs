//! Members that learn of changes late, for the tests of the roster: no partition is ever read by two of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use prkdb_storage::{
    bug::{Bug, plant},
    clock::{Rng as _, SeededRng},
};

use super::{
    CommitKey,
    assign::Assignment,
    roster::{Member, Roster},
};

const PARTITIONS: u32 = 12;

/// A group and the partitions that each member reads, which may differ from the latest assignment.
#[derive(Default)]
struct Model {
    roster: Roster,
    latest: Assignment,
    reading: BTreeMap<String, BTreeSet<CommitKey>>,
    joined: u32,
}

impl Model {
    fn balance(&mut self) {
        self.latest = self.roster.balance(&BTreeMap::from([(1, PARTITIONS)]));
    }

    fn join(&mut self) {
        let member = Member {
            collections: BTreeSet::from([1]),
            session: Duration::from_secs(45),
            ..Member::default()
        };
        self.joined += 1;
        let id = format!("member-{}", self.joined);
        self.roster.join(&id, member);
        self.reading.insert(id, BTreeSet::new());
        self.balance();
    }

    fn leave(&mut self, id: &str) {
        self.reading.remove(id);
        self.roster.leave(id);
        self.balance();
    }

    /// A member follows its assignment: it reads its own partitions, and releases those that others are to get.
    fn follow_assignment(&mut self, id: &str) {
        let own = self.roster.owners.iter().filter(|(_, owner)| *owner == id);
        let own: BTreeSet<CommitKey> = own.map(|(key, _)| *key).collect();
        let revoked: BTreeSet<CommitKey> =
            own.intersection(&self.latest.revoked).copied().collect();
        self.reading.insert(id.to_owned(), own.difference(&revoked).copied().collect());
        if !revoked.is_empty() {
            self.roster.release(id, &revoked);
            self.balance();
        }
    }

    fn check(&self) -> Result<(), String> {
        let mut readers: BTreeMap<CommitKey, &str> = BTreeMap::new();
        for (id, keys) in &self.reading {
            for key in keys {
                if let Some(other) = readers.insert(*key, id) {
                    return Err(format!("{id} and {other} read partition {}", key.partition));
                }
            }
        }
        Ok(())
    }
}

/// Lets members join, leave and follow their assignments in random order.
fn run(seed: u64) -> Result<(), String> {
    let mut rng = SeededRng::new(seed);
    let mut model = Model::default();
    for _ in 0..400 {
        let ids: Vec<String> = model.reading.keys().cloned().collect();
        let at = usize::try_from(rng.next_u64() % 64).unwrap();
        match ids.get(at % (ids.len() + 1)) {
            None if ids.len() < 6 => model.join(),
            Some(id) if at >= 58 => model.leave(id),
            Some(id) => model.follow_assignment(id),
            None => {}
        }
        model.check().map_err(|why| format!("seed {seed}: {why}"))?;
    }
    // Once all members follow the latest assignment, each partition has a reader.
    if model.reading.is_empty() {
        model.join();
    }
    for _ in 0..3 {
        for id in model.reading.keys().cloned().collect::<Vec<_>>() {
            model.follow_assignment(&id);
        }
    }
    let read: usize = model.reading.values().map(BTreeSet::len).sum();
    if read != PARTITIONS as usize {
        return Err(format!("seed {seed}: {read} partitions are read"));
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn no_partition_has_two_readers_and_in_the_end_each_has_one() {
    for seed in 1..=200 {
        run(seed).unwrap();
    }
}

#[test]
fn planted_partitions_that_are_given_before_they_are_let_go_are_caught() {
    let _planted = plant(Bug::PartitionGivenTwice);
    assert!((1..=20).any(|seed| run(seed).is_err()));
}
