//! All segments of a shard: which of them a partition is in, and how far it is readable.

mod moved;
mod notes;
mod salvaged;
mod saved;

use std::{
    cell::Cell,
    collections::{BTreeMap, VecDeque},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    append_times::AppendTimes,
    marks::Marks,
    obsolete::Marking,
    rate::Rate,
    sidecar::{self, SegmentTracks, SidecarDone, SidecarJob},
    sizes::{Measured, counts_towards_size},
    tombstones::Spared,
    track::{FrameRef, RUN_FRAMES, Track},
    usage::Usage,
};
use crate::{
    disk::Disk,
    kv::transactions::Visibility,
    log::{
        LogPosition,
        entry::{Entry, Frame, Payload, batch_positions},
    },
};

/// The offsets of a partition that can be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The first there is.
    pub log_start: u64,
    /// The end for readers: after the last record that is durable and applied, or where the first open transaction
    /// begins. Only then is it less than [`Shard::log_end`](crate::Shard::log_end).
    pub high_watermark: u64,
}

/// The index of a shard.
#[derive(Debug)]
pub(crate) struct StreamIndex {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    log_id: u64,
    pub(super) partitions: BTreeMap<u32, Partition>,
    /// The segment that apply is in; 0 before the first frame.
    pub(super) current: u64,
    tracks: BTreeMap<u32, Track>,
    pub(super) finished: BTreeMap<u64, Arc<SegmentTracks>>,
    /// Finished segments without a sidecar.
    pub(super) waiting: VecDeque<u64>,
    is_under_way: bool,
    /// The last one could not be written: tried again when another is due.
    has_failed: bool,
    /// A segment whose damaged sidecar was read.
    pub(super) damaged: Cell<Option<u64>>,
    /// How much of each segment is still needed.
    pub(super) usage: BTreeMap<u64, Usage>,
    /// By partition, the tombstones that stay although their values are removed.
    pub(super) spared: BTreeMap<u32, Vec<Spared>>,
    /// The offsets of open and aborted transactions.
    pub(crate) visibility: Visibility,
    pub(super) append_times: AppendTimes,
    /// The number of passes that have marked a partition since the start.
    pub(crate) passes: u64,
}

/// A partition.
#[derive(Debug, Default)]
pub(super) struct Partition {
    pub(super) bounds: Bounds,
    /// The segments that contain the partition, in order, each with its first offset there.
    pub(super) segments: Vec<(u64, u64)>,
    /// Below this offset some may be missing: they were cleaned away.
    pub(super) cleaned_end: u64,
    /// The end of the batches that a split or a move has copied here since the start.
    pub(super) copied_end: u64,
    /// Append times, if retention needs them.
    pub(super) marks: Option<Marks>,
    /// Its obsolete records, if a pass marks them.
    pub(super) marking: Option<Marking>,
    /// Its bytes in the segments that were measured.
    pub(super) sizes: BTreeMap<u64, Measured>,
    /// A bound of the bytes that count towards its retention, once they were measured.
    pub(super) counted_at_most: Option<u64>,
    /// How many records are appended at present.
    pub(super) rate: Rate,
}

impl Partition {
    /// Returns how many records before an offset each segment has.
    pub(super) fn records_before(&self, offset: u64) -> Vec<(u64, u64)> {
        let nexts = self.segments.iter().skip(1).map(|(_, first)| *first);
        let ends = nexts.chain([self.bounds.high_watermark]);
        let count = |((segment, first), end): (&(u64, u64), u64)| {
            let first = (*first).max(self.bounds.log_start);
            (*segment, end.min(offset).saturating_sub(first))
        };
        self.segments.iter().zip(ends).map(count).collect()
    }
}

/// Frames of one segment that are to be read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Frames {
    /// The segment.
    pub(crate) segment: u64,
    /// In order.
    pub(crate) frames: Vec<FrameRef>,
}

fn frame_ref(frame: &Frame, position: u32) -> FrameRef {
    FrameRef {
        base_offset: frame.base_offset,
        offset_count: frame.record_count,
        position,
        // An entry is far below 4 GiB.
        bytes: u32::try_from(frame.batch.len()).unwrap_or(u32::MAX),
        is_counted: counts_towards_size(&frame.batch),
    }
}

