//! Side effects of applying entries.

use std::collections::BTreeMap;

/// Changes to records: for the index of streams, and for cleaning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Partitions that are no longer hosted.
    pub removed: Vec<u32>,
    /// Trimmed partitions, with their new log start.
    pub trimmed: Vec<(u32, u64)>,
    /// Partitions that are hosted from now on or anew, and whether their age matters.
    pub marked: Vec<(u32, bool)>,
    /// Partitions whose older records may go from now on, where a later one has the key.
    pub compacted: Vec<u32>,
    /// By segment, records that are not the latest of their key any more, where such may go.
    pub replaced: BTreeMap<u32, u64>,
    /// By segment, tombstones that may go one day.
    pub tombstones: BTreeMap<u32, u64>,
}

impl Effects {
    /// Returns whether there are no effects.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
