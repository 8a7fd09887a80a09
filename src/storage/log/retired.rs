//! The log's interface for cleaning.

use super::{entry::LogId, writer::Log};

impl Log {
    /// Returns whether Raft no longer needs any entry of a segment.
    pub(crate) fn is_retired(&self, segment: u64) -> bool {
        self.summary.index.is_retired(segment)
    }

    /// Returns the last entry of a segment whose id is known.
    pub(crate) fn last_of(&self, segment: u64) -> Option<LogId> {
        let last = self.summary.index.last_in(segment)?;
        self.summary.index.id_at(last)
    }

    /// Returns the segment that contains an entry.
    pub(crate) fn segment_of(&self, index: u64) -> Option<u64> {
        self.summary.index.segment_of(index)
    }

    /// Returns the segment that contains an entry, and where it starts there; 0 if only the segment is known.
    pub(crate) fn place_of(&self, index: u64) -> Option<(u64, u64)> {
        let position = self.summary.index.place(index).map_or(0, |place| place.position.into());
        Some((self.segment_of(index)?, position))
    }

    /// Forgets the entries in replaced segments. Readers now find their records at other positions, so the tail cache cannot
    /// serve them. The cache is contiguous, and therefore drops all earlier entries too.
    pub(crate) fn drop_segments(&mut self, gone: &[u64]) {
        let stretches = gone.iter().flat_map(|segment| self.stretches_in(*segment));
        if let Some(last) = stretches.map(|stretch| stretch.last).max() {
            self.tail.drop_up_to(last);
        }
        self.summary.index.drop_segments(gone);
    }

    /// Records that a history segment of this size was added to the log.
    pub(crate) fn took(&mut self, bytes: u64) {
        self.preparation.log_bytes += bytes;
    }

    /// Records that segments with this many bytes were removed.
    pub(crate) fn gave_back(&mut self, bytes: u64) {
        self.preparation.log_bytes = self.preparation.log_bytes.saturating_sub(bytes);
    }
}
