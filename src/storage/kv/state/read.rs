//! Queries of the applied state.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use super::{PartitionStats, State};
use crate::{
    kv::{
        catalog::Catalog,
        removals::Removals,
        snapshot::ShardSnapshot,
        tree::{Leaf, Root},
        window::Windows,
    },
    log::{PinnedSegments, entry::LogId},
};

/// Expired keys share allocations of this size.
const KEY_BUFFER_BYTES: usize = 16 << 10;

impl State {
    /// Returns the last entry applied.
    pub fn applied(&self) -> Option<LogId> {
        self.applied
    }

    /// Returns the last membership and the entry that set it.
    pub fn membership(&self) -> Option<&(LogId, Bytes)> {
        self.membership.as_ref()
    }

    /// Returns the latest append time; the next one is not before it.
    pub fn log_time_ms(&self) -> i64 {
        self.log_time_ms
    }

    /// Returns a partition that the shard hosts.
    pub fn partition(&self, partition: u32) -> Option<&PartitionStats> {
        self.partitions.get(&partition)
    }

    /// Returns whether the shard hosts a partition, or did.
    pub fn has_hosted(&self, partition: u32) -> bool {
        self.catalog.has_hosted(partition)
    }

    pub(crate) fn limit_windows(&mut self, allocated_bytes_max: u64) {
        self.windows.limit(allocated_bytes_max);
    }

    /// Returns the producers' windows.
    pub fn windows(&self) -> &Windows {
        &self.windows
    }

    /// Returns the number of the last entry of a term that is applied; 0 if none is.
    pub fn applied_sequence(&self, term: u64) -> u64 {
        if self.chain.term == term { self.chain.sequence } else { 0 }
    }

    /// Returns the recently deleted keys.
    pub fn removals(&self) -> &Removals {
        &self.removals
    }

    /// Returns the keys of every collection as they are now, at the cost of a reference for each.
    pub(crate) fn snapshot(&self, segments: PinnedSegments) -> ShardSnapshot {
        let roots = self.indexes.iter().map(|(id, index)| (*id, index.tree.root()));
        let revision = self.applied.map_or(0, |id| id.index);
        ShardSnapshot::new(revision, self.log_time_ms, roots.collect(), segments)
    }

    /// Returns the keys of a collection as they are now; `None` if it has no key index here.
    pub fn root(&self, collection: u32) -> Option<Root> {
        self.indexes.get(&collection).map(|index| index.tree.root())
    }

    /// Returns whether a collection has a key index here.
    pub fn has_index(&self, collection: u32) -> bool {
        self.indexes.contains_key(&collection)
    }

    /// Returns the latest record of a key, expired or not.
    pub fn leaf(&self, collection: u32, key: &[u8]) -> Option<Leaf> {
        self.indexes.get(&collection)?.tree.get(key)
    }

    /// As [`Self::leaf`] for each of many keys. Returns nothing if the collection has no key index here.
    pub(crate) fn leaves<'a>(
        &'a self,
        collection: u32,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> impl Iterator<Item = Option<Leaf>> {
        let found = self.indexes.get(&collection).map(|index| index.tree.get_many(keys));
        found.into_iter().flatten().map(|(_, leaf)| leaf)
    }

    /// Returns whether a partition has a default time to live.
    pub fn has_ttl(&self, partition: u32) -> bool {
        self.catalog.partitions.get(&partition).is_some_and(|put| put.ttl_ms > 0)
    }

    /// Returns when the next key of the shard expires.
    pub fn next_expiry_ms(&self) -> Option<i64> {
        self.indexes.values().filter_map(|index| index.due.next_ms()).min()
    }

