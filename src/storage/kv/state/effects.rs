//! Side effects of applying entries.

use std::collections::BTreeMap;

use crate::kv::tree::Leaf;

/// Changes to records: for the index of streams, and for cleaning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Partitions that are no longer hosted.
    pub removed: Vec<u32>,
    /// Trimmed partitions, with their new log start.
    pub trimmed: Vec<(u32, u64)>,
    /// Partitions that are compacted from now on.
    pub compacted: Vec<u32>,
    /// By segment and compacted partition, the records that a later record of their key has replaced.
    pub replaced: BTreeMap<(u32, u32), Replaced>,
    /// By segment and partition, the number of tombstones that compaction may remove later.
    pub tombstones: BTreeMap<(u32, u32), u64>,
    /// The partition, the first offset and the end of each run of batches that was aborted.
    pub aborted: Vec<(u32, u64, u64)>,
    /// By segment, the number of records that begin or end a transaction. Cleaning removes them along the way.
    pub uncounted: BTreeMap<u32, u64>,
}

impl Effects {
    /// Returns whether there are no effects.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Counts a record that a later one has replaced, given the partition, the offset and the size of that one.
    pub(super) fn replace(&mut self, leaf: &Leaf, (partition, offset): (u32, u64), bytes: u64) {
        let first_successor = if partition == leaf.partition { offset } else { leaf.version };
        let one = Replaced { records: 1, successor_bytes: bytes, first_successor };
        self.replaced.entry((leaf.segment, leaf.partition)).or_default().add(one);
    }

    /// Counts a copied value that the key index does not take.
    pub(super) fn skip(&mut self, segment: u32, partition: u32, offset: u64) {
        self.replaced.entry((segment, partition)).or_default().add(Replaced::since(offset, 1));
    }

    pub(super) fn add_tombstone(&mut self, segment: u32, partition: u32) {
        *self.tombstones.entry((segment, partition)).or_default() += 1;
    }
}

/// Records of one partition that later records of their keys have replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replaced {
    /// How many they are.
    pub records: u64,
    /// The size of those later records, as far as it is known.
    pub successor_bytes: u64,
    /// None of those later records is before this offset.
    pub first_successor: u64,
}

impl Default for Replaced {
    fn default() -> Self {
        Self::since(u64::MAX, 0)
    }
}

impl Replaced {
    /// Returns so many records, whose successors are not before an offset.
    pub(crate) fn since(first_successor: u64, records: u64) -> Self {
        Self { records, successor_bytes: 0, first_successor }
    }

    pub(crate) fn add(&mut self, more: Self) {
        self.records += more.records;
        self.successor_bytes += more.successor_bytes;
        self.first_successor = self.first_successor.min(more.first_successor);
    }
}

/// A partition was added or altered. The records of the very next entry need their append times, so this cannot wait
/// for the [`Effects`] of a group of entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetentionSet {
    pub(crate) partition: u32,
    pub(crate) has_retention: bool,
    pub(crate) time_ms: i64,
}
