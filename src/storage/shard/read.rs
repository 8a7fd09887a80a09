//! Reads a shard's keys: the newest root, and the records its leaves point at.

use std::{
    ops::Bound,
    sync::{Arc, atomic::Ordering},
};

use arc_swap::Guard;
use bytes::Bytes;

use super::Shard;
use crate::{
    StorageError,
    bug::bug,
    kv::{
        range::KeyRange,
        snapshot::ShardSnapshot,
        state::Expired,
        tree::{Leaf, Root},
    },
    log::{BorrowedSegments, PinnedSegments},
    values::{self, ValueReader},
};

/// Number of groups that are published automatically after a read.
const GROUPS_WITH_READERS: u32 = 256;

/// A key's latest record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Its value.
    pub value: Bytes,
    /// Its offset.
    pub version: u64,
    /// Its partition, as in frames.
    pub partition: u32,
    /// The producer's time.
    pub timestamp_ms: i64,
    /// The log time at which the key expires, or [`NEVER`](super::kv::tree::NEVER).
    pub expires_ms: i64,
}

/// The keys of a collection at one revision.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The keys; some may be expired.
    root: Root,
    /// The revision.
    pub revision: u64,
    /// The log's time there.
    pub log_time_ms: i64,
    has_expired: bool,
    /// Partitions that the shard does not serve, whose keys are left out.
    hidden: Vec<u32>,
    /// Pins the segments that the keys point at.
    segments: PinnedSegments,
}

impl Snapshot {
    /// Returns the keys between two bounds.
    pub fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> KeyRange {
        let keys = self.root.range(from, to);
        let keys = if self.has_expired {
            KeyRange::live(keys, self.log_time_ms)
        } else {
            KeyRange::every(keys)
        };
        keys.without(self.hidden.clone())
    }

    /// Returns whether it has so many keys that a scan should [prefetch](ValueReader::prefetch) their records.
    pub fn is_large(&self) -> bool {
        self.root.is_large()
    }

    /// Returns a reader of its values.
    pub fn values(&self) -> ValueReader {
        ValueReader::new(&self.segments)
    }
}

/// The keys of some collections as they are now, for a few reads.
///
/// Everything that is shared with writers is loaded before the first read. The reads then need no synchronisation, so
/// the processor can fetch the memory of the next one before the last one is done.
pub struct Newest<const N: usize> {
    /// `None` for a collection that has no key index here.
    roots: [Option<Guard<Option<Arc<Root>>>>; N],
    segments: BorrowedSegments,
    log_time_ms: i64,
}

impl<const N: usize> Newest<N> {
    /// Returns a number that changes when a key of the collection is written; 0 if there is none. While the number is
    /// the same, the leaf of each key is the same.
    pub fn number(&self, collection: usize) -> u64 {
        let root = self.roots.get(collection).and_then(Option::as_ref);
        root.and_then(|root| root.as_ref()).map_or(0, |root| root.number())
    }

    /// Prefetches the index pages and the records of the first [`PREFETCH_KEYS`](crate::kv::tree::PREFETCH_KEYS) keys, if the
    /// collection is large.
    pub fn prefetch(&self, collection: usize, keys: &mut dyn Iterator<Item = &[u8]>) {
        let root = self.roots.get(collection).and_then(|root| root.as_ref()?.as_ref());
        let Some(root) = root.filter(|root| root.is_large()) else { return };
        for leaf in root.prefetch(keys).leaves() {
            if let Some(segment) = self.segments.get(leaf.segment.into()) {
                segment.prefetch_record(&segment.views(), leaf.record());
            }
        }
    }

    /// Returns where the latest record of a key is, unless it is expired. Collections are numbered
    /// as they were asked for.
    pub fn leaf(&self, collection: usize, key: &[u8]) -> Option<Leaf> {
        let root = self.roots.get(collection)?.as_ref()?;
        let leaf = root.as_ref()?.get(key)?;
        (!leaf.is_expired(self.log_time_ms) || bug!(ExpiryNotRead)).then_some(leaf)
    }

    /// Examines the latest value of a key, without a copy of it. Returns `None` if it has none.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn look<T>(
        &self,
        collection: usize,
        key: &[u8],
        visit: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, StorageError> {
        self.leaf(collection, key).map(|leaf| self.look_at(leaf, visit)).transpose()
    }

    /// Reads the latest record of a key.
    ///
    /// # Errors
    /// As [`Newest::look`].
    pub fn get(&self, collection: usize, key: &[u8]) -> Result<Option<Found>, StorageError> {
        let Some(leaf) = self.leaf(collection, key) else { return Ok(None) };
        values::read(self.segments.get(leaf.segment.into()), leaf).map(Some)
    }

