//! The frames that a fetch will read, and where their bytes are.

use std::{ops::Range, sync::Arc};

use prkdb_types::batch::Batch;

use super::{Fetched, Parts, read_run};
use crate::{
    StorageError,
    log::Segment,
    read_ahead::{Chunk, ReadAhead},
    stream::{Bounds, FrameRef, Frames},
};

/// Frames within this distance are fetched from the disk together.
const FETCH_GAP: u32 = 128 << 10;

/// What the index says about a fetch.
pub(crate) enum Planned {
    /// The result, which has no batches.
    Nothing(Fetched),
    Frames(Plan),
}

/// The frames of a fetch, all of one segment.
pub(crate) struct Plan {
    pub(super) partition: u32,
    /// The first offset that is not aborted.
    pub(crate) from: u64,
    pub(super) bounds: Bounds,
    pub(super) aborted: u64,
    pub(crate) segment: Arc<Segment>,
    pub(super) frames: Vec<FrameRef>,
    /// The batches of the last frames, from the tail cache.
    pub(super) cached: Vec<Batch>,
    /// Whether the frames are too far apart for the kernel's read-ahead.
    pub(super) is_scattered: bool,
    /// The frames of the next fetch, if these are scattered.
    pub(super) ahead: Vec<FrameRef>,
}

impl Plan {
    /// Returns the frames that the tail cache lacks.
    pub(crate) fn in_file(&self) -> &[FrameRef] {
        self.frames.split_at(self.frames.len() - self.cached.len()).0
    }

    /// Returns the chunk that has the first of those.
    pub(crate) fn chunk_in(&self, buffers: &ReadAhead) -> Option<Arc<Chunk>> {
        buffers.find(&self.segment, self.partition, self.in_file().first()?)
    }

    /// Returns the parts of the file that this fetch reads, and those that it prefetches.
    fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        let end = |frame: &FrameRef| u64::from(frame.position) + u64::from(frame.bytes);
        let is_near = move |one: &FrameRef, next: &FrameRef| {
            u64::from(next.position).saturating_sub(end(one)) < FETCH_GAP.into()
        };
        let ahead = if self.cached.is_empty() { self.ahead.as_slice() } else { &[] };
        let runs = self.in_file().chunk_by(is_near).chain(ahead.chunk_by(is_near));
        runs.filter_map(move |run| Some(run.first()?.position.into()..end(run.last()?)))
    }

    /// Returns whether nothing needs to be read or prefetched from the disk.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.ranges().all(|range| self.segment.is_in_memory(range))
    }

    /// Prefetches scattered frames by their length.
    pub(crate) fn announce(&self) {
        if self.is_scattered {
            self.ranges().for_each(|it| self.segment.file.will_need(it.start, it.end - it.start));
        }
    }

    /// Reads the frames, up to the first damaged one.
    pub(super) fn read(
        &self,
        chunk: Option<&Chunk>,
        parts: &mut Parts,
    ) -> Result<(), StorageError> {
        let in_file = self.in_file();
        for run in in_file.chunk_by(|one, next| one.position + one.bytes == next.position) {
            read_run((&self.segment, chunk), run, parts)?;
        }
        for (frame, batch) in self.frames.iter().skip(in_file.len()).zip(&self.cached) {
            parts.push_batch(batch);
            parts.next_offset = Some(frame.next_offset());
        }
        Ok(())
    }
}

impl Frames {
    /// Returns whether the frames are a small part of the bytes between the first and the last.
    pub(super) fn is_sparse(&self) -> bool {
        let (Some(first), Some(last)) = (self.frames.first(), self.frames.last()) else {
            return false;
        };
        let span = u64::from(last.position) + u64::from(last.bytes) - u64::from(first.position);
        let bytes: u64 = self.frames.iter().map(|frame| u64::from(frame.bytes)).sum();
        span > 4 * bytes
    }

    /// Returns whether there is one small frame, although a fetch had room for more.
    pub(super) fn is_alone(&self, bytes_max: usize) -> bool {
        let limit = FETCH_GAP.min(u32::try_from(bytes_max / 2).unwrap_or(u32::MAX));
        matches!(self.frames.as_slice(), [only] if only.bytes < limit)
    }
}
