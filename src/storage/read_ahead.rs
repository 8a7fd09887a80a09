//! The buffers of a node for consumers whose batches are only on the disk.
//!
//! A *chunk* is the next few MiB of one partition in a sealed segment. It is read past the page cache, whose fresh pages
//! and page faults cost more than the disk. A chunk has only bytes of the file, which never change: each fetch still asks
//! the index what it may return, and verifies it.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak},
    time::Duration,
};

use bytes::Bytes;
use memmap2::MmapMut;

use crate::{
    log::{BLOCK_BYTES, Segment, aligned_buffer},
    stream::FrameRef,
};

/// The size of one buffer, and of the largest chunk.
pub(crate) const CHUNK_BYTES: usize = 4 << 20;
/// Frames within this distance share a read.
const GAP_BYTES_MAX: u64 = 16 << 10;
/// The least average size of a chunk's reads, which run one after the other. The page cache runs smaller ones at once.
const READ_BYTES_MIN: u64 = 64 << 10;
/// A chunk that no fetch has used for this long gives its buffer back when another chunk is read.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(10);
/// How many chunks are remembered without their buffer. A second consumer reads those through the page cache, so that
/// any number of consumers reads the disk twice.
const PAST_CHUNKS_MAX: usize = 1024;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The chunks that were read ahead for the consumers of all shards.
#[derive(Debug)]
pub struct ReadAhead {
    chunks: Mutex<Chunks>,
    pool: Arc<Mutex<Pool>>,
}

#[derive(Debug, Default)]
struct Chunks {
    /// Each with the time of its last use, and whether a fetch has reached it.
    present: Vec<(Arc<Chunk>, Duration, bool)>,
    past: VecDeque<Span>,
}

#[derive(Debug)]
struct Pool {
    free: Vec<MmapMut>,
    made: usize,
    made_max: usize,
}

/// A buffer, which returns to its pool when the last answer with a slice of it is sent.
struct Buffer(Option<MmapMut>, Arc<Mutex<Pool>>);

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        lock(&self.1).free.extend(self.0.take());
    }
}

/// Consecutive frames of a partition.
#[derive(Clone, Debug)]
struct Span {
    /// Keeps the address unique, and lets the file close.
    segment: Weak<Segment>,
    partition: u32,
    offsets: Range<u64>,
}

impl Span {
    fn has(&self, segment: &Segment, partition: u32, frame: &FrameRef) -> bool {
        std::ptr::eq(self.segment.as_ptr(), segment)
            && self.partition == partition
            && self.offsets.contains(&frame.base_offset)
    }
}

/// Frames of a partition that are in a buffer, or are being read into one.
#[derive(Debug)]
pub(crate) struct Chunk {
    span: Span,
    /// The offset that was asked for. Compaction may have left a gap between it and the first frame.
    from: u64,
    /// Whole blocks of the file, which are end to end in the buffer.
    reads: Vec<Range<u64>>,
    /// `None` if a read has failed.
    bytes: OnceLock<Option<Bytes>>,
}

impl Chunk {
    /// Returns the offset after its last frame.
    pub(crate) fn next_offset(&self) -> u64 {
        self.span.offsets.end
    }

    /// Returns whether [`Chunk::slice`] has its bytes without waiting.
    pub(crate) fn is_read(&self) -> bool {
        matches!(self.bytes.get(), Some(Some(_)))
    }

    /// Waits until the chunk is read, and returns the bytes at a position of the file if it has them.
    pub(crate) fn slice(&self, position: u64, len: usize) -> Option<Bytes> {
        let (bytes, mut before) = (self.bytes.wait().as_ref()?, 0);
        for read in &self.reads {
            if read.start <= position && position + len as u64 <= read.end {
                let start = usize::try_from(before + position - read.start).ok()?;
                return Some(bytes.slice(start..start + len));
            }
            before += read.end - read.start;
        }
        None
    }
}

/// Returns the reads for as many frames as fit into a buffer, and the offset after those. `None`: the reads would be
/// small, or a quarter of their bytes would belong to other partitions, whose consumers would read them again.
fn plan_reads(frames: &[FrameRef]) -> Option<(Vec<Range<u64>>, u64)> {
    let mut reads: Vec<Range<u64>> = Vec::new();
    let (mut read_bytes, mut wanted_bytes, mut next_offset) = (0, 0, None);
    for frame in frames {
        let position = u64::from(frame.position);
        let start = position - position % BLOCK_BYTES;
        let end = (position + u64::from(frame.bytes)).next_multiple_of(BLOCK_BYTES);
        let near = reads.last_mut().filter(|last| start <= last.end + GAP_BYTES_MAX);
        let more = end.checked_sub(near.as_ref().map_or(start, |last| last.end))?;
        if read_bytes + more > CHUNK_BYTES as u64 {
            break;
        }
        match near {
            Some(last) => last.end = end,
            None => reads.push(start..end),
        }
        read_bytes += more;
        wanted_bytes += u64::from(frame.bytes);
        next_offset = Some(frame.next_offset());
    }
    let is_dense =
        wanted_bytes >= READ_BYTES_MIN * reads.len() as u64 && wanted_bytes * 4 >= read_bytes * 3;
    Some((reads, next_offset.filter(|_| is_dense)?))
}

