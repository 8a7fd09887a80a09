//! Finds the collection of each partition, from the log of shard 0.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use prkdb_storage::{
    CopyScan,
    disk::Access,
    kv::{
        catalog::{CONTROL_PARTITION, Catalog},
        layout::role_in,
        state::DECOMPRESSED_BYTES_MAX,
    },
    log::{
        entry::{Entry, Frame, Item, Payload},
        inspect::Visited,
    },
};
use prkdb_types::{
    DecompressLimit, ShardCommand,
    command::{CollectionPut, ShardChange},
};

use super::open_directory::OpenDirectory;

/// The shard that stores the catalogue of collections.
pub(super) const METADATA_SHARD: u32 = 0;

/// Name of a collection, and the number of a partition in it.
#[derive(Clone, Debug)]
struct Name {
    collection: String,
    number: u32,
    shard: u32,
}

/// The collections of all partitions, as far as the catalogue can be read.
#[derive(Debug, Default)]
pub(super) struct Names {
    by_partition: BTreeMap<u32, Name>,
    by_collection: BTreeMap<u32, String>,
}

impl Names {
    /// Reads the catalogue. Partitions in its unreadable part have no name; `verify` reports the damage.
    pub(super) fn read(place: &OpenDirectory) -> Self {
        Self::read_to(place, u64::MAX)
    }

    /// Reads the catalogue up to an index, as if its log ended there.
    pub(super) fn read_to(place: &OpenDirectory, last: u64) -> Self {
        let mut names = Self::default();
        // The names that were read before an error are valid.
        let _read = place.walk(METADATA_SHARD, |visited| {
            for change in changes(visited, last) {
                if let ShardChange::CollectionPut(put) = change {
                    names.put(&put);
                }
            }
            ControlFlow::Continue(())
        });
        names
    }

    /// Returns a description of partitions in other shards that the catalogue no longer contains. Their numbers would
    /// be assigned again, and two collections would share a partition.
    pub(super) fn nameless(&self, place: &OpenDirectory, shards: &[u32]) -> Option<String> {
        for shard in shards.iter().filter(|shard| **shard != METADATA_SHARD) {
            let hosted = hosted(place, *shard);
            let lost: Vec<String> = hosted
                .iter()
                .filter(|partition| !self.by_partition.contains_key(partition))
                .map(u32::to_string)
                .collect();
            if !lost.is_empty() {
                return Some(format!("partitions {} of shard {shard}", lost.join(", ")));
            }
        }
        None
    }

    fn put(&mut self, put: &CollectionPut) {
        self.by_collection.insert(put.collection, put.name.clone());
        for place in &put.partitions {
            let name =
                Name { collection: put.name.clone(), number: place.number, shard: place.shard };
            self.by_partition.insert(place.partition, name);
        }
    }

    /// Returns the collection of a partition, and its number there.
    pub(super) fn of(&self, partition: u32) -> Option<(&str, u32)> {
        self.by_partition.get(&partition).map(|name| (name.collection.as_str(), name.number))
    }

    /// Returns the last name of a collection, or else its ID.
    pub(super) fn of_collection(&self, id: u32) -> String {
        self.by_collection.get(&id).map_or_else(|| format!("ID {id}"), |name| format!("'{name}'"))
    }

    /// Returns whether the node itself writes a collection.
    pub(super) fn is_internal(&self, id: u32) -> bool {
        self.by_collection.get(&id).is_some_and(|name| name.starts_with("__"))
    }

    /// Returns whether a collection has a partition in one of some shards.
    pub(super) fn has_partitions(&self, collection: &str, shards: &[u32]) -> bool {
        let mut names = self.by_partition.values();
        names.any(|name| name.collection == collection && shards.contains(&name.shard))
    }

    /// Returns the shards with partitions of collections, including dropped ones, in order.
    pub(super) fn shards(&self) -> Vec<u32> {
        let mut shards: Vec<u32> = self.by_partition.values().map(|name| name.shard).collect();
        shards.sort_unstable();
        shards.dedup();
        shards
    }
}

/// Returns the partitions of a shard, according to its log.
fn hosted(place: &OpenDirectory, shard: u32) -> BTreeSet<u32> {
    let mut hosted = BTreeSet::new();
    let _read = place.walk(shard, |visited| {
        for change in changes(visited, u64::MAX) {
            match change {
                ShardChange::PartitionPut(put) => hosted.insert(put.partition),
                ShardChange::PartitionDrop(drop) => hosted.remove(&drop.partition),
                ShardChange::CollectionPut(_) | ShardChange::Trim(_) => false,
            };
        }
        ControlFlow::Continue(())
    });
    // The cleaner may have removed the drop of a partition before the record that created it.
    if let Some(saved) = saved_catalog(place, shard) {
        hosted.retain(|partition| !saved.has_removed(*partition));
    }
    hosted
}

/// Returns the catalogue in the last checkpoint of a shard, if that can be read.
fn saved_catalog(place: &OpenDirectory, shard: u32) -> Option<Catalog> {
    let dir = place.dir().shard_path(shard);
    let names = place.disk().list(&dir).ok()?;
    let is_checkpoint = |name: &&str| name.rsplit('.').next() == Some("checkpoint");
    let checkpoints = names.iter().filter_map(|name| name.to_str()).filter(is_checkpoint);
    let (mut scan, mut buffer) = (CopyScan::default(), vec![0; 1 << 20]);
    for name in ["MANIFEST"].into_iter().chain(checkpoints) {
        let file = place.disk().open(&dir.join(name), Access::Read).ok()?;
        scan.file(name);
        let mut position = 0;
        while let count @ 1.. = file.read_at(position, &mut buffer).ok()? {
            scan.data(buffer.get(..count)?);
            position += count as u64;
        }
    }
    scan.finish()
}

/// Returns the metadata records of an entry, if its index is at most `last`.
fn changes(visited: &Visited<'_>, last: u64) -> Vec<ShardChange> {
    let Item::Entry(Entry { id, payload: Payload::Normal(write), is_void: false }) = visited.item
    else {
        return Vec::new();
    };
    let frames = write.frames.iter().filter(|frame| frame.partition == CONTROL_PARTITION);
    frames.filter(|_| id.index <= last).flat_map(changes_of).collect()
}

fn changes_of(frame: &Frame) -> Vec<ShardChange> {
    let Ok(records) = frame.batch.records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX)) else {
        return Vec::new();
    };
    let values = records.iter().filter_map(|record| record.ok()?.value);
    // No row names the copy of a move as its partition until the move has ended.
    let values = values.filter(|value| role_in(value).is_none_or(|role| role.phase().is_served()));
    values.filter_map(|value| ShardCommand::parse_record(value).ok()?.change).collect()
}
