//! The memory, the open files and the maps that the shards of one node share.
//!
//! Apply cannot refuse, so it only counts. The tail caches give way first, and then the sequencer refuses new keys.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use crate::{ReadPool, disk::FilePool};

/// The producer state of all shards may take one of so many parts of the pool, which is what full key indexes leave.
const POOL_PER_WINDOWS: u64 = 5;
/// A shard remembers thousands of producers however small its part is, because retries depend on that.
const WINDOW_BYTES_MIN: u64 = 1 << 20;

/// The tables of compaction and cleaning may take one of so many parts of the pool on top of it, and at least the second value.
const POOL_PER_CLEANING: u64 = 5;
const CLEANING_BYTES_MIN: u64 = 4 << 20;

/// The limits of memory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// For key indexes, producers' windows, indexes of streams and tail caches together.
    pub pool: u64,
    /// For key indexes.
    pub index: u64,
    /// For tail caches.
    pub caches: u64,
    /// For decompressed batches and the state of readers, outside the pool.
    pub reads: u64,
}

/// The allocated bytes of one shard, or of all.
#[derive(Debug, Default)]
struct Counts([AtomicU64; 4]);

/// A use of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryUse {
    /// Key indexes.
    Index,
    /// The windows of producers.
    Windows,
    /// Indexes of streams.
    Streams,
    /// Tail caches.
    Caches,
}

impl Counts {
    fn of(&self, kind: MemoryUse) -> &AtomicU64 {
        let [index, windows, streams, caches] = &self.0;
        match kind {
            MemoryUse::Index => index,
            MemoryUse::Windows => windows,
            MemoryUse::Streams => streams,
            MemoryUse::Caches => caches,
        }
    }
}

/// The budget of a node.
#[derive(Debug)]
pub struct Budget {
    limits: MemoryLimits,
    used: Counts,
    shards: AtomicU64,
    /// The bytes that are reserved for passes of compaction.
    cleaning: AtomicU64,
    files: Arc<FilePool>,
    reads: Arc<ReadPool>,
}

impl Budget {
    /// Returns a budget on which no shard draws yet.
    pub fn new(limits: MemoryLimits, files: Arc<FilePool>) -> Arc<Self> {
        Arc::new(Self {
            limits,
            used: Counts::default(),
            shards: AtomicU64::new(0),
            cleaning: AtomicU64::new(0),
            files,
            reads: ReadPool::with_batches(usize::try_from(limits.reads).unwrap_or(usize::MAX)),
        })
    }

    /// Returns the limits of memory.
    pub fn limits(&self) -> MemoryLimits {
        self.limits
    }

    /// Returns the open segments and the maps.
    pub fn files(&self) -> &Arc<FilePool> {
        &self.files
    }

    /// Returns the memory for decompressed batches and the state of readers.
    pub fn reads(&self) -> &Arc<ReadPool> {
        &self.reads
    }

    /// Returns the bytes of one use, in all shards.
    pub fn used(&self, kind: MemoryUse) -> u64 {
        self.used.of(kind).load(Ordering::Relaxed)
    }

    /// Returns the bytes of the pool that cannot be given back: all but the caches.
    pub fn held_bytes(&self) -> u64 {
        self.used(MemoryUse::Index) + self.beside_index()
    }

    fn beside_index(&self) -> u64 {
        self.used(MemoryUse::Windows) + self.used(MemoryUse::Streams)
    }

    /// Returns the bytes that all key indexes may have at present.
    pub fn index_bytes_max(&self) -> u64 {
        self.limits.index.min(self.limits.pool.saturating_sub(self.beside_index()))
    }

    /// Returns the bytes that are reserved for passes of compaction, and their limit.
    pub fn cleaning_bytes(&self) -> (u64, u64) {
        let limit = (self.limits.pool / POOL_PER_CLEANING).max(CLEANING_BYTES_MIN);
        (self.cleaning.load(Ordering::Relaxed), limit)
    }

    /// Returns the bytes that all tail caches may have at present.
    pub fn cache_bytes_max(&self) -> u64 {
        self.limits.caches.min(self.limits.pool.saturating_sub(self.held_bytes()))
    }
}

/// The room for keys, as one shard sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexRoom {
    /// The bytes that all key indexes of the node may have.
    pub limit: u64,
    /// The bytes of the key indexes of other shards.
    pub elsewhere: u64,
    /// The bytes of producer state and of the indexes of streams, if they leave less than the limit of key indexes.
    pub rivals: Option<(u64, u64)>,
}

/// Memory for a pass of compaction; given back on drop.
#[derive(Debug)]
pub(crate) struct CleaningRoom<'a> {
    budget: &'a Budget,
    pub(crate) bytes: u64,
}

