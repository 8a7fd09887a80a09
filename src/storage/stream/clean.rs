//! Updates the index of streams after trimming, dropping and cleaning.

use std::{collections::BTreeMap, sync::Arc};

use super::{index::StreamIndex, marks::Marks, sidecar::SegmentTracks, track::Track, usage::Usage};
use crate::kv::{
    catalog::Catalog,
    role::Phase,
    state::{Effects, RetentionSet},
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
    pub(crate) usage: Usage,
}

impl StreamIndex {
    /// Applies the effects of writes on earlier records.
    pub(crate) fn take_effects(&mut self, effects: Effects) {
        for (segment, records) in effects.replaced {
            // A replaced segment has no usage: the cleaning has counted its records.
            if let Some(usage) = self.usage.get_mut(&segment.into()) {
                usage.kill(records);
            }
        }
        for (segment, records) in effects.tombstones {
            if let Some(usage) = self.usage.get_mut(&segment.into()) {
                usage.tombstones += records;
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
                usage.kill(records);
            }
        }
    }

    /// A partition begins at `log_start`.
    fn trim(&mut self, number: u32, log_start: u64) {
        self.visibility.trim(number, log_start);
        let Some(partition) = self.partitions.get_mut(&number) else { return };
        let end = partition.bounds.high_watermark;
        for (segment, records) in partition.records_before(log_start) {
            if let Some(usage) = self.usage.get_mut(&segment) {
                usage.kill(records);
            }
        }
        let gone = partition.segments.iter().skip(1).take_while(|(_, first)| *first <= log_start);
        let gone = gone.count();
        partition.segments.drain(..gone);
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

    /// Returns how much of a segment is needed; `None` for one that has no sidecar yet, or that apply is
    /// in.
    pub(crate) fn usage_of(&self, segment: u64) -> Option<Usage> {
        let is_finished = segment != self.current && !self.waiting.contains(&segment);
        is_finished.then(|| self.usage.get(&segment).copied().unwrap_or_default())
    }

    /// Starts counting the garbage of a history segment before it replaces its sources.
    pub(crate) fn expect(&mut self, number: u64, usage: Usage) {
        self.usage.insert(number, usage);
    }

    /// Replaces the cleaned segments with their history segment, or with nothing.
    pub(crate) fn replace(&mut self, replacement: Replacement, catalog: &Catalog) {
        let mut cleaned = Vec::new();
        let Replacement { run, number, tracks, mut usage } = replacement;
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
            // Records that were replaced since the key index was pointed at the new segment.
            if let Some(counted) = self.usage.get(&number) {
                usage.kill(counted.superseded);
            }
            self.usage.insert(number, usage);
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
        let usage = Usage { records: 10, ..Usage::default() };
        index.expect(number, usage);
        let replaced = BTreeMap::from([(1 << 31, 3), (7, 1)]);
        let effects = Effects { replaced, ..Effects::default() };
        index.take_effects(effects);
        let usage = Usage { superseded: 2, ..usage };
        let number = Some(number);
        index.replace(
            Replacement { run: vec![1], number, tracks: BTreeMap::new(), usage },
            &Catalog::default(),
        );
        assert_eq!(index.usage[&(1 << 31)].superseded, 5);
        assert!(!index.usage.contains_key(&7));
    }
}
