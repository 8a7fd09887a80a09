//! Side effects of applying entries.

use std::collections::BTreeMap;

/// Changes to records: for the index of streams, and for cleaning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Partitions that are no longer hosted.
    pub removed: Vec<u32>,
    /// Trimmed partitions, with their new log start.
    pub trimmed: Vec<(u32, u64)>,
    /// Partitions that were added or altered, and whether they have a retention.
    pub marked: Vec<(u32, bool)>,
    /// Partitions that are compacted from now on.
    pub compacted: Vec<u32>,
    /// By segment, the number of records in compacted partitions that a later record of their key has replaced.
    pub replaced: BTreeMap<u32, u64>,
    /// By segment, the number of tombstones that compaction may remove later.
    pub tombstones: BTreeMap<u32, u64>,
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
}
