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

use super::{
    blocks::BlockSums,
    mmap::{GrowingMap, is_resident},
    segments::Segment,
};
use crate::disk::FileViews;

/// Each part is made at its first use.
#[derive(Debug, Default)]
pub(super) struct Views {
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
    /// Returns whether these bytes are mapped and in the page cache. Does not open a closed segment.
    pub(crate) fn is_in_memory(&self, Range { start, end }: Range<u64>) -> bool {
        let (views, at) = (self.views.load(), |it| usize::try_from(it).unwrap_or(usize::MAX));
        let bytes = match self.growing(&views, start) {
            Some((map, written)) => map.bytes_at(written, start, at(end - start)),
            None => views.map.get().and_then(|map| map.as_ref()?.get(at(start)..at(end))),
        };
        bytes.is_some_and(is_resident)
    }

    /// Maps a sealed segment before its first read.
    pub(crate) fn map_now(&self) {
        self.mapped(&self.views.load());
    }
}
