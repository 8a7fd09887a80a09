//! The data of each key in a leaf page: the position of its record in the log and its checksum (28 bytes), and when
//! it expires (8 bytes, in pages with a key that expires).

#![expect(
    clippy::indexing_slicing,
    reason = "indexes are the page's own: one out of bounds is a defect and must stop"
)]

use std::ops::Range;

use super::{
    Leaf, NEVER, RecordSum,
    keys::{clone_entries, grow_by_one},
};
use crate::log::prefetch;

/// Bytes of a leaf without its expiry.
pub(super) const LEAF_SLOT_BYTES: usize = 28;

/// A leaf without its expiry.
pub(super) type LeafSlot = [u8; LEAF_SLOT_BYTES];

/// Returns the bytes of a leaf.
pub(super) fn slot_of(leaf: Leaf) -> LeafSlot {
    let Leaf { segment, position, start, partition, version, expires_ms: _, sum } = leaf;
    let mut slot = [0; LEAF_SLOT_BYTES];
    let words = [segment, position, start, partition, sum.0];
    for (bytes, word) in slot.as_chunks_mut::<4>().0.iter_mut().zip(words) {
        bytes.copy_from_slice(&word.to_le_bytes());
    }
    slot[20..].copy_from_slice(&version.to_le_bytes());
    slot
}

/// Returns the leaf with these bytes.
pub(super) fn leaf_of(slot: &LeafSlot, expires_ms: i64) -> Leaf {
    let word = |at: usize| u32::from_le_bytes([slot[at], slot[at + 1], slot[at + 2], slot[at + 3]]);
    let version = u64::from(word(20)) | u64::from(word(24)) << 32;
    let (segment, position, start, partition) = (word(0), word(4), word(8), word(12));
    Leaf { segment, position, start, partition, version, expires_ms, sum: RecordSum(word(16)) }
}

/// When the keys of a page expire, in the order of the keys; nothing if none does.
#[derive(Debug, Default)]
pub(super) struct Expiries(Vec<i64>);

impl Expiries {
    pub(super) fn get(&self, index: usize) -> i64 {
        self.0.get(index).copied().unwrap_or(NEVER)
    }

    pub(super) fn prefetch(&self, index: usize) {
        if let Some(expiry) = self.0.get(index) {
            prefetch(expiry);
        }
    }

    /// Sets the expiry of an existing key. The page has `len` keys.
    pub(super) fn replace(&mut self, index: usize, expires_ms: i64, len: usize) {
        self.begin_if(expires_ms != NEVER, len);
        if let Some(at) = self.0.get_mut(index) {
            *at = expires_ms;
        }
    }

    /// Inserts the expiry of a new key at `index`. The page had `len` keys.
    pub(super) fn insert(&mut self, index: usize, expires_ms: i64, len: usize) {
        self.begin_if(expires_ms != NEVER, len);
        if !self.0.is_empty() || expires_ms != NEVER {
            grow_by_one(&mut self.0);
            self.0.insert(index, expires_ms);
        }
    }

    pub(super) fn remove(&mut self, index: usize) {
        if index < self.0.len() {
            self.0.remove(index);
        }
    }

    /// Returns those of some keys.
    pub(super) fn part(&self, range: Range<usize>) -> Self {
        let some = self.0.get(range).unwrap_or_default();
        if some.iter().all(|at| *at == NEVER) { Self::default() } else { Self(clone_entries(some)) }
    }

    /// Returns the concatenated expiries of two pages with these numbers of keys.
    pub(super) fn concat(
        (left, left_len): (&Self, usize),
        (right, right_len): (&Self, usize),
    ) -> Self {
        if left.0.is_empty() && right.0.is_empty() {
            return Self::default();
        }
        let left = (0..left_len).map(|index| left.get(index));
        Self(left.chain((0..right_len).map(|index| right.get(index))).collect())
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<i64>() * self.0.capacity()
    }

    fn begin_if(&mut self, expires: bool, len: usize) {
        if expires && self.0.is_empty() {
            self.0 = vec![NEVER; len];
        }
    }
}

impl Clone for Expiries {
    fn clone(&self) -> Self {
        if self.0.is_empty() { Self::default() } else { Self(clone_entries(&self.0)) }
    }
}
