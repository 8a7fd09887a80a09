//! What the catalogue keeps so that the offsets under a reused name do not fall: the names that are free again, and the ends of
//! dropped partitions.
//!
//! Version 0.1.9 reads both records as commands without an effect.

use std::collections::BTreeMap;

use bytes::Bytes;
use prkdb_types::CollectionName;

use super::Catalog;
use crate::kv::layout::Extension;

/// A name that a collection has had. Field numbers are format.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct UsedName {
    /// In lower case.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The collection that had the name, until the catalogue forgets it. Its shards know its offsets.
    #[prost(uint32, optional, tag = "2")]
    pub collection: Option<u32>,
    /// After that: the highest end of its partitions, and its highest leader epoch.
    #[prost(uint64, tag = "3")]
    pub end: u64,
    /// See `end`.
    #[prost(uint32, tag = "4")]
    pub epoch: u32,
    /// When the name became free, in milliseconds since 1970.
    #[prost(int64, tag = "5")]
    pub freed_ms: i64,
    /// The ID that the next new collection would have got at that time.
    #[prost(uint32, tag = "6")]
    pub next_collection: u32,
}

/// The ends of a shard's dropped partitions, in a checkpoint. Field numbers are format.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(in crate::kv) struct DroppedEnds {
    #[prost(btree_map = "uint32, uint64", tag = "1")]
    pub(super) ends: BTreeMap<u32, u64>,
}

impl UsedName {
    /// Encodes it as a record of the metadata shard. Without a collection and an end, the record removes the name.
    pub fn into_record(self) -> Bytes {
        Extension { used_name: Some(self), ..Extension::default() }.into_record()
    }

    /// Returns the record that removes this name.
    pub fn removal(&self) -> Bytes {
        Self { name: self.name.clone(), ..Self::default() }.into_record()
    }
}

impl Catalog {
    /// Returns what is known about the last collection with a name that is free.
    pub fn used_name(&self, name: &CollectionName) -> Option<&UsedName> {
        self.used_names.get(&name.folded())
    }

    /// Applies the record of a used name, or that of the ends of dropped partitions.
    pub(super) fn apply_names(&mut self, used: Option<UsedName>, ends: Option<DroppedEnds>) {
        if let Some(used) = used {
            self.set_used_name(used);
        }
        for (partition, end) in ends.into_iter().flat_map(|it| it.ends) {
            self.set_dropped_end(partition, end);
        }
    }

    /// Returns all used names.
    pub fn used_names(&self) -> impl Iterator<Item = &UsedName> {
        self.used_names.values()
    }

    /// Returns the end that a partition had when this shard dropped it; 0 if it had no records, or is forgotten.
    pub fn dropped_end(&self, partition: u32) -> u64 {
        self.dropped_ends.get(&partition).copied().unwrap_or(0)
    }

    pub(crate) fn set_dropped_end(&mut self, partition: u32, end: u64) {
        if end > 0 {
            self.dropped_ends.insert(partition, end);
        }
    }

    pub(super) fn set_used_name(&mut self, used: UsedName) {
        if used.collection.is_none() && used.end == 0 {
            self.used_names.remove(&used.name);
        } else {
            self.used_names.insert(used.name.clone(), used);
        }
    }

    /// Returns the records of a checkpoint that have the names and the ends.
    pub(super) fn name_records(&self) -> Vec<Bytes> {
        let ends = self.dropped_ends.entries().map(|(partition, end)| (*partition, *end));
        let ends = Some(DroppedEnds { ends: ends.collect() }).filter(|it| !it.ends.is_empty());
        let ends = ends.map(|it| Extension { dropped_ends: Some(it), ..Extension::default() });
        let names = self.used_names().cloned().map(UsedName::into_record);
        names.chain(ends.map(Extension::into_record)).collect()
    }
}
