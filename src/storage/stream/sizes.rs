//! The bytes that a partition has in each segment, after compaction.

use super::index::StreamIndex;

/// The number of frames after which a call measures no further segment: apply waits meanwhile.
const FRAMES_AT_ONCE: usize = 200_000;

/// The part of a partition in one finished segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pub(super) first: u64,
    /// The offset at which the next part begins.
    pub(super) end: u64,
    pub(super) bytes: u64,
}

impl StreamIndex {
    /// Returns the parts of a partition, in order; `None` if a later call must measure the rest.
    pub(super) fn sizes(&mut self, number: u32) -> Option<Vec<Size>> {
        let mut measured = std::mem::take(&mut self.partitions.get_mut(&number)?.sizes);
        let partition = self.partitions.get(&number)?;
        let nexts = partition.segments.iter().skip(1).map(|(_, first)| *first);
        let parts = partition.segments.iter().zip(nexts.chain([partition.bounds.high_watermark]));
        let (mut sizes, mut frames, mut is_whole) = (Vec::new(), 0, true);
        for (&(segment, first), end) in parts.filter(|((segment, _), _)| *segment != self.current) {
            if frames >= FRAMES_AT_ONCE && !measured.contains_key(&segment) {
                is_whole = false;
                break;
            }
            let bytes = *measured.entry(segment).or_insert_with(|| {
                let sum = self.view(segment, number, |view| {
                    view.starting_at(0)
                        .inspect(|_| frames += 1)
                        .map(|frame| u64::from(frame.bytes))
                        .sum()
                });
                sum.unwrap_or(0)
            });
            sizes.push(Size { first, end, bytes });
        }
        self.partitions.get_mut(&number)?.sizes = measured;
        is_whole.then_some(sizes)
    }

    /// Returns the offset from which a compacted partition still has `bytes_max` bytes, if whole segments are before it.
    pub(crate) fn start_within(&mut self, partition: u32, bytes_max: u64) -> Option<u64> {
        let sizes = self.sizes(partition)?;
        let mut left: u64 = sizes.iter().map(|size| size.bytes).sum();
        let over = sizes.iter().take_while(|size| {
            left -= size.bytes;
            left >= bytes_max
        });
        over.last().map(|size| size.end)
    }
}
