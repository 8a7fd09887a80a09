//! Finds the keys whose latest record a trim removes. They get their tombstones before the partition begins later.

use std::ops::Bound;

use bytes::Bytes;
use prkdb_types::{DecompressLimit, batch::Batches, headers::Operation};

use super::{Shard, TrimPoint};
use crate::{
    kv::{
        state::{DECOMPRESSED_BYTES_MAX, Expired},
        tree::Root,
    },
    sequencer::WriteRequest,
};

/// Keys that get their tombstones in one step.
pub const SWEEP_KEYS_MAX: usize = 1000;
/// Bytes of the keys that get their tombstones in one step.
pub const SWEEP_BYTES_MAX: usize = 256 << 10;
/// Keys of the index that one step examines.
const WALKED_AT_ONCE: usize = 20_000;
/// Bytes of the log that one step reads.
const READ_AT_ONCE: usize = 256 << 10;
/// Reading this many bytes of the log costs about as much as walking over one key of the index.
const BYTES_FOR_A_KEY: u64 = 64;

/// The steps of a search for trimmed keys. Each is short, and gives the write for the keys that it has found, if any.
#[derive(Debug)]
pub struct TrimmedKeys<'a> {
    shard: &'a Shard,
    found: Expired,
    found_bytes: usize,
    log_start: u64,
    next: Option<Search>,
}

#[derive(Debug)]
enum Search {
    /// Read the trimmed records from this offset on, and look up their keys.
    Log(u64),
    /// Walk over the keys of the collection after this one.
    Index(Vec<u8>),
}

impl Shard {
    /// Begins the search for the keys of a partition whose latest record is before a trim point.
    pub fn trimmed_keys(
        &self,
        (partition, collection): (u32, u32),
        point: TrimPoint,
    ) -> TrimmedKeys<'_> {
        let is_index_smaller = self.state().keys(collection) <= point.bytes / BYTES_FOR_A_KEY;
        let next = Some(if is_index_smaller { Search::Index(Vec::new()) } else { Search::Log(0) });
        let found = Expired { collection, partition, keys: Vec::new() };
        TrimmedKeys { shard: self, found, found_bytes: 0, log_start: point.log_start, next }
    }
}

impl Iterator for TrimmedKeys<'_> {
    type Item = Option<WriteRequest>;

    fn next(&mut self) -> Option<Self::Item> {
        let search = self.next.take()?;
        let keys = self.shard.state().root(self.found.collection)?;
        self.next = match search {
            Search::Log(from) => match self.read(&keys, from) {
                Some(next) => (next < self.log_start).then_some(Search::Log(next)),
                // Damaged records must be removable too.
                None => Some(Search::Index(Vec::new())),
            },
            Search::Index(after) => self.walk(&keys, &after).map(Search::Index),
        };
        self.found_bytes = 0;
        let found = Expired { keys: std::mem::take(&mut self.found.keys), ..self.found };
        Some((!found.keys.is_empty()).then(|| found.sweep(Operation::Trimmed)))
    }
}

impl TrimmedKeys<'_> {
    /// Adds a key. Returns whether the step is full.
    fn add(&mut self, key: &[u8], version: u64) -> bool {
        self.found.keys.push((Bytes::copy_from_slice(key), version));
        self.found_bytes += key.len();
        self.found.keys.len() == SWEEP_KEYS_MAX || self.found_bytes > SWEEP_BYTES_MAX
    }

    /// Returns the offset to continue from; `None` if the records cannot be read.
    fn read(&mut self, keys: &Root, from: u64) -> Option<u64> {
        let partition = self.found.partition;
        let from = from.max(self.shard.log_start(partition)?);
        let fetched = self.shard.fetch(partition, from, READ_AT_ONCE).ok()?;
        for batch in Batches::new(fetched.parts) {
            let records = batch.ok()?.records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX)).ok()?;
            for record in &records {
                let record = record.ok()?;
                if record.offset >= self.log_start {
                    return Some(record.offset);
                }
                let Some(key) = record.key.filter(|_| record.offset >= from) else { continue };
                let latest = keys.get(key).map(|leaf| (leaf.partition, leaf.version));
                if latest == Some((partition, record.offset)) && self.add(key, record.offset) {
                    return Some(record.offset + 1);
                }
            }
        }
        (fetched.next_offset > from).then_some(fetched.next_offset)
    }

    /// Returns the last key examined, if there may be more.
    fn walk(&mut self, keys: &Root, after: &[u8]) -> Option<Vec<u8>> {
        let (mut rest, mut key) =
            (keys.range(Bound::Excluded(after), Bound::Unbounded), Vec::new());
        for _ in 0..WALKED_AT_ONCE {
            let leaf = rest.next_into(&mut key)?;
            let goes = leaf.partition == self.found.partition && leaf.version < self.log_start;
            if goes && self.add(&key, leaf.version) {
                break;
            }
        }
        Some(key)
    }
}
