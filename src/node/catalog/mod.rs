//! The only way to create, change and drop a collection.
//!
//! A change takes the catalogue's lock, is decided (`decide`), and is written: first its row in the metadata shard,
//! then the commands for the shards with its partitions (`turn`). Each command is idempotent by subject and version,
//! so a repeated request or the leader's `upkeep` can finish an interrupted change.

mod decide;
mod definition;
#[cfg(test)]
mod tests;
mod turn;
mod upkeep;

use std::sync::Arc;

pub(crate) use definition::define_here;
pub use definition::{Definition, define};
use prkdb_storage::kv::catalog::CollectionEntry;
use prkdb_types::{Cleanup, CollectionChanges, CollectionName, CollectionSettings};
pub(crate) use turn::Turn;
pub(crate) use upkeep::{announce_renames, keep};

use self::decide::Decision;
use crate::{Node, cluster::LEVEL_OF_PROPERTIES, outcome::Failure};

/// A change of one collection.
#[derive(Clone, Debug)]
pub enum Change {
    /// Creates the collection, unless it exists with these settings.
    Create(CollectionSettings),
    /// Changes some settings.
    Alter {
        changes: CollectionChanges,
        cleanup: Option<Cleanup>,
        /// Lets producers choose the partition of a key.
        client_partitioner: bool,
    },
    /// Sets all settings and properties, if the row is still the one that the caller has read.
    Define(Definition),
    Rename(CollectionName),
    Drop,
}

/// Reads the name of a collection.
///
/// # Errors
/// [`ErrorCode::InvalidArgument`].
pub fn parse_name(name: &str) -> Result<CollectionName, Failure> {
    CollectionName::parse(name).map_err(|error| Failure::new(error.code(), error.to_string()))
}

/// Changes a collection; returns its row, and whether this call changed it.
///
/// The change goes on if the call is cancelled: the lock must be held while an entry is pending.
///
/// # Errors
/// [`prkdb_types::ErrorCode::NotLeader`] unless this node leads the metadata shard; the reason why the change is
/// refused; the errors of its writes.
pub async fn change(
    node: &Arc<Node>,
    name: CollectionName,
    change: Change,
) -> Result<(CollectionEntry, bool), Failure> {
    let node = Arc::clone(node);
    let changing = tokio::spawn(async move {
        let mut turn = Turn::take(&node).await?;
        if matches!(change, Change::Rename(_)) {
            // Without the level, the rename is not counted.
            let _older_nodes = node
                .cluster()
                .require_level(&turn, LEVEL_OF_PROPERTIES, "a count of renames")
                .await;
        }
        match decide::decide(&node, &name, change)? {
            Decision::Write(row, properties) => {
                turn.write_change(&row, properties).await?;
                Ok((row, true))
            }
            Decision::Unchanged(row) => {
                turn.update_shards(&row).await?;
                Ok((row, false))
            }
            Decision::AlreadyDropped(row, not_found) => {
                turn.update_shards(&row).await?;
                Err(not_found)
            }
        }
    });
    let stopped = || Failure::unknown("the node stopped before the catalogue was changed");
    changing.await.unwrap_or_else(|_| Err(stopped()))
}

/// Creates a collection; returns its row, and whether it is new.
pub async fn create(
    node: &Arc<Node>,
    name: CollectionName,
    settings: CollectionSettings,
) -> Result<(CollectionEntry, bool), Failure> {
    change(node, name, Change::Create(settings)).await
}

/// Creates an internal collection, unless it exists.
pub(crate) async fn ensure_internal(
    node: &Arc<Node>,
    name: &str,
    settings: CollectionSettings,
) -> Result<(), Failure> {
    let name = parse_name(name)?;
    if node.catalog().by_name(&name).is_some() {
        return Ok(());
    }
    create(node, name, settings).await.map(drop)
}
