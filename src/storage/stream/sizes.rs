//! The bytes that a partition has in each segment, and where a retention by size cuts.
//!
//! Sizes are sums over the tracks, so they are exact after any trim, cleaning, move or restart.

use prkdb_types::{Batch, Compression, DecompressLimit, headers::Operation};

use super::{
    index::StreamIndex,
    track::{FrameRef, View},
};
use crate::{bug::bug, kv::state::DECOMPRESSED_BYTES_MAX};

/// The number of frames after which a call measures no further segment: apply waits meanwhile.
const FRAMES_AT_ONCE: usize = 200_000;

/// Returns whether a batch counts towards a retention by size. A batch that the node wrote by itself does not: it
/// would push out the records of users.
pub fn counts_towards_size(batch: &Batch) -> bool {
    let header = batch.header();
    if header.has_producer() || !matches!(header.compression(), Ok(Compression::None)) {
        return true;
    }
    let is_own = batch.records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX)).is_ok_and(|records| {
        records.iter().all(|record| record.is_ok_and(|record| Operation::of(&record).is_some()))
    });
    !is_own || bug!(OwnTombstonesCounted)
}

/// The sum of the frames of one track that end after `from`, up to `to`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Measured {
    from: u64,
    to: u64,
    // A segment has less than 4 GiB.
    bytes: u32,
    counted: u32,
}

impl Measured {
    /// Moves both ends: to an offset, and to the end of the track. Returns how many frames that has visited.
    fn update(&mut self, track: View<'_>, from: u64) -> usize {
        if !(self.from..self.to).contains(&from) {
            *self = Self { from, to: from, ..Self::default() };
        }
        let mut frames = 0;
        for frame in track.starting_at(self.from).take_while(|it| it.next_offset() <= from) {
            self.bytes = self.bytes.saturating_sub(frame.bytes);
            self.counted = self.counted.saturating_sub(frame.counted_bytes());
            frames += 1;
        }
        for frame in track.starting_at(self.to) {
            self.bytes = self.bytes.saturating_add(frame.bytes);
            self.counted = self.counted.saturating_add(frame.counted_bytes());
            frames += 1;
        }
        self.from = from;
        frames
    }
}

/// The part of a partition in one segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    segment: u64,
    pub(super) first: u64,
    /// The offset at which the next part begins.
    pub(super) end: u64,
    pub(super) bytes: u64,
    /// The bytes that count towards a retention.
    counted: u64,
}

impl StreamIndex {
    /// Returns the parts of a partition from an offset on, in order; `None` if a later call must measure the rest.
    fn sizes_from(&mut self, number: u32, start: u64) -> Option<Vec<Size>> {
        let mut measured = std::mem::take(&mut self.partitions.get_mut(&number)?.sizes);
        let partition = self.partitions.get(&number)?;
        let nexts = partition.segments.iter().skip(1).map(|(_, first)| *first);
        let parts = partition.segments.iter().zip(nexts.chain([partition.bounds.high_watermark]));
        let mut frames = 0;
        let measure = |(&(segment, first), end): (&(u64, u64), u64)| {
            let (known, from) = (measured.entry(segment).or_default(), first.max(start));
            if (known.from, known.to) != (from, end) {
                if frames >= FRAMES_AT_ONCE {
                    return None;
                }
                frames += self.view(segment, number, |it| known.update(it, from)).unwrap_or(0);
                known.to = end;
            }
            let (bytes, counted) = (known.bytes.into(), known.counted.into());
            Some(Size { segment, first, end, bytes, counted })
        };
        let sizes = parts.filter(|(_, end)| start < *end).map(measure).collect();
        self.partitions.get_mut(&number)?.sizes = measured;
        sizes
    }

    /// Returns the parts of a partition in finished segments; `None` if a later call must measure the rest.
    pub(super) fn sizes(&mut self, number: u32) -> Option<Vec<Size>> {
        let mut sizes = self.sizes_from(number, self.all_bounds(number).log_start)?;
        sizes.retain(|size| size.segment != self.current);
        Some(sizes)
    }

    /// Returns the bytes of a partition from an offset on; `None` if a later call must measure the rest.
    pub(crate) fn bytes_from(&mut self, number: u32, start: u64) -> Option<u64> {
        let bytes: u64 = self.sizes_from(number, start)?.iter().map(|size| size.bytes).sum();
        Some(bytes.saturating_sub(self.bytes_before(number, start, |frame| frame.bytes)))
    }

    /// As [`StreamIndex::bytes_from`], without the batches that the node has written by itself.
    pub(crate) fn counted_bytes_from(&mut self, number: u32, start: u64) -> Option<u64> {
        let bytes = counted(&self.sizes_from(number, start)?);
        Some(bytes.saturating_sub(self.bytes_before(number, start, FrameRef::counted_bytes)))
    }

    /// Estimates the part before `start` of the batch that contains `start`.
    fn bytes_before(&mut self, number: u32, start: u64, bytes_of: fn(&FrameRef) -> u32) -> u64 {
        self.frames_from(number, start, 1).frames.first().map_or(0, |cut| {
            let records = start.saturating_sub(cut.base_offset);
            u64::from(bytes_of(cut)) * records / u64::from(cut.offset_count.max(1))
        })
    }

    /// Returns the offset from which a compacted partition still has `bytes_max` bytes, if whole segments are before it.
    pub(crate) fn segments_beyond(&mut self, partition: u32, bytes_max: u64) -> Option<u64> {
        let sizes = self.sizes(partition)?;
        let mut excess = counted(&sizes).checked_sub(bytes_max)?;
        sizes.iter().take_while(|size| take(&mut excess, size.counted)).last().map(|size| size.end)
    }

    /// Returns the offset from which a partition still has `bytes_max` bytes, if whole batches are before it.
    pub(crate) fn batches_beyond(&mut self, number: u32, bytes_max: u64) -> Option<u64> {
        let partition = self.partitions.get(&number)?;
        if partition.counted_at_most.is_some_and(|bytes| bytes < bytes_max) {
            return None;
        }
        let log_start = partition.bounds.log_start;
        let sizes = self.sizes_from(number, log_start)?;
        self.partitions.get_mut(&number)?.counted_at_most = Some(counted(&sizes));
        let mut excess = counted(&sizes).checked_sub(bytes_max)?;
        let stays = sizes.iter().find(|size| !take(&mut excess, size.counted))?;
        let is_needed = |frame: &FrameRef| !take(&mut excess, frame.counted_bytes().into());
        let first =
            self.view(stays.segment, number, |it| it.starting_at(log_start).find(is_needed))??;
        Some(first.base_offset)
    }

    /// Returns the offset of a partition's first batch that a user has written.
    pub(crate) fn first_counted(&mut self, number: u32) -> Option<u64> {
        let log_start = self.partitions.get(&number)?.bounds.log_start;
        let sizes = self.sizes_from(number, log_start)?;
        let segment = sizes.iter().find(|size| size.counted > 0)?.segment;
        let is_counted = |frame: &FrameRef| frame.is_counted;
        let first =
            self.view(segment, number, |it| it.starting_at(log_start).find(is_counted))??;
        Some(first.base_offset)
    }
}

fn counted(sizes: &[Size]) -> u64 {
    sizes.iter().map(|size| size.counted).sum()
}

/// Subtracts bytes from an excess, if it has as many.
fn take(excess: &mut u64, bytes: u64) -> bool {
    excess.checked_sub(bytes).map(|rest| *excess = rest).is_some()
}
