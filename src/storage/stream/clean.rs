//! Updates the index of streams after trimming, dropping and cleaning.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    index::StreamIndex,
    marks::Marks,
    sidecar::SegmentTracks,
    track::Track,
    usage::{Garbage, Usage},
};
use crate::kv::{
    catalog::Catalog,
    role::Phase,
    state::{Effects, Replaced, RetentionSet},
};

/// The result of cleaning neighbouring segments.
#[derive(Debug)]
pub(crate) struct Replacement {
    /// The segments it replaces.
    pub(crate) run: Vec<u64>,
    /// The number of the history segment; `None`: nothing is left.
    pub(crate) number: Option<u64>,
    /// Where its frames are.
    pub(crate) tracks: BTreeMap<u32, Track>,
}

impl StreamIndex {
    /// Applies the effects of writes on earlier records.
    pub(crate) fn take_effects(&mut self, effects: Effects) {
        for ((segment, partition), replaced) in effects.replaced {
            // A replaced segment has no usage: the cleaning has counted its records.
            if let Some(usage) = self.usage.get_mut(&segment.into()) {
                usage.replace(partition, replaced);
            }
        }
        for ((segment, partition), records) in effects.tombstones {
            if let Some(usage) = self.usage.get_mut(&segment.into()) {
                usage.add_tombstones(partition, records);
            }
        }
        for (segment, records) in effects.uncounted {
            if let Some(usage) = self.usage.get_mut(&segment.into()) {
                usage.records = usage.records.saturating_sub(records);
            }
        }
        for (partition, from, to) in effects.aborted {
            self.count_aborted(partition, from, to);
        }
        for partition in effects.compacted {
            self.recount(partition);
        }
        for (partition, log_start) in effects.trimmed {
            self.trim(partition, log_start);
        }
        for partition in effects.removed {
            self.trim(partition, u64::MAX);
            self.partitions.remove(&partition);
        }
    }

    /// Starts or stops recording the append times of partitions, as the entry that was appended last says.
    pub(crate) fn follow_retentions(&mut self, changes: Vec<RetentionSet>) {
        for RetentionSet { partition, has_retention, time_ms } in changes {
            let partition = self.partitions.entry(partition).or_default();
            if !has_retention {
                partition.marks = None;
            } else if partition.marks.is_none() {
                // Existing records were appended no later than now.
                let marks = partition.marks.insert(Marks::default());
                marks.push(time_ms, partition.bounds.high_watermark);
            }
        }
    }

    /// Counts all records of a partition as replaced: which ones are was not counted before the partition was compacted.
    /// Segments with many of them are then cleaned once, and cleaning counts what remains.
    fn recount(&mut self, number: u32) {
        let Some(partition) = self.partitions.get(&number) else { return };
        for (segment, records) in partition.records_before(u64::MAX) {
            if let Some(usage) = self.usage.get_mut(&segment) {
                usage.replace(number, Replaced::since(0, records));
            }
        }
    }

    /// A partition begins at `log_start`.
    fn trim(&mut self, number: u32, log_start: u64) {
        self.visibility.trim(number, log_start);
        let Some(partition) = self.partitions.get(&number) else { return };
        let end = partition.bounds.high_watermark;
        let reached = partition.segments.partition_point(|(_, first)| *first <= log_start);
        if log_start < end {
            self.spare_trimmed(number, reached.saturating_sub(1));
        }
        let Some(partition) = self.partitions.get_mut(&number) else { return };
        for (segment, records) in partition.records_before(log_start).into_iter().take(reached) {
            if let Some(usage) = self.usage.get_mut(&segment) {
                usage.kill(records);
                usage.changes += 1;
            }
        }
        partition.segments.drain(..reached.saturating_sub(1));
        if log_start >= end {
            partition.segments.clear();
        }
        partition.bounds.log_start = log_start.min(end);
        if let Some(marks) = &mut partition.marks {
            marks.trimmed(log_start);
        }
    }

