//! Passes a stored row on to the data shards that have its partitions. It needs no lock: commands have versions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use futures_util::future::join_all;
use prkdb_driver::signal::lock;
use prkdb_storage::{
    bug::bug,
    kv::{
        catalog::{Catalog, CollectionEntry},
        layout::role_in,
    },
    sequencer::{Reshape, WriteRequest},
};
use prkdb_types::{
    ShardCommand,
    command::{PartitionPlace, ShardChange},
};
use tokio::time::Instant;

use super::turn::WRITE_TIME_MAX;
use crate::{Node, fence, forward, outcome::Failure};

/// Number of commands in one entry: those of a large collection need several, and those of all ranges fit.
const COMMANDS_AT_ONCE: usize = 4096;
/// Number of partitions that one entry creates with a gap, which takes many frames after a recovery by an older version.
const GAPS_AT_ONCE: usize = 32;

/// By shard and collection, the version of the row that a shard on other nodes has confirmed.
#[derive(Debug, Default)]
pub(crate) struct Confirmed(Mutex<BTreeMap<(u32, u32), u64>>);

impl Confirmed {
    /// Forgets all: a recovery may take shards back to before they confirmed.
    pub(crate) fn forget(&self) {
        lock(&self.0).clear();
    }

    /// Removes the collections that the catalogue has forgotten.
    pub(super) fn follow(&self, catalog: &Catalog) {
        lock(&self.0).retain(|(_, id), _| catalog.collections.contains_key(id));
    }
}

/// Returns the commands of a row for a shard, without those that it is known to have applied.
pub(super) fn missing_commands(node: &Node, row: &CollectionEntry, shard: u32) -> Vec<Bytes> {
    if lock(&node.confirmed_rows.0)
        .get(&(shard, row.id))
        .is_some_and(|version| *version >= row.version)
    {
        return Vec::new();
    }
    let hosted = node.shards().get(shard).map(|handle| handle.shard.catalog());
    let is_missing = |place: &PartitionPlace| {
        place.shard == shard
            && hosted.as_ref().is_none_or(|it| it.partition_version(place.partition) < row.version)
    };
    row.all_places().filter(is_missing).map(|place| row.partition_record(&place)).collect()
}

/// Lets one shard apply a row, here or at its leader.
pub(crate) async fn update_one(
    node: &Node,
    row: &CollectionEntry,
    shard: u32,
) -> Result<(), Failure> {
    for some in missing_commands(node, row, shard).chunks(COMMANDS_AT_ONCE) {
        send(node, shard, some.to_vec()).await?;
    }
    if node.shards().get(shard).is_none() {
        let mut confirmed = lock(&node.confirmed_rows.0);
        let version = confirmed.entry((shard, row.id)).or_default();
        *version = row.version.max(*version);
    }
    Ok(())
}

/// Lets a shard apply commands, here or at its leader.
pub(crate) async fn send(node: &Node, shard: u32, records: Vec<Bytes>) -> Result<(), Failure> {
    match node.leader_elsewhere(shard) {
        Some(leader) => forward::catalog::commands(node, &leader, shard, records).await,
        None => write_commands(node, shard, records, Instant::now() + WRITE_TIME_MAX).await,
    }
}

/// Lets some shards apply a row, all at once. Fails only for a shard that serves a partition of the row: the target of
/// a move may be gone for good.
pub(crate) async fn update(
    node: &Node,
    row: &CollectionEntry,
    shards: BTreeSet<u32>,
) -> Result<(), Failure> {
    let first = failed_updates(node, row, shards).await.into_values().next();
    first.map_or(Ok(()), Err)
}

/// As [`update`], and returns the failure of each shard.
pub(super) async fn failed_updates(
    node: &Node,
    row: &CollectionEntry,
    shards: BTreeSet<u32>,
) -> BTreeMap<u32, Failure> {
    let results = join_all(shards.iter().map(|shard| update_one(node, row, *shard))).await;
    let serves = |shard: u32| row.partitions.iter().any(|place| place.shard == shard);
    let served = shards.into_iter().zip(results).filter(|(shard, _)| serves(*shard));
    served.filter_map(|(shard, result)| Some((shard, result.err()?))).collect()
}

/// Writes commands for partitions to a shard that this node leads, unless it has applied them.
pub(crate) async fn write_commands(
    node: &Node,
    shard: u32,
    mut records: Vec<Bytes>,
    deadline: Instant,
) -> Result<(), Failure> {
    let hosted = node.shard(shard)?.shard.catalog();
    let is_applied = |command: ShardCommand| {
        u32::try_from(command.id)
            .is_ok_and(|partition| hosted.partition_version(partition) >= command.version)
    };
    records.retain(|record| !ShardCommand::parse_record(record).is_ok_and(is_applied));
    let host = |records, first_offset| {
        let request = WriteRequest::Reshape(Arc::new(Reshape::Host { records, first_offset }));
        node.write(shard, request, Some(deadline))
    };
    let creates = |record: &Bytes| collection_of_new_partition(&hosted, record);
    if node.fencing().number() > 0
        && records.iter().any(|it| creates(it).is_some())
        && !bug!(NewPartitionWithoutGap)
    {
        node.catch_up_catalog().await?;
        let (catalog, mut by_offset) = (node.catalog(), BTreeMap::<u64, Vec<Bytes>>::new());
        for record in records {
            let row = creates(&record).and_then(|id| catalog.collections.get(&id));
            by_offset.entry(row.map_or(0, |row| first_offset(node, row))).or_default().push(record);
        }
        records = by_offset.remove(&0).unwrap_or_default();
        for (offset, new) in by_offset {
            for some in new.chunks(GAPS_AT_ONCE) {
                host(some.to_vec(), offset).await?;
            }
        }
    }
    if !records.is_empty() {
        host(records, 0).await?;
    }
    Ok(())
}

/// Returns where a new partition starts after a rewind. The catalogue may have lost a partition with the same name and number,
/// in which clients still hold offsets.
fn first_offset(node: &Node, row: &CollectionEntry) -> u64 {
    let loss = node.last_loss(|shard| shard == 0);
    if !row.gets_gaps() {
        0
    } else if bug!(NewCollectionAfterRestoreWithoutGap) && loss == node.fencing().get().restored {
        row.layout.floor
    } else {
        row.layout.floor.max(fence::offset_after(loss))
    }
}

/// Returns the collection in which a command creates an empty partition. A partition that comes from a split or a move does not
/// count, because it takes its offsets from its source.
fn collection_of_new_partition(hosted: &Catalog, record: &[u8]) -> Option<u32> {
    let ShardChange::PartitionPut(put) = ShardCommand::parse_record(record).ok()?.change? else {
        return None;
    };
    let role = role_in(record).unwrap_or_default();
    let has_source = role.is_split || role.parent.is_some() || !role.phase().is_served();
    (!has_source && !hosted.has_hosted(put.partition)).then_some(put.collection)
}
