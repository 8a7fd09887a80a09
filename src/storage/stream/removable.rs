//! Finds the segments that have removable records, however few. The counts of `usage` are estimates, but zero is exact.

use super::{index::StreamIndex, track::FrameRef, usage::Part};
use crate::{kv::catalog::CONTROL_PARTITION, log::is_history};

/// The removable records of one segment.
#[derive(Debug, Default)]
pub(crate) struct Removable {
    /// It has dropped, trimmed, aborted, replaced or marked records.
    pub(crate) has_some: bool,
    /// The batches that contain the start of their partition, each with that start. A cleaning may have cut them already.
    pub(crate) first_batches: Vec<(FrameRef, u64)>,
    /// It has tombstones, or records that no pass has seen.
    pub(crate) has_undecided: bool,
    /// It has records of a marked partition, which any later record may replace.
    pub(crate) has_marked_partition: bool,
}

impl StreamIndex {
    /// Examines a segment. Compaction counts only in the partitions that `compacts` accepts.
    pub(crate) fn removable_in(&self, segment: u64, compacts: impl Fn(u32) -> bool) -> Removable {
        let mut found = Removable::default();
        let Some(usage) = self.usage.get(&segment) else { return found };
        // After a start, a segment in which no partition is left has no tracks.
        let Some(numbers) = self.partitions_in(segment) else {
            return Removable { has_some: usage.records > 0, ..found };
        };
        for number in numbers.into_iter().filter(|number| *number != CONTROL_PARTITION) {
            let Some(partition) = self.partitions.get(&number) else {
                found.has_some = true;
                continue;
            };
            let log_start = partition.bounds.log_start;
            let end = self.view(segment, number, |track| {
                let offsets = (track.summary.first_offset, track.summary.next_offset);
                let has_frame = |&(from, to): &(u64, u64)| {
                    track.starting_at(from).next().is_some_and(|frame| frame.base_offset < to)
                };
                found.has_some |= self.visibility.runs(number, offsets).iter().any(has_frame);
                match track.starting_at(0).next().filter(|first| first.base_offset < log_start) {
                    Some(first) if first.next_offset() <= log_start => found.has_some = true,
                    Some(first) => found.first_batches.push((first, log_start)),
                    None => {}
                }
                offsets.1
            });
            let is_uncompacted_parent = partition.marking.as_ref().is_some_and(|it| !it.compacts());
            if !compacts(number) && !is_uncompacted_parent {
                continue;
            }
            let Part { replaced, marked, tombstones, .. } =
                usage.parts().get(&number).copied().unwrap_or_default();
            if let Some(marking) = &partition.marking {
                found.has_some |= marked > 0;
                found.has_undecided |= end.is_some_and(|end| marking.is_undecided_before(end));
                found.has_marked_partition = true;
            } else {
                // A start may round the number of replaced records down to zero.
                found.has_some |= replaced.first_successor < u64::MAX;
                found.has_undecided |= tombstones > 0;
            }
        }
        found
    }

    /// Returns whether apply has reached the segment of the log with this number, or a later one.
    pub(crate) fn has_reached(&self, segment: u64) -> bool {
        self.current >= segment && !is_history(self.current)
    }

    /// Returns the offset from which a partition is in the segment of the log with this number, or in later ones.
    pub(crate) fn end_before(&self, number: u32, boundary: u64) -> u64 {
        let Some(partition) = self.partitions.get(&number) else { return 0 };
        let is_later = |(segment, _): &&(u64, u64)| *segment >= boundary && !is_history(*segment);
        let later = partition.segments.iter().rev().take_while(is_later).last();
        later.map_or(partition.bounds.high_watermark, |(_, first)| *first)
    }
}
