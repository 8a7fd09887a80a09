//! When the entries that a shard has applied since its start were appended, by their position in the log. Nothing of it is stored.

use super::{StreamIndex, marks::Marks};
use crate::log::{
    LogPosition,
    entry::{Write, batch_positions},
};

/// The marks of a whole log, whose offsets are positions in it.
#[derive(Debug, Default)]
pub(super) struct AppendTimes {
    marks: Marks,
    /// The position of the first entry that the marks cover.
    first: Option<u64>,
}

fn position(segment: u64, in_segment: u32) -> u64 {
    segment << 32 | u64::from(in_segment)
}

impl AppendTimes {
    pub(super) fn push(&mut self, write: &Write, place: LogPosition) {
        let Some(last_batch) = batch_positions(write).last() else { return };
        let start = position(place.segment.into(), place.position);
        self.first.get_or_insert(start);
        self.marks.push(write.append_time_ms, start + u64::from(last_batch) + 1);
    }
}

impl StreamIndex {
    /// Returns when the first batch at or after an offset was appended, unless that was before the start, or a cleaning, a
    /// split or a move has copied it.
    pub(crate) fn appended_ms(&self, partition: u32, offset: u64) -> Option<i64> {
        let found = self.frames_from(partition, offset, 1);
        let frame = found.frames.first()?;
        let position = position(found.segment, frame.position);
        let is_original = frame.base_offset >= self.partitions.get(&partition)?.copied_end
            && !self.usage.get(&found.segment)?.is_cleaned;
        let AppendTimes { marks, first } = &self.append_times;
        marks.time_of(position).filter(|_| is_original && first.is_some_and(|it| it <= position))
    }
}
