//! A bit set of positions in a batch.

/// Some of the first [`RecordSet::CAPACITY`] records of a batch, by position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordSet([u64; RecordSet::CAPACITY / 64]);

impl RecordSet {
    /// Later positions are never in the set.
    pub const CAPACITY: usize = prkdb_types::limits::RUN_PUTS_MAX;

    pub(super) fn insert(&mut self, position: usize) {
        if let Some(word) = self.0.get_mut(position / 64) {
            *word |= 1 << (position % 64);
        }
    }

    /// Returns whether the record at a position is in the set.
    #[inline]
    pub fn contains(&self, position: usize) -> bool {
        self.0.get(position / 64).is_some_and(|word| word & (1 << (position % 64)) != 0)
    }
}
