//! Creating and dropping collections, by entries of the metadata shard and of the shards concerned.
//!
//! The row in the metadata shard is written first; then the shards get commands to host or drop the
//! partitions. Each command is idempotent by subject and version, so [`reconcile`] or a repeated
//! request can finish an interrupted change.

use std::{collections::BTreeSet, sync::Arc};

use prkdb_storage::kv::catalog::{CollectionEntry, NumbersGone};
use prkdb_types::{
    CollectionName, CollectionSettings, ErrorCode, Placement, ShardCommand, command::PartitionPlace,
};

use super::{
    Node,
    outcome::{Failure, Outcome},
};

/// The metadata shard.
const METADATA: u32 = 0;
/// Number of commands in one entry: those of a large collection need several.
const COMMANDS_AT_ONCE: usize = 4096;

/// Reads the name of a collection.
///
/// # Errors
/// [`ErrorCode::InvalidArgument`].
pub fn parse_name(name: &str) -> Result<CollectionName, Failure> {
    CollectionName::parse(name).map_err(|error| Failure::new(error.code(), error.to_string()))
}

async fn propose(node: &Node, shard: u32, commands: Vec<ShardCommand>) -> Result<(), Failure> {
    if commands.is_empty() {
        return Ok(());
    }
    node.command(shard, commands).await
}

/// Gives every partition from `from` on a number and a shard.
pub fn place(node: &Node, settings: &CollectionSettings, from: u32) -> Vec<PartitionPlace> {
    let first = node.catalog().next_partition();
    let data_shards = u32::try_from(node.shards().len()).unwrap_or(u32::MAX).saturating_sub(1);
    (from..settings.partitions)
        .map(|number| PartitionPlace {
            partition: first + (number - from),
            number,
            shard: match settings.placement {
                Placement::Spread => 1 + number % data_shards.max(1),
                Placement::Colocated => 1,
            },
        })
        .collect()
}

/// Writes one row of the catalogue.
pub async fn put_row(node: &Node, row: &CollectionEntry) -> Result<(), Failure> {
    propose(node, METADATA, vec![row.command()]).await
}

/// Sends the shards the commands for a row that they have not applied yet.
pub async fn update_shards(node: &Node, row: &CollectionEntry) -> Result<(), Failure> {
    let shards: BTreeSet<u32> = row.partitions.iter().map(|place| place.shard).collect();
    for number in shards {
        let hosted = node.shard(number)?.shard.catalog();
        let commands: Vec<ShardCommand> = row
            .partitions
            .iter()
            .filter(|place| place.shard == number)
            .filter(|place| hosted.partition_version(place.partition) < row.version)
            .filter(|place| !row.is_dropped || hosted.partitions.contains_key(&place.partition))
            .map(|place| row.partition_command(place))
            .collect();
        for some in commands.chunks(COMMANDS_AT_ONCE) {
            // The row is already written, and a retry or the next start finishes the change. A
            // failure here must therefore not report "not applied".
            propose(node, number, some.to_vec())
                .await
                .map_err(|failure| Failure { outcome: Outcome::Unknown, ..failure })?;
        }
    }
    Ok(())
}

/// The failure when all ids are used up.
pub fn numbers_gone(gone: NumbersGone) -> Failure {
    Failure::new(ErrorCode::Overloaded, gone.to_string())
}

/// Returns the row of a new collection. The caller has [`Node::lead_catalog`].
pub(super) fn new_row(
    node: &Node,
    name: CollectionName,
    settings: CollectionSettings,
) -> Result<CollectionEntry, Failure> {
    let catalog = node.catalog();
    catalog.check_collections_left().map_err(numbers_gone)?;
    catalog.check_partitions_left(settings.partitions).map_err(numbers_gone)?;
    let mut partitions = place(node, &settings, 0);
    if name.as_str() == super::security::COLLECTION {
        // Every node needs the users, and every node has the metadata shard.
        partitions.iter_mut().for_each(|place| place.shard = METADATA);
    }
    Ok(CollectionEntry {
        id: catalog.next_collection(),
        version: 1,
        name,
        settings,
        created_ms: node.clock().wall_ms(),
        partitions,
        is_dropped: false,
    })
}