impl Drop for CleaningRoom<'_> {
    fn drop(&mut self) {
        self.budget.cleaning.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The part of a budget that one shard uses; given back on drop.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Arc<Budget>,
    own: Counts,
}

impl Share {
    pub(crate) fn new(budget: &Arc<Budget>) -> Self {
        budget.shards.fetch_add(1, Ordering::Relaxed);
        Self { budget: Arc::clone(budget), own: Counts::default() }
    }

    /// Sets the bytes of one use. The caller holds the lock of what it has measured.
    pub(crate) fn set(&self, kind: MemoryUse, bytes: u64) {
        let before = self.own.of(kind).swap(bytes, Ordering::Relaxed);
        if before != bytes {
            self.budget.used.of(kind).fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    pub(crate) fn index_room(&self) -> IndexRoom {
        let (budget, own) = (&self.budget, self.own.of(MemoryUse::Index).load(Ordering::Relaxed));
        let limit = budget.index_bytes_max();
        let rivals = (limit < budget.limits.index)
            .then(|| (budget.used(MemoryUse::Windows), budget.used(MemoryUse::Streams)));
        IndexRoom { limit, rivals, elsewhere: budget.used(MemoryUse::Index).saturating_sub(own) }
    }

    /// Returns the bytes that the shard's producer state may have.
    pub(crate) fn window_bytes_max(&self) -> u64 {
        let shards = self.budget.shards.load(Ordering::Relaxed).max(1);
        (self.budget.limits.pool / POOL_PER_WINDOWS / shards).max(WINDOW_BYTES_MIN)
    }

    /// Returns the bytes that the shard's tail cache may have. All shards get the same, so none waits for another.
    pub(crate) fn cache_bytes_max(&self) -> u64 {
        self.budget.cache_bytes_max() / self.budget.shards.load(Ordering::Relaxed).max(1)
    }

    /// Reserves `wanted` bytes for a pass, or all that passes may have. Returns `None` while other shards use that memory.
    pub(crate) fn reserve_cleaning(&self, wanted: u64) -> Option<CleaningRoom<'_>> {
        let (budget, (_, limit)) = (&*self.budget, self.budget.cleaning_bytes());
        let bytes = wanted.min(limit);
        let add = |used: u64| Some(used + bytes).filter(|sum| *sum <= limit);
        budget.cleaning.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(CleaningRoom { budget, bytes })
    }

    /// Returns the bytes of keys that the shard's cleaning may sort at once. Their buffers may be twice as large.
    pub(crate) fn sorted_bytes_max(&self) -> u64 {
        let (_, limit) = self.budget.cleaning_bytes();
        limit / 2 / self.budget.shards.load(Ordering::Relaxed).max(1)
    }

    pub(crate) fn files(&self) -> &FilePool {
        &self.budget.files
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        for (own, all) in self.own.0.iter().zip(&self.budget.used.0) {
            all.fetch_sub(own.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        self.budget.shards.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_of_compaction_take_turns_when_memory_is_small() {
        let limits = MemoryLimits { pool: 50 << 20, index: 0, caches: 0, reads: 0 };
        let budget = Budget::new(limits, FilePool::new(1, 1));
        let (one, other) = (Share::new(&budget), Share::new(&budget));
        let room = one.reserve_cleaning(75 << 20).unwrap();
        assert_eq!(room.bytes, 10 << 20);
        assert!(other.reserve_cleaning(75 << 20).is_none());
        drop(room);
        assert!(other.reserve_cleaning(75 << 20).is_some());
    }

    #[test]
    fn caches_give_way_first_and_then_keys() {
        let limits = MemoryLimits { pool: 100, index: 80, caches: 20, reads: 0 };
        let budget = Budget::new(limits, FilePool::new(1, 1));
        let (one, other) = (Share::new(&budget), Share::new(&budget));
        other.set(MemoryUse::Index, 70);
        let room = IndexRoom { limit: 80, rivals: None, elsewhere: 70 };
        assert_eq!((one.index_room(), one.cache_bytes_max()), (room, 10));
        one.set(MemoryUse::Windows, 20);
        assert_eq!((one.index_room(), one.cache_bytes_max()), (room, 5));
        other.set(MemoryUse::Streams, 15);
        assert_eq!(
            one.index_room(),
            IndexRoom { limit: 65, rivals: Some((20, 15)), elsewhere: 70 }
        );
        assert_eq!(one.cache_bytes_max(), 0);
        drop(other);
        assert_eq!((budget.held_bytes(), one.cache_bytes_max()), (20, 20));
    }
}
