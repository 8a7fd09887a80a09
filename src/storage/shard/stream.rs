//! The stream view of a shard: the batches of a partition from an offset on.
//!
//! The newest batches are returned as slices of the tail cache, and the others as slices of their segment's
//! map. Each batch from a file is compared with its frame and its checksum, and is not decoded.

mod plan;

use std::{
    io,
    ops::Range,
    sync::{Arc, MutexGuard, PoisonError, atomic::Ordering},
};

use bytes::{BufMut as _, Bytes, BytesMut};
use prkdb_types::{
    DecompressLimit,
    batch::{Batch, HEADER_LEN},
};

pub(super) use self::plan::{Plan, Planned};
use super::{Fetch, Shard};
use crate::{
    StorageError,
    kv::state::DECOMPRESSED_BYTES_MAX,
    log::{Segment, header::array_at},
    read_ahead::Chunk,
    stream::{Bounds, FrameRef, Frames, SidecarDone, SidecarJob, StreamIndex},
};

/// A piece smaller than this is copied beside its neighbours: one slice costs more than the copy.
const COPY_BELOW: usize = 4096;

/// Batches of a partition.
#[derive(Clone, Debug, Default)]
pub struct Fetched {
    /// Whole batches end to end; a part may end inside of one.
    pub parts: Vec<Bytes>,
    /// How many bytes they have.
    pub bytes: usize,
    /// The offset to continue from.
    pub next_offset: u64,
    /// The readable offsets at the time of the fetch.
    pub bounds: Bounds,
    /// How many aborted offsets were skipped before the batches.
    pub aborted: u64,
}

impl Shard {
    pub(super) fn stream(&self) -> MutexGuard<'_, StreamIndex> {
        // A panic ends the process, and the guarded data stays consistent until then.
        self.stream.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the shard serves a partition: it has it, and is not receiving it or handing it over.
    pub fn hosts(&self, partition: u32) -> bool {
        self.catalog.load().serves(partition)
    }

    /// Returns how many records a partition gets in a second, at a time of the log.
    pub fn write_rate(&self, partition: u32, now_ms: i64) -> u64 {
        self.stream().write_rate(partition, now_ms)
    }

    /// Returns which offsets of a partition can be read.
    pub fn stream_bounds(&self, partition: u32) -> Bounds {
        self.stream().bounds(partition)
    }

    /// Returns how many bytes of memory the index of frames takes.
    pub fn stream_index_bytes(&self) -> u64 {
        self.stream().memory_bytes()
    }

