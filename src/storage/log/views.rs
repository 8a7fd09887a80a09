//! What a segment keeps in memory while its file is open: its maps, and the checksums of its blocks.

use std::{
    ops::Range,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use prkdb_types::batch::HEADER_LEN;

use super::{
    blocks::{BLOCK_BYTES, BlockSums},
    mmap::{GrowingMap, is_resident, prefetch},
    record_sum::RecordSum,
    segments::Segment,
};
use crate::disk::FileViews;

/// The prefetched part of a record whose length is unknown.
const PREFETCH_BYTES: usize = 160;

/// Each part is made at its first use.
#[derive(Debug, Default)]
pub(crate) struct Views {
    /// The map of a sealed segment.
    pub(super) map: OnceLock<Option<Bytes>>,
    /// The map of the segment while it is active.
    pub(super) growing: OnceLock<Option<Arc<GrowingMap>>>,
    pub(super) blocks: BlockSums,
}

/// The present views of a segment. A reader keeps those that it has loaded.
#[derive(Debug, Default)]
pub(super) struct ViewCell {
    views: ArcSwap<Views>,
    is_used: AtomicBool,
}

impl ViewCell {
    pub(super) fn load(&self) -> Guard<Arc<Views>> {
        // A store on each read would make the readers of a segment share a cache line.
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
        self.views.load()
    }
}

impl FileViews for ViewCell {
    fn take_used(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed)
    }

    fn release(&self) {
        self.views.store(Arc::default());
    }
}

impl Segment {
    /// Returns the present views, for one read or for a run of reads.
    pub(crate) fn views(&self) -> Guard<Arc<Views>> {
        self.views.load()
    }

    /// Returns whether these bytes are mapped and in the page cache. Does not open a closed segment.
    pub(crate) fn is_in_memory(&self, Range { start, end }: Range<u64>) -> bool {
        let len = usize::try_from(end - start).unwrap_or(usize::MAX);
        self.already_mapped(&self.views.load(), start, len).is_some_and(is_resident)
    }

    /// Prefetches what [`Segment::with_record`] reads of an uncompressed batch: its header, and the start of the record. For a record
    /// without a checksum, that is its first block, with the checksum of the block. Does not open a closed segment.
    pub(crate) fn prefetch_record(
        &self,
        views: &Views,
        (position, start, sum): (u64, u32, RecordSum),
    ) {
        let in_batch = HEADER_LEN as u64 + u64::from(start);
        let record = if sum == RecordSum::NONE {
            let block = position + in_batch - in_batch % BLOCK_BYTES as u64;
            views.blocks.prefetch(block);
            (block, BLOCK_BYTES)
        } else {
            (position + in_batch, PREFETCH_BYTES)
        };
        for (from, len) in [(position, HEADER_LEN), record] {
            if let Some(bytes) = self.already_mapped(views, from, len) {
                prefetch(bytes);
            }
        }
    }

    fn already_mapped<'v>(&self, views: &'v Views, position: u64, len: usize) -> Option<&'v [u8]> {
        match self.growing(views, position) {
            Some((map, written)) => map.bytes_at(written, position, len),
            None => views.map.get()?.as_ref()?.get(usize::try_from(position).ok()?..)?.get(..len),
        }
    }

    /// Maps a sealed segment before its first read.
    pub(crate) fn map_now(&self) {
        self.mapped(&self.views.load());
    }
}
