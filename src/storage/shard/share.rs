//! A shard's part in the budget of its node.

use std::sync::{Arc, atomic::Ordering};

use super::{Shard, State};
use crate::ValueReader;
use crate::budget::{Budget, IndexRoom, MemoryUse, Share};

impl Shard {
    /// Counts the shard's memory in a budget from now on, whether it fits or not. A second call changes nothing.
    pub fn draw_on(&self, budget: &Arc<Budget>) {
        self.share.get_or_init(|| Share::new(budget));
        self.segments.pool.get_or_init(|| Arc::clone(budget.reads()));
        self.count_state(&mut self.state());
        self.fit_into_budget();
    }

    pub(super) fn count_state(&self, state: &mut State) {
        if let Some(share) = self.share.get() {
            state.limit_windows(share.window_bytes_max());
            share.set(MemoryUse::Index, state.index_bytes());
            share.set(MemoryUse::Windows, state.windows().allocated_bytes());
        }
    }

    /// Counts the index of streams and the tail cache, and fits the cache into the room that is left. Other shards change
    /// that room, so an idle shard needs this call too.
    pub fn fit_into_budget(&self) {
        let Some(share) = self.share.get() else { return };
        share.set(MemoryUse::Streams, self.stream().memory_bytes());
        let mut log = self.log();
        log.limit_tail_cache(share.cache_bytes_max());
        share.set(MemoryUse::Caches, log.tail_cache_bytes());
    }

    /// Returns the room for keys; `None` without a budget.
    pub fn index_room(&self) -> Option<IndexRoom> {
        self.share.get().map(Share::index_room)
    }

    /// Returns the bytes of removed segments that stay on the disk because a reader of this shard has them.
    pub fn removed_bytes_held_by(&self, reader: &ValueReader) -> u64 {
        reader.segments.removed_bytes(&self.segments)
    }

    /// Returns the limit of maps if the node has reached it.
    pub fn lacks_maps(&self) -> Option<u64> {
        let (used, limit) = self.share.get()?.files().maps();
        (used >= limit).then_some(limit)
    }

    /// Notes whether the last file that could not be created has lacked a descriptor, and not space.
    pub fn set_lacks_files(&self, lacks_files: bool) {
        self.lacks_files.store(lacks_files, Ordering::Relaxed);
    }

    /// Returns whether the limit of open files is the reason for [`Shard::disk_is_full`].
    pub fn lacks_files(&self) -> bool {
        self.lacks_files.load(Ordering::Relaxed)
    }
}