/// Returns the next version of a row, with places for added partitions. The caller has [`Node::lead_catalog`].
pub fn resized_row(
    node: &Node,
    known: &CollectionEntry,
    settings: CollectionSettings,
) -> Result<CollectionEntry, Failure> {
    let now = known.settings.partitions;
    node.catalog()
        .check_partitions_left(settings.partitions.saturating_sub(now))
        .map_err(numbers_gone)?;
    let mut row = CollectionEntry { version: known.version + 1, settings, ..known.clone() };
    row.partitions.extend(place(node, &settings, now));
    Ok(row)
}

/// Creates a collection; returns its row and whether it is new.
pub async fn create(
    node: &Node,
    name: CollectionName,
    settings: CollectionSettings,
) -> Result<(CollectionEntry, bool), Failure> {
    let _one_at_a_time = node.lead_catalog().await?;
    let catalog = node.catalog();
    if let Some(known) = catalog.by_name(&name) {
        if known.settings != settings {
            let message = format!("collection '{}' exists with other settings", name.as_str());
            return Err(Failure::new(ErrorCode::CollectionExists, message)
                .with_hint(format!("prkdb collection describe {}", name.as_str())));
        }
        // A creation that was interrupted is finished by the same request.
        update_shards(node, known).await?;
        return Ok((known.clone(), false));
    }
    let row = new_row(node, name, settings)?;
    put_row(node, &row).await?;
    update_shards(node, &row).await?;
    Ok((row, true))
}

/// Creates the collection `default` on a node that has no collection yet.
///
/// # Errors
/// A [`Failure`] of one of its writes.
pub async fn ensure_default(node: &Node) -> Result<(), Failure> {
    if !node.catalog().collections.is_empty() {
        return Ok(());
    }
    let settings = CollectionSettings {
        partitioner: node.config().partitioner,
        ..CollectionSettings::with_partitions(node.config().partitions)
    };
    settings.check().map_err(|error| Failure::new(error.code(), error.to_string()))?;
    create(node, CollectionName::default_name(), settings).await.map(drop)
}

/// Creates an internal collection, unless it exists.
///
/// # Errors
/// A [`Failure`] of one of its writes.
pub async fn ensure_internal(
    node: &Arc<Node>,
    name: &str,
    settings: CollectionSettings,
) -> Result<(), Failure> {
    let (work, name) = (Arc::clone(node), parse_name(name)?);
    if node.catalog().by_name(&name).is_some() {
        return Ok(());
    }
    outlive(async move { create(&work, name, settings).await }).await.map(drop)
}

/// Makes the shards match the catalogue, which finishes interrupted changes.
///
/// # Errors
/// A [`Failure`] of one of its writes.
pub async fn reconcile(node: &Node) -> Result<(), Failure> {
    let _one_at_a_time = node.lead_catalog().await?;
    for row in node.catalog().collections.values() {
        update_shards(node, row).await?;
    }
    Ok(())
}

/// Completes a change of the catalogue even if the call is cancelled: the lock must be held while
/// an entry is pending.
pub async fn outlive<T: Send + 'static>(
    change: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> Result<T, Failure> {
    let stopped = || Failure::unknown("the node stopped before the catalogue was changed");
    tokio::spawn(change).await.unwrap_or_else(|_| Err(stopped()))
}

/// Drops a collection.
pub async fn drop_collection(node: &Node, name: &CollectionName) -> Result<(), Failure> {
    let _one_at_a_time = node.lead_catalog().await?;
    let catalog = node.catalog();
    let is_live = catalog.by_name(name).is_some();
    let mut gone = catalog
        .collections
        .values()
        .filter(|row| row.is_dropped && row.name.folded() == name.folded());
    if !is_live && let Some(row) = gone.next_back() {
        // A drop that was interrupted is finished by the same request.
        update_shards(node, row).await?;
    }
    let route = node.route(name.as_str())?;
    let row = CollectionEntry {
        version: route.collection.version + 1,
        is_dropped: true,
        ..route.collection.clone()
    };
    put_row(node, &row).await?;
    update_shards(node, &row).await
}