    /// Returns the earliest expired keys with their versions, by partition. The limits hold for all of them together.
    pub fn expired(&self, time_ms: i64, keys_max: usize, bytes_max: usize) -> Vec<Expired> {
        let due = self.indexes.iter().filter_map(|(id, it)| Some((it.due.next_ms()?, *id, it)));
        let mut due: Vec<_> = due.filter(|(next_ms, ..)| *next_ms <= time_ms).collect();
        due.sort_unstable_by_key(|(next_ms, collection, _)| (*next_ms, *collection));
        let ready = due.into_iter().flat_map(|(_, collection, index)| {
            // The keys of one collection may all have to wait for the end of a split, a move or a transaction.
            let keys = index.due.expired(time_ms).take(4 * keys_max);
            index.tree.get_many(keys).filter_map(move |(key, leaf)| {
                let leaf = leaf?;
                let is_ready = self.is_at_home(leaf.partition, key) && !index.pending.has(key);
                is_ready.then_some((collection, key, leaf))
            })
        });
        let (mut found, mut bytes, mut buffer) = (BTreeMap::new(), 0, BytesMut::new());
        for (collection, key, Leaf { partition, version, .. }) in ready.take(keys_max) {
            bytes += key.len();
            if bytes > bytes_max && !found.is_empty() {
                break;
            }
            let none = Expired { collection, partition, keys: Vec::new() };
            if buffer.capacity() < key.len() {
                buffer = BytesMut::with_capacity(KEY_BUFFER_BYTES);
            }
            buffer.extend_from_slice(key);
            found.entry(partition).or_insert(none).keys.push((buffer.split().freeze(), version));
        }
        found.into_values().collect()
    }

    /// Returns the keys of a collection that expire after a time and up to another.
    pub fn expired_between(
        &self,
        collection: u32,
        after_ms: i64,
        to_ms: i64,
    ) -> impl Iterator<Item = &[u8]> {
        let index = self.indexes.get(&collection);
        index.into_iter().flat_map(move |index| index.due.between(after_ms, to_ms))
    }

    /// Returns a partition of a mirror with a key that expires after the log's time and up to `time_ms`.
    pub(crate) fn expiring_mirror(&self, time_ms: i64) -> Option<u32> {
        self.indexes.values().find_map(|index| {
            let key = index.due.between(self.log_time_ms, time_ms).next()?;
            Some(index.tree.get(key)?.partition).filter(|it| self.catalog.is_mirror(*it))
        })
    }

    /// Returns the collections with a key that has expired at a time, and has no tombstone.
    pub(crate) fn with_expired(&self, time_ms: i64) -> Vec<u32> {
        let due = self.indexes.iter().filter_map(|(id, it)| Some((*id, it.due.next_ms()?)));
        due.filter(|(_, next_ms)| *next_ms <= time_ms).map(|(id, _)| id).collect()
    }

    /// Returns whether a key of a collection has a time to live.
    pub(crate) fn has_expiring(&self, collection: u32) -> bool {
        self.indexes.get(&collection).is_some_and(|index| index.due.next_ms().is_some())
    }

    /// Returns whether a collection has an expired key without a tombstone.
    pub fn has_expired(&self, collection: u32) -> bool {
        let index = self.indexes.get(&collection);
        let next_ms = index.and_then(|index| index.due.next_ms());
        next_ms.is_some_and(|next_ms| next_ms <= self.log_time_ms)
    }

    /// Returns how many keys a collection has, those that expired and have no tombstone yet included.
    pub fn keys(&self, collection: u32) -> u64 {
        self.indexes.get(&collection).map_or(0, |index| index.tree.len() as u64)
    }

    /// Returns how many bytes all key indexes take.
    pub fn index_bytes(&self) -> u64 {
        self.index_bytes
    }

    /// Returns how many keys there are in all.
    pub fn keys_total(&self) -> u64 {
        self.indexes.values().map(|index| index.tree.len() as u64).sum()
    }

    /// Returns the current keys of every collection.
    pub(crate) fn roots(&self) -> BTreeMap<u32, Root> {
        self.indexes.iter().map(|(collection, index)| (*collection, index.tree.root())).collect()
    }

    /// Returns the current catalogue.
    pub(crate) fn catalog(&self) -> &Catalog {
        &self.catalog
    }
}

/// Keys of one partition that are expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expired {
    /// Their collection.
    pub collection: u32,
    /// Their partition.
    pub partition: u32,
    /// The keys with their versions.
    pub keys: Vec<(Bytes, u64)>,
}