    /// Examines the value of the record at a leaf.
    ///
    /// # Errors
    /// As [`Newest::look`].
    pub fn look_at<T>(
        &self,
        leaf: Leaf,
        visit: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, StorageError> {
        values::with_value(self.segments.get(leaf.segment.into()), leaf, visit)
    }
}

impl Shard {
    /// Returns the newest keys of some collections.
    pub fn newest<const N: usize>(&self, collections: [u32; N]) -> Newest<N> {
        // Load the time first, so that a value that replaced an expired one is seen.
        let log_time_ms = self.log_time_ms();
        let roots = collections.map(|collection| self.root(collection));
        // Load the segments last, so that they include all that the keys point at.
        Newest { roots, segments: self.segments.borrowed(), log_time_ms }
    }

    /// Reads the latest record of a key.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn get(&self, collection: u32, key: &[u8]) -> Result<Option<Found>, StorageError> {
        self.newest([collection]).get(0, key)
    }

    /// Examines the latest value of a key, without a copy of it. Returns `None` if it has none.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn look<T>(
        &self,
        collection: u32,
        key: &[u8],
        visit: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, StorageError> {
        self.newest([collection]).look(0, key, visit)
    }

    /// Returns where the latest record of a key is, unless it is expired.
    pub fn leaf(&self, collection: u32, key: &[u8]) -> Option<Leaf> {
        // Load the time first, so that a value that replaced an expired one is seen.
        let log_time_ms = self.log_time_ms();
        let leaf = self.root(collection)?.as_ref()?.get(key)?;
        (!leaf.is_expired(log_time_ms) || bug!(ExpiryNotRead)).then_some(leaf)
    }

    /// Returns where the latest record of a key is, until a tombstone follows it.
    pub fn leaf_even_if_expired(&self, collection: u32, key: &[u8]) -> Option<Leaf> {
        self.root(collection)?.as_ref()?.get(key)
    }

    /// Returns the log's time as applied.
    pub fn log_time_ms(&self) -> i64 {
        self.log_time_ms.load(Ordering::Acquire)
    }

    /// Returns when the next key expires.
    pub fn next_expiry_ms(&self) -> Option<i64> {
        self.state().next_expiry_ms()
    }

    /// Returns whether a key of a collection has a time to live.
    pub fn has_expiring(&self, collection: u32) -> bool {
        self.state().has_expiring(collection)
    }

    /// As [`State::expired`].
    pub fn expired(&self, time_ms: i64, keys_max: usize, bytes_max: usize) -> Vec<Expired> {
        self.state().expired(time_ms, keys_max, bytes_max)
    }

    /// Returns the newest root of a collection, publishing it if needed; `None` if it has no key index here.
    fn root(&self, collection: u32) -> Option<Guard<Option<Arc<Root>>>> {
        // Frequent readers should not write to shared memory each time.
        if self.groups_with_readers.load(Ordering::Relaxed) < GROUPS_WITH_READERS / 2 {
            self.groups_with_readers.store(GROUPS_WITH_READERS, Ordering::Relaxed);
        }
        let roots = self.roots.load();
        let published = roots.get(&collection)?.load();
        if published.is_some() {
            return Some(published);
        }
        // The root was withdrawn. This new one has every acknowledged write.
        self.state().show(collection).map(|root| Guard::from_inner(Some(root)))
    }

    /// Reads the record at a leaf. It stays readable: nothing written is overwritten.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn leaf_value(&self, leaf: Leaf) -> Result<Found, StorageError> {
        self.segments.with(leaf.segment.into(), |segment| values::read(segment, leaf))
    }

    /// Reads the record at a leaf, with its headers.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn record(&self, leaf: Leaf) -> Result<(Found, Vec<(String, Bytes)>), StorageError> {
        self.segments.with(leaf.segment.into(), |segment| values::read_with_headers(segment, leaf))
    }

    /// Returns how many keys of a collection have a value. They are counted one by one only while there are expired
    /// keys without a tombstone.
    pub fn live_keys(&self, collection: u32) -> u64 {
        {
            let state = self.state();
            if !state.has_expired(collection) && state.catalog().hidden(collection).is_empty() {
                return state.keys(collection);
            }
        }
        let now = self.scan(collection);
        now.map_or(0, |now| now.range(Bound::Unbounded, Bound::Unbounded).map(|_| 1).sum())
    }

    /// Returns the index of the last entry applied; 0 if there is none.
    pub fn revision(&self) -> u64 {
        self.state().applied().map_or(0, |id| id.index)
    }

    /// Returns the keys of all collections as they are now.
    pub fn snapshot(&self) -> ShardSnapshot {
        let state = self.state();
        state.snapshot(self.segments.pinned())
    }

    /// Returns the keys of a collection as they are now; `None` if it has no key index here.
    pub fn scan(&self, collection: u32) -> Option<Snapshot> {
        let mut state = self.state();
        let root = Root::clone(state.show(collection)?.as_ref());
        let revision = state.applied().map_or(0, |id| id.index);
        let (log_time_ms, has_expired) = (state.log_time_ms(), state.has_expired(collection));
        let (hidden, segments) = (state.catalog().hidden(collection), self.segments.pinned());
        Some(Snapshot { root, revision, log_time_ms, has_expired, hidden, segments })
    }
}