    /// Returns an offset before which all records of a partition were appended before a time. The newest batch is never
    /// before that offset.
    pub(crate) fn appended_before(&self, number: u32, time_ms: i64) -> Option<u64> {
        let partition = self.partitions.get(&number)?;
        let offset = partition.marks.as_ref()?.appended_before(time_ms)?;
        let newest = self.view(partition.segments.last()?.0, number, |track| {
            track.starting_at(track.summary.next_offset.saturating_sub(1)).next()
        })??;
        Some(offset.min(newest.base_offset))
    }

    /// Returns whether offsets of a partition may be missing from `offset` on, and up to where.
    pub(crate) fn cleaned_end(&self, partition: u32) -> u64 {
        self.partitions.get(&partition).map_or(0, |partition| partition.cleaned_end)
    }

    /// Returns whether apply has left a segment, and its sidecar is written.
    pub(crate) fn is_finished(&self, segment: u64) -> bool {
        segment != self.current && !self.waiting.contains(&segment)
    }

    /// Returns the counts of a segment; `None` if it has no records.
    pub(crate) fn usage_of(&self, segment: u64) -> Option<&Usage> {
        self.usage.get(&segment)
    }

    pub(crate) fn usage_mut(&mut self, segment: u64) -> Option<&mut Usage> {
        self.usage.get_mut(&segment)
    }

    /// Returns the garbage of a finished segment whose entries have so many bytes.
    pub(crate) fn garbage_of(&self, segment: u64, bytes: u64) -> Garbage {
        let all = Garbage { bytes, ..Garbage::default() };
        self.usage.get(&segment).map_or(all, |usage| usage.garbage(bytes))
    }

    /// Starts counting the garbage of a history segment before it replaces its sources.
    pub(crate) fn expect(&mut self, number: u64, usage: Usage) {
        self.usage.insert(number, usage);
    }

    /// Replaces the cleaned segments with their history segment, or with nothing.
    pub(crate) fn replace(&mut self, replacement: Replacement, catalog: &Catalog) {
        let mut cleaned = Vec::new();
        let Replacement { run, number, tracks } = replacement;
        for (partition_number, partition) in &mut self.partitions {
            for segment in &run {
                partition.sizes.remove(segment);
                if let Some(marking) = &mut partition.marking {
                    marking.obsolete.remove(segment);
                }
            }
            let is_gone = |(segment, _): &(u64, u64)| run.contains(segment);
            let Some(at) = partition.segments.iter().position(is_gone) else { continue };
            let from = partition.segments.get(at).map_or(0, |(_, first)| *first);
            partition.segments.retain(|it| !is_gone(it));
            let next = partition.segments.get(at).map(|(_, first)| *first);
            let end = next.unwrap_or(partition.bounds.high_watermark);
            partition.cleaned_end = partition.cleaned_end.max(end);
            cleaned.push((*partition_number, (from, end)));
            let track = tracks.get(partition_number).map(Track::first_offset);
            if let (Some(number), Some(first)) = (number, track) {
                partition.segments.insert(at, (number, first));
            }
        }
        self.waiting.retain(|segment| !run.contains(segment));
        for segment in &run {
            self.finished.remove(segment);
            self.usage.remove(segment);
        }
        if let Some(number) = number {
            self.finished.insert(number, Arc::new(SegmentTracks::Memory(tracks)));
            self.waiting.push_back(number);
        }
        for (partition, offsets) in cleaned {
            // A move asks its source which transactions were aborted.
            if catalog.phase(partition) == Phase::Serving {
                self.join_aborted(partition, offsets);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::sim::SimDisk;

    #[test]
    fn what_is_replaced_while_keys_are_pointed_elsewhere_is_counted() {
        let mut index = StreamIndex::new(Arc::new(SimDisk::new()), Path::new("/"), 1);
        let number = 1 << 31;
        let mut usage = Usage::default();
        usage.records = 10;
        index.expect(number, usage);
        let replaced = [((1 << 31, 1), Replaced::since(9, 3)), ((7, 1), Replaced::since(9, 1))];
        index.take_effects(Effects { replaced: replaced.into(), ..Effects::default() });
        let number = Some(number);
        index.replace(
            Replacement { run: vec![1], number, tracks: BTreeMap::new() },
            &Catalog::default(),
        );
        assert_eq!(index.garbage_of(1 << 31, 100).bytes, 30);
        assert!(!index.usage.contains_key(&7));
    }
}