    /// Reads batches of a partition from the one with offset `from` on, about `bytes_max` bytes but
    /// at least one batch if there is one. The first batch may begin before `from`. Outside the
    /// bounds the result is empty. It has only committed batches, and ends before the next aborted one.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn fetch(
        &self,
        partition: u32,
        from: u64,
        bytes_max: usize,
    ) -> Result<Fetched, StorageError> {
        self.fetch_view(Fetch::new(partition, from, bytes_max))
    }

    /// As [`Shard::fetch`], with the batches of open and aborted transactions.
    ///
    /// # Errors
    /// The same errors.
    pub fn fetch_uncommitted(
        &self,
        partition: u32,
        from: u64,
        bytes_max: usize,
    ) -> Result<Fetched, StorageError> {
        self.fetch_view(Fetch { is_committed: false, ..Fetch::new(partition, from, bytes_max) })
    }

    fn fetch_view(&self, fetch: Fetch) -> Result<Fetched, StorageError> {
        match self.plan_fetch(fetch)? {
            Planned::Nothing(fetched) => Ok(fetched),
            Planned::Frames(plan) => {
                plan.announce();
                self.run_fetch(plan, None)
            }
        }
    }

    /// Finds the frames of a fetch, and reads no segment.
    pub(super) fn plan_fetch(&self, fetch: Fetch) -> Result<Planned, StorageError> {
        let Fetch { partition, from: asked, bytes_max, is_committed, must_fit } = fetch;
        let nothing = |next_offset, bounds, aborted| {
            Ok(Planned::Nothing(Fetched { next_offset, bounds, aborted, ..Fetched::default() }))
        };
        let (bounds, found) = self.look_up(|stream| {
            let bounds =
                if is_committed { stream.bounds(partition) } else { stream.all_bounds(partition) };
            if asked < bounds.log_start || asked >= bounds.high_watermark {
                return (bounds, None);
            }
            let (from, to) = if is_committed {
                stream.visibility.next_run(partition, asked, bounds.high_watermark)
            } else {
                (asked, bounds.high_watermark)
            };
            let frames = stream.frames_in(partition, from..to, bytes_max);
            let ahead = match frames.frames.last() {
                Some(last) if frames.is_sparse() => {
                    stream.frames_in(partition, last.next_offset()..to, bytes_max)
                }
                _ => Frames::default(),
            };
            (bounds, Some((from, to, stream.cleaned_end(partition), frames, ahead)))
        })?;
        let Some((from, to, cleaned_end, frames, ahead)) = found else {
            return nothing(asked, bounds, 0);
        };
        let aborted = from - asked;
        let first = frames.frames.first().map(|frame| frame.base_offset);
        if first.is_none() && (from == to || cleaned_end >= to) {
            // The remaining records of the run are aborted, or cleaning has removed them.
            return nothing(to, bounds, aborted);
        }
        let is_next = first <= Some(from) || from < cleaned_end;
        if first.is_none() || !is_next {
            // Only cleaning removes records, so any other gap means that the index has lost frames.
            let reason = format!("the index of partition {partition} has lost offset {from}");
            return Err(StorageError::Discontinuous { index: from, reason });
        }
        if must_fit && frames.frames.iter().any(|it| u64::from(it.bytes) > bytes_max as u64) {
            return nothing(asked, bounds, 0);
        }
        let segment = self.segment(&frames)?;
        let cached = self.cached(&segment, &frames.frames);
        // A page fault reads as much as the device's read-ahead, most of which belongs to other partitions.
        let is_scattered =
            segment.is_sealed() && (frames.is_sparse() || frames.is_alone(bytes_max));
        let ahead =
            if is_scattered && ahead.segment == frames.segment { ahead.frames } else { Vec::new() };
        let frames = frames.frames;
        let plan =
            Plan { partition, from, bounds, aborted, segment, frames, cached, is_scattered, ahead };
        Ok(Planned::Frames(plan))
    }

    /// Returns the batches of the last frames, as far as the tail cache has them.
    fn cached(&self, segment: &Segment, frames: &[FrameRef]) -> Vec<Batch> {
        if segment.is_sealed() && !segment.is_written_directly.load(Ordering::Relaxed) {
            // The page cache has its newest part, and needs no lock.
            return Vec::new();
        }
        // Numbers of segments have 32 bits in places.
        let number = u32::try_from(segment.number).unwrap_or(u32::MAX);
        let cached = self.log().cached_batches(number, frames.iter().map(|frame| frame.position));
        let lacking = cached.iter().rposition(Option::is_none).map_or(0, |last| last + 1);
        cached.into_iter().skip(lacking).flatten().collect()
    }

    /// Reads the frames of a plan; with a chunk, only those that are in it.
    pub(super) fn run_fetch(
        &self,
        mut plan: Plan,
        chunk: Option<&Chunk>,
    ) -> Result<Fetched, StorageError> {
        if let Some(chunk) = chunk {
            plan.frames.retain(|frame| frame.base_offset < chunk.next_offset());
            plan.cached.clear();
        }
        let Plan { partition, from, bounds, aborted, .. } = plan;
        let mut sound = Parts::default();
        let read = plan.read(chunk, &mut sound);
        // Return the batches before a damaged one; the next fetch reports the damage.
        let next_offset = sound.next_offset.map_or_else(|| read.map(|()| from), Ok)?;
        let parts = self.without_withdrawn(partition, from, sound.finish())?;
        let bytes = parts.iter().map(Bytes::len).sum();
        Ok(Fetched { parts, bytes, next_offset, bounds, aborted })
    }

    /// Returns when the first committed batch at or after an offset was appended, if this replica knows that.
    pub fn appended_ms(&self, partition: u32, offset: u64) -> Option<i64> {
        let (from, _) = self.stream().visibility.next_run(partition, offset, u64::MAX);
        let in_memory = self.look_up(|stream| stream.appended_ms(partition, from)).ok()?;
        in_memory.or_else(|| {
            let frames = self.look_up(|stream| stream.frames_from(partition, from, 1)).ok()?;
            // The entry of a copy has the time of the copy.
            (!self.catalog().has_copies(partition)).then(|| self.entry_ms(&frames).ok())??
        })
    }

    /// Reads the append time of the first of some frames from its entry.
    pub(super) fn entry_ms(&self, frames: &Frames) -> Result<Option<i64>, StorageError> {
        let read = |frame: &FrameRef| self.segment(frames)?.append_ms_at(frame.position.into());
        frames.frames.first().map(read).transpose()
    }

    /// Returns the offsets of the first batch that a fetch from `from` reads, without those below `from`. The range is empty
    /// if there is no such batch.
    pub fn first_batch(&self, partition: u32, from: u64, is_committed: bool) -> Range<u64> {
        let frames = self.look_up(|stream| {
            let (committed, _) = stream.visibility.next_run(partition, from, u64::MAX);
            stream.frames_from(partition, if is_committed { committed } else { from }, 1)
        });
        let frames = frames.unwrap_or_default().frames;
        frames.first().map_or(from..from, |it| it.base_offset.max(from)..it.next_offset())
    }

    /// Returns the offset after the last batch of a partition that begins before `end`, but at most `end`.
    ///
    /// # Errors
    /// A segment is damaged.
    pub fn end_of_batches_before(&self, partition: u32, end: u64) -> Result<u64, StorageError> {
        // The index can only be searched forwards, so bisect the offsets.
        let (mut low, mut high) = (0, end);
        while low < high {
            let middle = low + (high - low) / 2;
            let frames = self.look_up(|stream| stream.frames_from(partition, middle, 1))?;
            match frames.frames.first().filter(|frame| frame.base_offset < end) {
                Some(frame) => low = frame.next_offset().max(middle + 1),
                None => high = middle,
            }
        }
        Ok(low.min(end))
    }

    /// Returns the first offset whose record has a timestamp of `time_ms` or later, and that timestamp;
    /// `None` if no record is so late.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn offset_at_time(
        &self,
        partition: u32,
        time_ms: i64,
    ) -> Result<Option<(u64, i64)>, StorageError> {
        let mut from = self.stream().bounds(partition).log_start;
        loop {
            let frames = self.look_up(|stream| stream.frames_near(partition, time_ms, from))?;
            let Some(last) = frames.frames.last() else { return Ok(None) };
            if let Some(found) = self.first_near(&frames, time_ms, from)? {
                return Ok(Some(found));
            }
            from = last.next_offset();
        }
    }

    /// Returns the first record of some frames whose timestamp and offset are at least the given ones.
    fn first_near(
        &self,
        frames: &Frames,
        time_ms: i64,
        from: u64,
    ) -> Result<Option<(u64, i64)>, StorageError> {
        let segment = self.segment(frames)?;
        for frame in &frames.frames {
            let batch = read_frame(&segment, frame)?;
            let header = batch.header();
            // The records decide if the largest timestamp is not filled in.
            if (header.max_timestamp >= time_ms || header.max_timestamp < header.base_timestamp)
                && let Some(found) = first_at_time(&batch, time_ms, from)
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// As [`StreamIndex::next_sidecar`].
    pub fn next_sidecar(&self) -> Option<SidecarJob> {
        self.stream().next_sidecar()
    }

    /// As [`StreamIndex::retry_sidecars`].
    pub fn retry_sidecars(&self) {
        self.stream().retry_sidecars();
    }

    /// As [`StreamIndex::sidecar_done`].
    pub fn sidecar_done(&self, job: &SidecarJob, result: io::Result<SidecarDone>) {
        self.stream().sidecar_done(job, result);
    }

    fn segment(&self, frames: &Frames) -> Result<Arc<Segment>, StorageError> {
        self.segments.get(frames.segment).ok_or_else(|| StorageError::Discontinuous {
            index: frames.frames.first().map_or(0, |frame| frame.base_offset),
            reason: format!("segment {} is not part of the log", frames.segment),
        })
    }
}

/// Reads and verifies the batch of a frame.
pub(super) fn read_frame(segment: &Segment, frame: &FrameRef) -> Result<Batch, StorageError> {
    check_head(segment, frame, &segment.read(frame.position.into(), HEADER_LEN)?)?;
    segment.read_batch(frame.position.into())
}

/// Reads adjacent frames, up to the first damaged one.
fn read_run(
    (segment, chunk): (&Segment, Option<&Chunk>),
    run: &[FrameRef],
    parts: &mut Parts,
) -> Result<(), StorageError> {
    let Some(first) = run.first() else { return Ok(()) };
    let len: u64 = run.iter().map(|frame| u64::from(frame.bytes)).sum();
    let (position, len) = (first.position.into(), usize::try_from(len).unwrap_or(usize::MAX));
    let in_chunk = chunk.and_then(|chunk| chunk.slice(position, len));
    let mut bytes = in_chunk.map_or_else(|| segment.read(position, len), Ok)?;
    let mut sound = 0;
    let checked = run.iter().try_for_each(|frame| {
        let end = usize::try_from(frame.bytes).unwrap_or(usize::MAX).saturating_add(sound);
        let batch = bytes.get(sound..end).unwrap_or_default();
        check_head(segment, frame, batch)?;
        segment.verify_batch(frame.position.into(), batch)?;
        (sound, parts.next_offset) = (end, Some(frame.next_offset()));
        Ok(())
    });
    bytes.truncate(sound);
    parts.push(bytes);
    checked
}

/// Refuses bytes that do not begin like the batch of a frame: offset, length and how many offsets it
/// takes up.
fn check_head(segment: &Segment, frame: &FrameRef, bytes: &[u8]) -> Result<(), StorageError> {
    let wrong = |found: &str| {
        let expected = format!("the batch of offset {}", frame.base_offset);
        Err(segment.corrupt(frame.position.into(), &expected, found))
    };
    if bytes.len() < HEADER_LEN {
        return wrong("the end of the file");
    }
    let offset = u64::from_be_bytes(array_at(bytes, 0));
    let len = u32::from_be_bytes(array_at(bytes, 8)).checked_add(12);
    // Field "last offset delta".
    let count = u32::from_be_bytes(array_at(bytes, 23)).checked_add(1);
    let expected = (frame.base_offset, Some(frame.bytes), Some(frame.offset_count));
    if (offset, len, count) == expected { Ok(()) } else { wrong("another") }
}

/// Returns the first record that reaches a time. For a batch that cannot be decoded, returns its
/// start: the consumer then gets the error.
fn first_at_time(batch: &Batch, time_ms: i64, from: u64) -> Option<(u64, i64)> {
    let header = batch.header();
    let whole =
        Some((batch.base_offset().max(from), header.max_timestamp.max(header.base_timestamp)));
    let limit = DecompressLimit::new(DECOMPRESSED_BYTES_MAX);
    let Ok(records) = batch.records(limit) else { return whole };
    for record in &records {
        let Ok(record) = record else { return whole };
        if record.timestamp_ms >= time_ms && record.offset >= from {
            return Some((record.offset, record.timestamp_ms));
        }
    }
    None
}

/// Collects the slices of a result.
#[derive(Default)]
struct Parts {
    parts: Vec<Bytes>,
    small: BytesMut,
    /// The offset after the last batch.
    next_offset: Option<u64>,
}

impl Parts {
    fn push(&mut self, bytes: Bytes) {
        if bytes.len() < COPY_BELOW {
            self.small.put_slice(&bytes);
            return;
        }
        self.flush();
        self.parts.push(bytes);
    }

    fn push_batch(&mut self, batch: &Batch) {
        self.small.put_slice(batch.head());
        if batch.tail().len() < COPY_BELOW {
            self.small.put_slice(batch.tail());
            return;
        }
        self.flush();
        // The clone counts a reference.
        self.parts.push(batch.tail().clone());
    }

    fn flush(&mut self) {
        if !self.small.is_empty() {
            self.parts.push(self.small.split().freeze());
        }
    }

    fn finish(mut self) -> Vec<Bytes> {
        self.flush();
        self.parts
    }
}
