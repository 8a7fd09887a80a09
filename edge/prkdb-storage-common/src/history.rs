//! The keys that were written since the oldest open snapshot. Read sets are compared with them.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use prkdb_types::adapter::{AdapterError, ReadSet, Revision, WriteBatch, is_empty};

/// Counts the open snapshots of each revision.
#[derive(Clone, Debug)]
pub(crate) struct Holds(Arc<Mutex<Counts>>);

#[derive(Debug)]
struct Counts {
    durable: Revision,
    open: BTreeMap<Revision, usize>,
}

/// Keeps the history after a revision in memory, until it is dropped.
#[derive(Debug)]
pub struct Hold {
    holds: Holds,
    revision: Revision,
}

impl Holds {
    pub(crate) fn new(durable: Revision) -> Self {
        Self(Arc::new(Mutex::new(Counts { durable, open: BTreeMap::new() })))
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn hold(&self) -> Hold {
        let mut counts = self.counts();
        let revision = counts.durable;
        *counts.open.entry(revision).or_default() += 1;
        Hold { holds: self.clone(), revision }
    }

    /// Sets the revision of new snapshots. Returns the oldest revision that is still needed.
    pub(crate) fn publish(&self, durable: Revision) -> Revision {
        let mut counts = self.counts();
        counts.durable = durable;
        counts.open.keys().next().copied().unwrap_or(durable)
    }
}

impl Hold {
    /// Returns the revision that was durable when the hold was taken.
    pub fn revision(&self) -> Revision {
        self.revision
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.holds.counts().open.entry(self.revision) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct History {
    /// The revision of the last accepted batch.
    pub(crate) revision: Revision,
    /// All writes after this revision are known.
    floor: Revision,
    last_write: BTreeMap<Bytes, Revision>,
    writes: VecDeque<(Revision, Bytes)>,
}

impl History {
    pub(crate) fn at(revision: Revision) -> Self {
        Self { revision, floor: revision, ..Self::default() }
    }

    /// Gives a batch the next revision, unless it conflicts.
    pub(crate) fn accept(&mut self, batch: &WriteBatch) -> Result<Revision, AdapterError> {
        if let Some(read_set) = &batch.read_set {
            self.check(read_set, batch)?;
        }
        self.revision += 1;
        for change in &batch.changes {
            self.last_write.insert(change.key.clone(), self.revision);
            self.writes.push_back((self.revision, change.key.clone()));
        }
        Ok(self.revision)
    }

    fn check(&self, read_set: &ReadSet, batch: &WriteBatch) -> Result<(), AdapterError> {
        let revision = read_set.revision;
        if revision == self.revision {
            return Ok(());
        }
        if !(self.floor..self.revision).contains(&revision) {
            return Err(AdapterError::SnapshotGone { revision });
        }
        let keys = read_set.keys.iter().chain(batch.changes.iter().map(|change| &change.key));
        let ranges = read_set.ranges.iter().filter(|range| !is_empty(range));
        keys.filter_map(|key| self.last_write.get_key_value(key))
            .chain(ranges.flat_map(|range| self.last_write.range(range.clone())))
            .find(|(_, written)| **written > revision)
            .map_or(Ok(()), |(key, _)| Err(AdapterError::Conflict { key: key.clone(), revision }))
    }

    /// Forgets the writes up to a revision.
    pub(crate) fn forget(&mut self, oldest: Revision) {
        self.floor = self.floor.max(oldest);
        while let Some((revision, key)) = self.writes.pop_front_if(|write| write.0 <= oldest) {
            if self.last_write.get(&key) == Some(&revision) {
                self.last_write.remove(&key);
            }
        }
    }
}