/// Returns whether frames lie close enough together for a chunk.
pub(crate) fn is_dense(frames: &[FrameRef]) -> bool {
    plan_reads(frames).is_some()
}

impl Chunks {
    fn retire(&mut self, is_over: impl Fn(&Chunk, Duration) -> bool) {
        let over = self.present.extract_if(.., |(chunk, used, _)| is_over(chunk, *used));
        self.past.extend(over.map(|(chunk, ..)| chunk.span.clone()));
        self.past.drain(..self.past.len().saturating_sub(PAST_CHUNKS_MAX));
    }
}

impl ReadAhead {
    /// Returns buffers of at most `bytes_max` bytes in all. Each is allocated at its first use, and kept.
    pub fn new(bytes_max: u64) -> Self {
        let made_max = usize::try_from(bytes_max).unwrap_or(usize::MAX) / CHUNK_BYTES;
        let pool = Arc::new(Mutex::new(Pool { free: Vec::new(), made: 0, made_max }));
        Self { chunks: Mutex::default(), pool }
    }

    /// Returns the bytes of the allocated buffers, and their limit.
    pub fn bytes(&self) -> (u64, u64) {
        let pool = lock(&self.pool);
        ((pool.made * CHUNK_BYTES) as u64, (pool.made_max * CHUNK_BYTES) as u64)
    }

    /// Returns the chunk that has a frame.
    pub(crate) fn find(
        &self,
        segment: &Segment,
        partition: u32,
        frame: &FrameRef,
    ) -> Option<Arc<Chunk>> {
        let chunks = lock(&self.chunks);
        let found = chunks.present.iter().find(|it| it.0.span.has(segment, partition, frame));
        found.map(|(chunk, ..)| Arc::clone(chunk))
    }

    /// Notes that a fetch uses a chunk. Returns whether it is the first: the next chunk is then due.
    pub(crate) fn enter(&self, chunk: &Arc<Chunk>, now: Duration) -> bool {
        let mut chunks = lock(&self.chunks);
        let own = chunks.present.iter_mut().find(|it| Arc::ptr_eq(&it.0, chunk));
        let Some((_, used, is_reached)) = own else { return false };
        *used = now;
        if std::mem::replace(is_reached, true) {
            return false;
        }
        // The consumer may have skipped the last frames of the chunk before, as aborted.
        chunks.retire(|before, _| {
            before.span.partition == chunk.span.partition && before.next_offset() == chunk.from
        });
        true
    }

    /// Gives up a chunk whose last frame was fetched. The next frames may be in the page cache, and have no chunk.
    pub(crate) fn leave(&self, chunk: &Chunk) {
        lock(&self.chunks).retire(|other, _| std::ptr::eq(other, chunk));
    }

    /// Reads the frames of a partition from the offset `from` on as a chunk, and waits for the disk. Does nothing if
    /// they are scattered, if they were read before, or if no buffer is free.
    pub(crate) fn read(
        &self,
        segment: &Arc<Segment>,
        (partition, from): (u32, u64),
        frames: &[FrameRef],
        now: Duration,
    ) {
        let (Some(first), Some((reads, next_offset))) = (frames.first(), plan_reads(frames)) else {
            return;
        };
        let offsets = first.base_offset..next_offset;
        let span = Span { segment: Arc::downgrade(segment), partition, offsets };
        let chunk = Arc::new(Chunk { span, from, reads, bytes: OnceLock::new() });
        let mut chunks = lock(&self.chunks);
        chunks.retire(|_, used| now.saturating_sub(used) >= UNUSED_TIME_MAX);
        let mut known = chunks.present.iter().map(|it| &it.0.span).chain(&chunks.past);
        if known.any(|span| span.has(segment, partition, first)) {
            return;
        }
        let Some(mut memory) = self.take_memory() else { return };
        chunks.present.push((Arc::clone(&chunk), now, false));
        drop(chunks);
        // The buffer still has the bytes of its last chunk, so a short read must not count.
        let needed = frames.iter().take_while(|frame| frame.base_offset < next_offset).last();
        let needed = needed.map_or(0, |last| u64::from(last.position) + u64::from(last.bytes));
        let reached = segment.read_directly(&chunk.reads, &mut memory);
        let bytes = Bytes::from_owner(Buffer(Some(memory), Arc::clone(&self.pool)));
        let bytes = reached.is_ok_and(|reached| reached >= needed).then_some(bytes);
        if bytes.is_none() {
            // The fetch reads the file itself, and reports what it finds.
            self.leave(&chunk);
        }
        chunk.bytes.get_or_init(|| bytes);
    }

    fn take_memory(&self) -> Option<MmapMut> {
        let mut pool = lock(&self.pool);
        if pool.free.is_empty() && pool.made < pool.made_max {
            pool.free.push(aligned_buffer(CHUNK_BYTES).ok()?);
            pool.made += 1;
        }
        pool.free.pop()
    }
}
