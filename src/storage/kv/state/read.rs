//! Queries of the applied state.

use std::collections::BTreeMap;

use bytes::Bytes;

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

    /// Returns whether a partition has a default time to live.
    pub fn has_ttl(&self, partition: u32) -> bool {
        self.catalog.partitions.get(&partition).is_some_and(|put| put.ttl_ms > 0)
    }

    /// Returns when the next key of the shard expires.
    pub fn next_expiry_ms(&self) -> Option<i64> {
        self.indexes.values().filter_map(|index| index.due.next_ms()).min()
    }

    /// Returns the earliest expired keys of one partition, with their versions.
    pub fn expired(&self, time_ms: i64, keys_max: usize, bytes_max: usize) -> Option<Expired> {
        let due = self.indexes.iter().filter_map(|(id, index)| Some((index.due.next_ms()?, *id)));
        let mut due: Vec<(i64, u32)> = due.filter(|(next_ms, _)| *next_ms <= time_ms).collect();
        due.sort_unstable();
        // The keys of one collection may all have to wait for the end of a split or a move.
        due.into_iter().find_map(|(_, id)| self.expired_in(id, time_ms, keys_max, bytes_max))
    }

    fn expired_in(
        &self,
        collection: u32,
        time_ms: i64,
        keys_max: usize,
        bytes_max: usize,
    ) -> Option<Expired> {
        let index = self.indexes.get(&collection)?;
        let mut expired = index.due.expired(time_ms);
        let mut found: Option<Expired> = None;
        let mut bytes = 0;
        // Keys of other partitions are skipped: a later call returns them.
        for key in expired.by_ref().take(4 * keys_max) {
            let leaf = index.tree.get(key).filter(|leaf| self.is_at_home(leaf.partition, key));
            let Some(leaf) = leaf.filter(|_| !index.pending.has(key)) else { continue };
            let partition = leaf.partition;
            let found = found.get_or_insert(Expired { collection, partition, keys: Vec::new() });
            if found.partition != leaf.partition {
                continue;
            }
            bytes += key.len();
            if found.keys.len() == keys_max || (bytes > bytes_max && !found.keys.is_empty()) {
                break;
            }
            found.keys.push((Bytes::copy_from_slice(key), leaf.version));
        }
        found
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