impl StreamIndex {
    /// Returns the index of a log from which nothing is applied.
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path, log_id: u64) -> Self {
        Self {
            disk,
            dir: dir.to_path_buf(),
            log_id,
            partitions: BTreeMap::new(),
            current: 0,
            tracks: BTreeMap::new(),
            finished: BTreeMap::new(),
            waiting: VecDeque::new(),
            is_under_way: false,
            has_failed: false,
            damaged: Cell::new(None),
            usage: BTreeMap::new(),
            spared: BTreeMap::new(),
            visibility: Visibility::default(),
            append_times: AppendTimes::default(),
            passes: 0,
        }
    }

    /// Adds the frames of the applied entry at `place`.
    pub(crate) fn append(&mut self, entry: &Entry, place: LogPosition) {
        let Payload::Normal(write) = &entry.payload else { return };
        if entry.is_void {
            return;
        }
        let segment = u64::from(place.segment);
        if segment != self.current {
            self.finish_segment();
            self.current = segment;
        }
        Self::track(&mut self.tracks, entry, place);
        self.append_times.push(write, place);
        let usage = self.usage.entry(segment).or_default();
        usage.last_ms = usage.last_ms.max(write.append_time_ms);
        // The partition of the last note: its frames are copies, and may have fewer records than offsets.
        let mut copied = None;
        for frame in &write.frames {
            let partition = self.partitions.entry(frame.partition).or_default();
            if frame.is_note() {
                partition.take_note(frame);
                copied = Some(frame.partition);
                continue;
            }
            if copied == Some(frame.partition) {
                let header = frame.batch.header();
                usage.records += u64::from(header.record_count());
                partition.copied_end = frame.base_offset + u64::from(frame.record_count);
                if !header.is_dense() {
                    partition.cleaned_end = partition.copied_end;
                }
            } else {
                usage.records += u64::from(frame.record_count);
                partition.rate.count(write.append_time_ms, frame.record_count);
            }
            if partition.segments.last().is_none_or(|(last, _)| *last != segment) {
                partition.segments.push((segment, frame.base_offset));
            }
            partition.bounds.high_watermark = frame.base_offset + u64::from(frame.record_count);
            if let Some(marks) = &mut partition.marks {
                marks.push(write.append_time_ms, partition.bounds.high_watermark);
            }
            if let Some(bytes) = &mut partition.counted_at_most {
                *bytes += frame.batch.len() as u64;
            }
        }
    }

    /// Adds the frames of an entry to the tracks of its segment.
    pub(crate) fn track(tracks: &mut BTreeMap<u32, Track>, entry: &Entry, place: LogPosition) {
        let Payload::Normal(write) = &entry.payload else { return };
        if entry.is_void {
            return;
        }
        for (frame, position) in write.frames.iter().zip(batch_positions(write)) {
            if frame.is_note() {
                continue;
            }
            let found = frame_ref(frame, place.position + position);
            tracks.entry(frame.partition).or_default().push(&found, frame.batch.max_timestamp());
        }
    }

    /// Seals the tracks of the segment that apply has left.
    fn finish_segment(&mut self) {
        if self.tracks.is_empty() {
            return;
        }
        let tracks = SegmentTracks::Memory(std::mem::take(&mut self.tracks));
        self.finished.insert(self.current, Arc::new(tracks));
        self.waiting.push_back(self.current);
        self.has_failed = false;
    }

    /// Returns the readable offsets of a partition. One from which nothing was applied is empty.
    pub(crate) fn bounds(&self, partition: u32) -> Bounds {
        let all = self.all_bounds(partition);
        Bounds { high_watermark: self.visibility.stable_end(partition, all.high_watermark), ..all }
    }

    /// As [`StreamIndex::bounds`], with the records of open transactions.
    pub(crate) fn all_bounds(&self, partition: u32) -> Bounds {
        self.partitions.get(&partition).map_or_default(|partition| partition.bounds)
    }

    /// Returns the frames from the one with `offset` on, as many as have about `bytes_max` bytes, but at
    /// least one if there is one; all of one segment.
    pub(crate) fn frames_from(&self, partition: u32, offset: u64, bytes_max: usize) -> Frames {
        self.frames_in(partition, offset..u64::MAX, bytes_max)
    }

    /// As [`StreamIndex::frames_from`], but only the frames that begin before the end of `offsets`.
    pub(crate) fn frames_in(
        &self,
        partition: u32,
        offsets: Range<u64>,
        bytes_max: usize,
    ) -> Frames {
        let known = self.partitions.get(&partition).filter(|_| !offsets.is_empty());
        let Some(known) = known else { return Frames::default() };
        let Range { start: offset, end } = offsets;
        let mut at = known.segments.partition_point(|(_, first)| *first <= offset);
        at = at.saturating_sub(1);
        // Two at most: after a gap the offset may be in the next segment.
        for (segment, _) in known.segments.iter().skip(at).take_while(|(_, first)| *first < end) {
            let frames = self.view(*segment, partition, |view| {
                let mut bytes = 0;
                let fits = |frame: &FrameRef| {
                    let is_first = bytes == 0;
                    bytes += usize::try_from(frame.bytes).unwrap_or(usize::MAX);
                    frame.base_offset < end && (is_first || bytes <= bytes_max)
                };
                view.starting_at(offset).take_while(fits).collect::<Vec<_>>()
            });
            if let Some(frames) = frames.filter(|frames| !frames.is_empty()) {
                return Frames { segment: *segment, frames };
            }
        }
        Frames::default()
    }

    /// Returns frames that end after an offset, in order, starting no later than the first one with a record of this
    /// time or a later one. Returns none if no record is that late.
    pub(crate) fn frames_near(&self, partition: u32, time_ms: i64, from: u64) -> Frames {
        let segments = self.partitions.get(&partition).map(|known| known.segments.as_slice());
        for (segment, _) in segments.unwrap_or_default() {
            let frames = self.view(*segment, partition, |view| {
                let summary = view.summary;
                if summary.max_timestamp_ms < time_ms || summary.next_offset <= from {
                    return None;
                }
                let ends_after_start = |frame: &FrameRef| frame.next_offset() > from;
                let near: Vec<FrameRef> =
                    view.near_time(time_ms).filter(ends_after_start).collect();
                if !near.is_empty() {
                    return Some(near);
                }
                // The first frame that reaches the time is before the offset, so continue from the offset.
                Some(view.starting_at(from).take(RUN_FRAMES).collect())
            });
            if let Some(frames) = frames.flatten().filter(|frames| !frames.is_empty()) {
                return Frames { segment: *segment, frames };
            }
        }
        Frames::default()
    }

    /// Returns the partitions that have frames in a segment; `None` if its tracks are missing or damaged.
    pub(super) fn partitions_in(&self, segment: u64) -> Option<Vec<u32>> {
        if segment == self.current {
            return Some(self.tracks.keys().copied().collect());
        }
        let tracks = self.finished.get(&segment)?;
        // Reading the partitions is what finds the damage.
        let partitions = tracks.partitions();
        (!tracks.is_damaged()).then_some(partitions)
    }

    pub(super) fn view<T>(
        &self,
        segment: u64,
        partition: u32,
        visit: impl FnOnce(super::track::View<'_>) -> T,
    ) -> Option<T> {
        if segment == self.current {
            return self.tracks.get(&partition).map(|track| visit(track.view()));
        }
        let tracks = self.finished.get(&segment)?;
        let found = tracks.view(partition).map(visit);
        if tracks.is_damaged() {
            self.damaged.set(Some(segment));
        }
        found
    }

    /// Returns the segment and the path of a damaged sidecar that was read since the last call, and forgets the sizes
    /// that may have been measured with it.
    pub(crate) fn take_damaged_sidecar(&mut self) -> Option<(u64, PathBuf)> {
        let segment = self.damaged.take()?;
        for partition in self.partitions.values_mut() {
            (partition.sizes, partition.counted_at_most) = (BTreeMap::new(), None);
        }
        Some((segment, self.dir.join(sidecar::file_name(self.log_id, segment))))
    }

    pub(crate) fn has_damaged_sidecar(&self, segment: u64) -> bool {
        self.finished.get(&segment).is_some_and(|tracks| tracks.is_damaged())
    }

    /// Returns how many bytes of memory the frames take.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let current: usize = self.tracks.values().map(Track::bytes).sum();
        let waiting = self.waiting.iter().filter_map(|number| self.finished.get(number));
        let finished: u64 = waiting.map(|tracks| tracks.memory_bytes()).sum();
        current as u64 + finished
    }

    /// Returns work on a sidecar, if there is any and none is in progress.
    pub(crate) fn next_sidecar(&mut self) -> Option<SidecarJob> {
        if self.is_under_way || self.has_failed {
            return None;
        }
        let number = *self.waiting.front()?;
        self.is_under_way = true;
        Some(SidecarJob {
            disk: Arc::clone(&self.disk),
            dir: self.dir.clone(),
            log_id: self.log_id,
            number,
            tracks: Arc::clone(self.finished.get(&number)?),
        })
    }

    /// Schedules a failed sidecar for another attempt.
    pub(crate) fn retry_sidecars(&mut self) {
        self.has_failed = false;
    }

    /// Records how work on a sidecar ended. One that failed is tried again with the next one, or when that is
    /// asked for.
    pub(crate) fn sidecar_done(&mut self, job: &SidecarJob, result: std::io::Result<SidecarDone>) {
        self.is_under_way = false;
        let Ok(SidecarDone(file)) = result else {
            self.has_failed = true;
            return;
        };
        self.waiting.retain(|number| *number != job.number);
        self.finished.insert(job.number, Arc::new(SegmentTracks::Mapped(file)));
    }
}
