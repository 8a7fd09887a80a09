//! The cache of decompressed batches, so that a read by key need not decompress a whole batch for one record.
//!
//! A batch enters the cache after it was verified, and is then trusted, because it never leaves memory. The batches of a
//! segment are dropped with that segment. Eviction uses the clock algorithm.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock, PoisonError, RwLock, RwLockWriteGuard,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use prkdb_types::Records;

use super::ReadPool;

/// The pool of a shard that does not belong to a node, such as an embedded database (`batch-cache-bytes`).
const POOL_BYTES_ALONE: usize = 16 << 20;
/// The approximate memory of an entry without its records.
const ENTRY_BYTES: usize = 192;

/// The ID of a segment in the cache, and the position of a batch in that segment. The numbers of segments are not unique
/// among shards, or among the successive replicas of a shard.
type Place = (u64, u32);

/// The cached batches of all segments.
#[derive(Debug, Default)]
pub(super) struct Batches {
    clock: RwLock<Clock>,
    /// Changed only under the write lock.
    bytes: AtomicUsize,
    next_segment: AtomicU64,
}

#[derive(Debug, Default)]
struct Clock {
    entries: BTreeMap<Place, Entry>,
    /// Eviction continues here.
    hand: Place,
}

#[derive(Debug)]
struct Entry {
    records: Records,
    is_used: AtomicBool,
}

/// The pool of a shard, which a node sets before the first read.
pub(crate) type PoolCell = OnceLock<Arc<ReadPool>>;

/// One segment's part of the cache.
#[derive(Debug, Default)]
pub(crate) struct CachedBatches {
    of_shard: OnceLock<Arc<PoolCell>>,
    /// The pool and the segment's ID, from the first read of a compressed batch on.
    used: OnceLock<(Arc<ReadPool>, u64)>,
}

fn bytes_of(records: &Records) -> usize {
    records.payload_len() + ENTRY_BYTES
}

impl Batches {
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::SeqCst)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Clock> {
        self.clock.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Evicts batches until at most `bytes_max` bytes are left.
    pub(super) fn shrink_to(&self, bytes_max: usize) {
        if self.bytes() > bytes_max {
            self.evict(&mut self.write(), bytes_max);
        }
    }

    fn evict(&self, Clock { entries, hand }: &mut Clock, bytes_max: usize) {
        while self.bytes() > bytes_max && !entries.is_empty() {
            let is_unused = |_: &Place, entry: &mut Entry| !std::mem::take(entry.is_used.get_mut());
            let evicted = entries.extract_if(*hand.., is_unused).next();
            *hand = evicted.as_ref().map_or_default(|(place, _)| *place);
            let freed = evicted.map_or(0, |(_, entry)| bytes_of(&entry.records));
            self.bytes.fetch_sub(freed, Ordering::SeqCst);
        }
    }
}

impl CachedBatches {
    /// Makes the segment use the pool of its shard.
    pub(crate) fn join(&self, cell: &Arc<PoolCell>) {
        self.of_shard.get_or_init(|| Arc::clone(cell));
    }

    fn used(&self) -> &(Arc<ReadPool>, u64) {
        self.used.get_or_init(|| {
            let cell = self.of_shard.get_or_init(Arc::default);
            let pool = cell.get_or_init(|| ReadPool::with_batches(POOL_BYTES_ALONE));
            (Arc::clone(pool), pool.batches.next_segment.fetch_add(1, Ordering::Relaxed))
        })
    }

    pub(crate) fn pool(&self) -> &Arc<ReadPool> {
        &self.used().0
    }

    /// Returns the records of the batch at `position`, if they are cached.
    pub(crate) fn get(&self, position: u32) -> Option<Records> {
        let (pool, id) = self.used();
        let clock = pool.batches.clock.read().unwrap_or_else(PoisonError::into_inner);
        let entry = clock.entries.get(&(*id, position))?;
        entry.is_used.store(true, Ordering::Relaxed);
        // The clone counts a reference.
        Some(entry.records.clone())
    }

    /// Caches the verified records of the batch at `position`, unless they are larger than the cache.
    pub(crate) fn insert(&self, position: u32, records: &Records) {
        let (pool, id) = self.used();
        let (batches, bytes) = (&pool.batches, bytes_of(records));
        let Some(others_max) = pool.batch_bytes_max().checked_sub(bytes) else { return };
        let mut clock = batches.write();
        // Another reader may have decompressed the same batch.
        if !clock.entries.contains_key(&(*id, position)) {
            batches.evict(&mut clock, others_max);
            let entry = Entry { records: records.clone(), is_used: AtomicBool::new(true) };
            clock.entries.insert((*id, position), entry);
            batches.bytes.fetch_add(bytes, Ordering::SeqCst);
        }
        drop(clock);
        // A share may have grown meanwhile.
        pool.fit_batches();
    }
}

impl Drop for CachedBatches {
    fn drop(&mut self) {
        let Some((pool, id)) = self.used.get() else { return };
        let mut clock = pool.batches.write();
        let own = clock.entries.extract_if((*id, 0)..=(*id, u32::MAX), |_, _| true);
        let freed = own.map(|(_, entry)| bytes_of(&entry.records)).sum();
        pool.batches.bytes.fetch_sub(freed, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use prkdb_types::BatchHeader;

    use super::*;

    const BATCH_BYTES: usize = 4096;

    fn records(bytes: usize) -> Records {
        let header = BatchHeader::peek(&[0; 61]).unwrap();
        Records::part_of(&header, vec![0; bytes - ENTRY_BYTES].into())
    }

    fn segment_of(pool: &Arc<ReadPool>) -> CachedBatches {
        let segment = CachedBatches::default();
        segment.join(&Arc::new(Arc::clone(pool).into()));
        segment
    }

    #[test]
    fn a_batch_that_is_read_outlasts_those_that_are_not() {
        let pool = ReadPool::with_batches(4 * BATCH_BYTES);
        let segment = segment_of(&pool);
        for position in 0..5 {
            segment.insert(position, &records(BATCH_BYTES));
        }
        for position in 5..7 {
            assert!(segment.get(1).is_some());
            segment.insert(position, &records(BATCH_BYTES));
        }
        segment.insert(6, &records(BATCH_BYTES));
        segment.insert(7, &records(4 * BATCH_BYTES + 1));
        let cached: Vec<u32> = (0..8).filter(|position| segment.get(*position).is_some()).collect();
        assert_eq!((cached, pool.batches.bytes()), (vec![1, 4, 5, 6], 4 * BATCH_BYTES));
    }

    #[test]
    fn batches_are_dropped_with_their_segment_and_evicted_for_a_share() {
        let pool = ReadPool::with_batches(8 * BATCH_BYTES);
        let (one, other) = (segment_of(&pool), segment_of(&pool));
        one.insert(0, &records(BATCH_BYTES));
        assert!(other.get(0).is_none());
        for position in [0, u32::MAX] {
            other.insert(position, &records(BATCH_BYTES));
        }
        drop(other);
        assert_eq!((one.get(0).is_some(), pool.batches.bytes()), (true, BATCH_BYTES));
        one.insert(1, &records(BATCH_BYTES));
        assert!(pool.share().resize(7 * BATCH_BYTES));
        assert_eq!(pool.batches.bytes(), BATCH_BYTES);
    }
}
