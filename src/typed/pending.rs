//! The keys that unfinished commits use. A write that uses none of them does not have to wait for those commits.

use std::collections::{BTreeSet, HashMap};

use prkdb_types::crc32c;

use super::port::Space;

/// The keys of finished commits are forgotten when at least this many keys are remembered.
const REMEMBERED_KEYS: usize = 16 << 10;

/// The keys that a write has read or written, as hashes. A collision only makes a write wait.
#[derive(Debug, Default)]
pub(super) struct Footprint {
    keys: Vec<u64>,
    /// The write has scanned a range, so it depends on any key.
    is_unbounded: bool,
    /// The last space, and its part of the hash.
    space: Option<(Space, u64)>,
}

impl Footprint {
    pub(super) fn add(&mut self, space: Space, key: &[u8]) {
        let high = match self.space {
            Some((known, hash)) if known == space => hash,
            _ => {
                let is_record = matches!(space, Space::Records(_));
                let hash = u64::from(crc32c(space.collection().as_bytes()) ^ u32::from(is_record));
                self.space.insert((space, hash << 32)).1
            }
        };
        self.keys.push(high | u64::from(crc32c(key)));
    }

    pub(super) fn add_all_keys(&mut self) {
        self.is_unbounded = true;
    }
}

/// The submitted commits. They are numbered from 1, in the order of their submission.
#[derive(Debug, Default)]
pub(super) struct Pending {
    last: u64,
    unfinished: BTreeSet<u64>,
    /// Every write depends on the commits up to this one: it is unbounded, or their keys are forgotten.
    barrier: u64,
    /// The last commit that used each key.
    last_use: HashMap<u64, u64>,
    /// The keys that are not in `last_use` yet. A program that awaits each write never needs them there.
    recent: Vec<(u64, Vec<u64>)>,
    /// Number of keys that were added since some were forgotten, and the number that was kept then.
    added: usize,
    kept: usize,
}

impl Pending {
    /// Returns the number up to which all commits are finished.
    pub(super) fn finished(&self) -> u64 {
        self.unfinished.first().map_or(self.last, |first| first - 1)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unfinished.is_empty()
    }

    /// Returns the last commit that a write depends on, unless its snapshot has it. The snapshot has all commits up to
    /// `seen`.
    pub(super) fn missed_by(&mut self, footprint: &Footprint, seen: u64) -> Option<u64> {
        if seen == self.last || footprint.is_unbounded {
            return Some(self.last).filter(|last| *last > seen);
        }
        for (number, keys) in self.recent.drain(..) {
            self.last_use.extend(keys.into_iter().map(|key| (key, number)));
        }
        let uses = footprint.keys.iter().filter_map(|key| self.last_use.get(key).copied());
        Some(uses.fold(self.barrier, u64::max)).filter(|last| *last > seen)
    }

    /// Adds a commit, and returns its number.
    pub(super) fn add(&mut self, footprint: Footprint) -> u64 {
        if self.added >= REMEMBERED_KEYS.max(self.kept) {
            self.forget_finished();
        }
        self.last += 1;
        self.unfinished.insert(self.last);
        if footprint.is_unbounded {
            self.barrier = self.last;
        } else {
            self.added += footprint.keys.len();
            self.recent.push((self.last, footprint.keys));
        }
        self.last
    }

    pub(super) fn finish(&mut self, number: u64) {
        self.unfinished.remove(&number);
    }

    fn forget_finished(&mut self) {
        let finished = self.finished();
        self.barrier = self.barrier.max(finished);
        self.last_use.retain(|_, number| *number > finished);
        self.recent.retain(|(number, _)| *number > finished);
        let recent: usize = self.recent.iter().map(|(_, keys)| keys.len()).sum();
        (self.added, self.kept) = (0, self.last_use.len() + recent);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn using(key: usize) -> Footprint {
        let mut footprint = Footprint::default();
        footprint.add(Space::Records("c"), &key.to_le_bytes());
        footprint
    }

    #[test]
    fn write_depends_only_on_missed_commits_with_its_keys() {
        let mut pending = Pending::default();
        let [first, second] = [1, 2].map(|key| pending.add(using(key)));
        assert_eq!(pending.missed_by(&using(1), 0), Some(first));
        assert_eq!(pending.missed_by(&using(1), first), None);
        assert_eq!(pending.missed_by(&using(3), 0), None);
        pending.finish(second);
        assert_eq!(pending.finished(), 0);
        assert_eq!(pending.missed_by(&using(2), 0), Some(second), "the snapshot is older");
    }

    #[test]
    fn forgotten_commits_count_as_dependencies_of_older_snapshots() {
        let mut pending = Pending::default();
        for key in 0..=REMEMBERED_KEYS {
            let number = pending.add(using(key));
            pending.finish(number);
        }
        assert_eq!(pending.recent.len(), 1);
        assert!(pending.missed_by(&using(0), 0).is_some());
    }
}
