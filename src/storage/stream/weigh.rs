//! Measures how many bytes of a finished segment are still needed.
//!
//! The tracks have the size of each batch, so the result holds after any trim, drop or restart. They are read without
//! the lock of the index: a segment may have millions of batches.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    index::StreamIndex,
    sidecar::SegmentTracks,
    track::{FrameRef, View},
    usage::{Amount, Weight, share},
};
use crate::{
    kv::catalog::CONTROL_PARTITION,
    log::{
        entry::{FRAME_HEADER_BYTES, WRITE_PREFIX_BYTES},
        header::{ENTRY_ALIGNMENT, ENTRY_HEADER_BYTES},
    },
};

/// The most bytes that an entry has beside its frames.
const ENTRY_OVERHEAD_MAX: u64 = (ENTRY_HEADER_BYTES + WRITE_PREFIX_BYTES) as u64 + ENTRY_ALIGNMENT;

/// Work on the weight of one segment.
#[derive(Debug)]
pub(crate) struct Weighing {
    segment: u64,
    /// The bytes of its entries.
    bytes: u64,
    changes: u64,
    tracks: Option<Arc<SegmentTracks>>,
    /// By partition; `None` if all of its batches are garbage.
    rules: BTreeMap<u32, Option<Rule>>,
}

/// Which batches of a partition are needed.
#[derive(Debug)]
struct Rule {
    log_start: u64,
    /// The runs of aborted offsets, in order.
    aborted: Vec<(u64, u64)>,
    /// A retention has reached this segment.
    is_expiring: bool,
}

/// Some batches of a segment.
#[derive(Clone, Copy, Debug, Default)]
struct Batches {
    count: u64,
    /// With the headers of their frames.
    bytes: u64,
    offsets: u64,
    end: u64,
}

/// The result of a [`Weighing`].
#[derive(Debug)]
pub(crate) struct Weighed {
    weight: Weight,
    /// The needed records of each partition, and the offset after them.
    parts: BTreeMap<u32, (Amount, u64)>,
    /// The number of batches that were visited.
    pub(crate) batches: u64,
}

impl Batches {
    fn add(&mut self, frame: &FrameRef) {
        self.count += 1;
        self.bytes += u64::from(frame.bytes) + FRAME_HEADER_BYTES as u64;
        self.offsets += u64::from(frame.offset_count);
        self.end = frame.next_offset();
    }
}

impl Rule {
    fn keeps(&self, frame: &FrameRef) -> bool {
        let next = self.aborted.partition_point(|(_, end)| *end <= frame.base_offset);
        let is_aborted = self.aborted.get(next).is_some_and(|run| run.0 <= frame.base_offset);
        frame.next_offset() > self.log_start && !is_aborted
    }
}

impl Weighing {
    fn view(&self, partition: u32) -> Option<View<'_>> {
        self.tracks.as_ref()?.view(partition)
    }

    pub(crate) fn run(&self) -> Weighed {
        let (mut all, mut needed) = (Batches::default(), Vec::new());
        for (partition, rule) in &self.rules {
            let mut kept = Batches::default();
            for frame in self.view(*partition).into_iter().flat_map(|view| view.starting_at(0)) {
                all.add(&frame);
                if rule.as_ref().is_some_and(|rule| rule.keeps(&frame)) {
                    kept.add(&frame);
                }
            }
            needed.push((*partition, kept, rule.as_ref().is_some_and(|rule| rule.is_expiring)));
        }
        // The batches share the headers of the entries. Further bytes are entries without records, which are garbage.
        let headers = self.bytes.saturating_sub(all.bytes).min(all.count * ENTRY_OVERHEAD_MAX);
        let (mut kept_bytes, mut expiring, mut parts) = (0, 0, BTreeMap::new());
        for (partition, kept, is_expiring) in needed {
            let bytes = kept.bytes + share(headers, kept.count, all.count);
            kept_bytes += bytes;
            expiring += if is_expiring { bytes } else { 0 };
            parts.insert(partition, (Amount { records: kept.offsets, bytes }, kept.end));
        }
        let weight = if self.tracks.as_ref().is_some_and(|tracks| tracks.is_damaged()) {
            Weight { changes: self.changes, kept: None, expiring: 0 }
        } else {
            Weight { changes: self.changes, kept: Some(kept_bytes), expiring }
        };
        Weighed { weight, parts, batches: all.count }
    }
}

impl StreamIndex {
    /// Returns whether a segment is finished, and has changed since it was weighed.
    pub(crate) fn needs_weighing(&self, segment: u64) -> bool {
        let usage = self.usage.get(&segment).filter(|_| self.is_finished(segment));
        usage.is_some_and(|it| it.weight.is_none_or(|weight| weight.changes != it.changes))
    }

    /// Returns work on a finished segment whose entries have so many bytes.
    pub(crate) fn weighing(&self, segment: u64, bytes: u64) -> Option<Weighing> {
        let usage = self.usage.get(&segment).filter(|_| self.is_finished(segment))?;
        // After a start, a segment in which no partition is left has no tracks.
        let tracks = self.finished.get(&segment).cloned();
        let rule = |number: u32| {
            let partition = self.partitions.get(&number)?;
            // Cleaning keeps only the few metadata records that describe the catalogue.
            if number == CONTROL_PARTITION && !usage.is_cleaned {
                return None;
            }
            let summary = tracks.as_ref()?.view(number)?.summary;
            let log_start = partition.bounds.log_start;
            let is_first = partition.segments.first().is_some_and(|first| first.0 == segment);
            Some(Rule {
                log_start,
                aborted: self.visibility.runs(number, (summary.first_offset, summary.next_offset)),
                is_expiring: partition.marks.is_some() && log_start > 0 && is_first,
            })
        };
        let partitions = tracks.iter().flat_map(|tracks| tracks.partitions());
        let rules = partitions.map(|number| (number, rule(number))).collect();
        Some(Weighing { segment, bytes, changes: usage.changes, tracks, rules })
    }

    /// Records the weight of a segment, unless its tracks were replaced meanwhile.
    pub(crate) fn weighed(&mut self, work: &Weighing, Weighed { weight, parts, .. }: &Weighed) {
        let tracks = self.finished.get(&work.segment).map(Arc::as_ptr);
        let is_same = tracks == work.tracks.as_ref().map(Arc::as_ptr);
        let Some(usage) = self.usage.get_mut(&work.segment).filter(|_| is_same) else { return };
        usage.weight = Some(*weight);
        let is_sound = weight.kept.is_some();
        for partition in usage.parts().keys().copied().collect::<Vec<_>>() {
            let (kept, end) = parts.get(&partition).copied().unwrap_or_default();
            usage.change_part(partition, |part| {
                // A batch that was compacted has more offsets than records.
                let counted = Some(part.kept.records).filter(|records| *records > 0);
                let records = counted.map_or(kept.records, |records| records.min(kept.records));
                if is_sound {
                    (part.kept, part.end) = (Amount { records, ..kept }, Some(end));
                }
            });
        }
    }
}
