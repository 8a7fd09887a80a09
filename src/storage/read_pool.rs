//! The memory that readers keep between two reads.
//!
//! A reader takes a share of the pool for its own state. Decompressed batches fill the rest, and are evicted when a share
//! grows. Nobody waits for this memory, because readers that waited for each other's state would deadlock.

mod batches;

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use self::batches::Batches;
pub(crate) use self::batches::{CachedBatches, PoolCell};

/// A [`ReadShare`] changes in steps of this size, so that most changes do not touch the shared counter.
const SHARE_STEP_BYTES: usize = 4096;
/// Shares leave one of so many parts of the pool to decompressed batches.
const POOL_PER_BATCH_RESERVE: usize = 8;
/// Scans that read ahead leave one of so many parts of the pool to other readers.
const POOL_PER_READER_RESERVE: usize = 4;

/// A limited amount of memory for readers.
#[derive(Debug)]
pub struct ReadPool {
    limit: usize,
    shared_max: usize,
    /// The bytes of all shares.
    shared: AtomicUsize,
    /// The number of [`ScanShare`]s.
    scans: AtomicUsize,
    batches: Batches,
}

/// One reader's part of a [`ReadPool`]; released on drop.
#[derive(Debug)]
pub struct ReadShare {
    pool: Arc<ReadPool>,
    bytes: usize,
}

/// The share of a scan that reads ahead. All such scans get equal parts.
#[derive(Debug)]
pub(crate) struct ScanShare(ReadShare);

impl ReadPool {
    /// Returns a pool for shares only.
    pub fn new(limit: usize) -> Arc<Self> {
        Self::with_limits(limit, limit)
    }

    /// Returns a pool that also caches decompressed batches.
    pub(crate) fn with_batches(limit: usize) -> Arc<Self> {
        Self::with_limits(limit, limit - limit / POOL_PER_BATCH_RESERVE)
    }

    fn with_limits(limit: usize, shared_max: usize) -> Arc<Self> {
        let (shared, scans) = Default::default();
        Arc::new(Self { limit, shared_max, shared, scans, batches: Batches::default() })
    }

    /// Returns an empty share.
    pub fn share(self: &Arc<Self>) -> ReadShare {
        ReadShare { pool: Arc::clone(self), bytes: 0 }
    }

    /// Returns the bytes of all shares, and their limit.
    pub fn shared_bytes(&self) -> (u64, u64) {
        (self.shared.load(Ordering::Relaxed) as u64, self.shared_max as u64)
    }

    /// Returns the bytes of the decompressed batches, and their present limit.
    pub fn batch_bytes(&self) -> (u64, u64) {
        (self.batches.bytes() as u64, self.batch_bytes_max() as u64)
    }

    pub(crate) fn batch_bytes_max(&self) -> usize {
        self.limit - self.shared.load(Ordering::SeqCst)
    }

    /// Evicts the batches for which the shares have left no memory.
    fn fit_batches(&self) {
        self.batches.shrink_to(self.batch_bytes_max());
    }

    fn scan_bytes_max(&self) -> usize {
        self.limit - self.limit / POOL_PER_READER_RESERVE
    }
}

impl ReadShare {
    /// Changes the size of the share. If the pool is too full, the share becomes empty and the result is false.
    #[must_use]
    pub fn resize(&mut self, bytes: usize) -> bool {
        let bytes = bytes - bytes % SHARE_STEP_BYTES;
        if bytes == self.bytes {
            return true;
        }
        let ReadPool { shared, shared_max, .. } = &*self.pool;
        let resized = |used| Some(used - self.bytes + bytes).filter(|sum| sum <= shared_max);
        if shared.try_update(Ordering::SeqCst, Ordering::SeqCst, resized).is_err() {
            self.clear();
            return false;
        }
        self.bytes = bytes;
        self.pool.fit_batches();
        true
    }

    /// Makes the share empty.
    pub fn clear(&mut self) {
        if self.bytes > 0 {
            self.pool.shared.fetch_sub(std::mem::take(&mut self.bytes), Ordering::SeqCst);
        }
    }
}

impl Drop for ReadShare {
    fn drop(&mut self) {
        self.clear();
    }
}

impl ScanShare {
    pub(crate) fn new(pool: &Arc<ReadPool>) -> Self {
        pool.scans.fetch_add(1, Ordering::Relaxed);
        Self(pool.share())
    }

    /// Replaces the share by one of at most `wanted` bytes, and returns its size.
    pub(crate) fn reserve(&mut self, wanted: usize) -> usize {
        self.0.clear();
        let wanted = wanted.min(self.fair_bytes());
        let pool = &self.0.pool;
        let granted = |used: usize| wanted.min(pool.scan_bytes_max().saturating_sub(used));
        let grow = |used| used + granted(used);
        self.0.bytes = granted(pool.shared.update(Ordering::SeqCst, Ordering::SeqCst, grow));
        pool.fit_batches();
        self.0.bytes
    }

    /// Returns whether it has more than its part, because another scan has begun to read ahead.
    pub(crate) fn is_unfair(&self) -> bool {
        self.0.bytes > self.fair_bytes()
    }

    fn fair_bytes(&self) -> usize {
        self.0.pool.scan_bytes_max() / self.0.pool.scans.load(Ordering::Relaxed)
    }
}

impl Drop for ScanShare {
    fn drop(&mut self) {
        self.0.pool.scans.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: usize = SHARE_STEP_BYTES;

    #[test]
    fn shares_leave_an_eighth_to_batches() {
        let pool = ReadPool::with_batches(8 * STEP);
        let (mut one, mut other) = (pool.share(), pool.share());
        assert!(one.resize(4 * STEP) && other.resize(3 * STEP));
        assert_eq!(pool.batch_bytes_max(), STEP);
        assert!(!other.resize(4 * STEP));
        assert_eq!(pool.shared_bytes(), (4 * STEP as u64, 7 * STEP as u64));
        drop(one);
        assert_eq!(pool.batch_bytes_max(), 8 * STEP);
        assert!(ReadPool::new(8 * STEP).share().resize(8 * STEP));
    }

    #[test]
    fn scans_divide_three_quarters_of_the_pool_equally() {
        let pool = ReadPool::with_batches(800);
        let mut first = ScanShare::new(&pool);
        assert_eq!([100, 1000].map(|wanted| first.reserve(wanted)), [100, 600]);
        assert!(!first.is_unfair());
        let mut second = ScanShare::new(&pool);
        assert_eq!((second.reserve(1000), first.is_unfair()), (0, true));
        assert_eq!([first.reserve(1000), second.reserve(1000)], [300, 300]);
        drop(first);
        assert_eq!((second.reserve(1000), pool.shared_bytes().0), (600, 600));
    }
}
