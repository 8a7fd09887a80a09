//! Side effects of applying entries.

use std::collections::BTreeMap;

/// Changes to records: for the index of streams, and for cleaning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Partitions that are no longer hosted.
    pub removed: Vec<u32>,
    /// Trimmed partitions, with their new log start.
    pub trimmed: Vec<(u32, u64)>,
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

/// A partition was added or altered. The records of the very next entry need their append times, so this cannot wait
/// for the [`Effects`] of a group of entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetentionSet {
    pub(crate) partition: u32,
    pub(crate) has_retention: bool,
    pub(crate) time_ms: i64,
}
