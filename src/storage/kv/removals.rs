//! Recently deleted keys.
//!
//! The index forgets a deleted key, so it cannot show whether the key had a value since some
//! revision. A transaction that writes a key absent from its snapshot needs that: another may have
//! written and deleted it meanwhile. Recent tombstones are therefore kept, in log order. A query
//! about older ones returns `Forgotten`.
//!
//! This memory is local to the replica, and affects no applied entry, so checkpoints omit it.

use std::{
    cell::RefCell,
    collections::{HashMap, VecDeque},
};

use bytes::Bytes;

use crate::bug::bug;

/// Maximum number of tombstones remembered.
pub const REMOVALS_MAX: usize = 64 << 10;
/// Maximum bytes of their keys.
pub const REMOVAL_BYTES_MAX: usize = 4 << 20;

/// The tombstones that were applied last.
#[derive(Debug, Default)]
pub struct Removals {
    order: VecDeque<(Removal, (u32, Bytes))>,
    listed: RefCell<Listed>,
    bytes: usize,
    /// Tombstones of this revision and earlier ones may be missing.
    forgotten: u64,
}

/// The oldest tombstones by their keys. A query lists the others, so tombstones cost no hashing while nothing queries them.
#[derive(Debug, Default)]
struct Listed {
    // Never iterated, so its order cannot affect results.
    last: HashMap<(u32, Bytes), Removal>,
    /// How many of [`Removals::order`] are listed.
    count: usize,
}

#[derive(Clone, Copy, Debug)]
struct Removal {
    revision: u64,
    /// The tombstone has this offset or a later one.
    offset: u64,
}

/// The history of a key without a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// The key had no tombstone since the revision.
    Untouched,
    /// The key had a tombstone since the revision.
    Removed,
    /// Tombstones since then are forgotten.
    Forgotten,
}

impl Removals {
    /// Returns an empty memory that begins after `revision`.
    pub fn after(revision: u64) -> Self {
        Self { forgotten: revision, ..Self::default() }
    }

    /// Remembers a tombstone that has at least this offset.
    pub(super) fn push(&mut self, (revision, offset): (u64, u64), collection: u32, key: &[u8]) {
        let key = (collection, Bytes::copy_from_slice(key));
        self.bytes += key.1.len();
        self.order.push_back((Removal { revision, offset }, key));
        while self.order.len() > REMOVALS_MAX || self.bytes > REMOVAL_BYTES_MAX {
            let Some((Removal { revision, .. }, key)) = self.order.pop_front() else { return };
            self.bytes -= key.1.len();
            self.forgotten = revision;
            let listed = self.listed.get_mut();
            if listed.count > 0 {
                listed.count -= 1;
                if listed.last.get(&key).is_some_and(|last| last.revision == revision) {
                    listed.last.remove(&key);
                }
            }
        }
    }

    /// Returns the last known tombstone of a key. The clones count references.
    fn last(&self, collection: u32, key: &Bytes) -> Option<Removal> {
        let listed = &mut *self.listed.borrow_mut();
        for (removal, key) in self.order.range(listed.count..) {
            listed.last.insert(key.clone(), *removal);
        }
        listed.count = self.order.len();
        listed.last.get(&(collection, key.clone())).copied()
    }

    /// Returns whether a key is known to have a tombstone after an offset.
    pub fn is_after(&self, collection: u32, key: &Bytes, offset: u64) -> bool {
        self.last(collection, key).is_some_and(|removed| removed.offset > offset)
    }

    /// Returns whether a key had a tombstone after `revision`.
    pub fn since(&self, collection: u32, key: &Bytes, revision: u64) -> Since {
        if bug!(RemovalsIgnored) {
            return Since::Untouched;
        }
        if revision < self.forgotten {
            return Since::Forgotten;
        }
        match self.last(collection, key) {
            Some(removed) if removed.revision > revision => Since::Removed,
            _ => Since::Untouched,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Bytes {
        Bytes::from(number.to_be_bytes().to_vec())
    }

    #[test]
    fn a_tombstone_is_known_by_collection_key_and_revision() {
        let mut removals = Removals::default();
        removals.push((7, 0), 1, &key(1));
        assert_eq!(removals.since(1, &key(1), 6), Since::Removed);
        assert_eq!(removals.since(1, &key(1), 7), Since::Untouched);
        assert_eq!(removals.since(2, &key(1), 6), Since::Untouched);
        assert_eq!(removals.since(1, &key(2), 6), Since::Untouched);
    }

    #[test]
    fn what_is_forgotten_is_told_and_never_taken_for_untouched() {
        let mut removals = Removals::after(3);
        assert_eq!(removals.since(1, &key(1), 2), Since::Forgotten);
        assert_eq!(removals.since(1, &key(1), 3), Since::Untouched);
        for number in 0..=REMOVALS_MAX {
            removals.push((10 + number as u64, 0), 1, &key(number));
        }
        assert_eq!(removals.since(1, &key(0), 9), Since::Forgotten);
        assert_eq!(removals.since(1, &key(1), 10), Since::Removed);
        assert_eq!(removals.order.len(), REMOVALS_MAX);
        // Listed tombstones are forgotten too, and later ones are found.
        for number in REMOVALS_MAX + 1..=REMOVALS_MAX + 2 {
            removals.push((10 + number as u64, 5), 1, &key(number));
        }
        assert!(removals.is_after(1, &key(REMOVALS_MAX + 1), 4));
        assert!(!removals.is_after(1, &key(REMOVALS_MAX + 1), 5));
        assert_eq!(removals.listed.get_mut().last.len(), REMOVALS_MAX);
    }

    #[test]
    fn a_key_removed_again_is_kept_until_its_last_tombstone_goes() {
        let mut removals = Removals::default();
        removals.push((1, 0), 1, &key(0));
        removals.push((2, 0), 1, &key(0));
        assert_eq!(removals.since(1, &key(0), 1), Since::Removed);
        for number in 1..REMOVALS_MAX {
            removals.push((3, 0), 1, &key(number));
        }
        assert_eq!(removals.forgotten, 1);
        assert_eq!(removals.since(1, &key(0), 1), Since::Removed);
    }
}
