//! The only way to create, change and drop a collection.
//!
//! A change takes the catalogue's lock, is decided (`decide`), and is written: first its row in the metadata shard,
//! then the commands for the shards with its partitions (`turn`, `shards`). Each command is idempotent by subject and version,
//! so a repeated request or the leader's `upkeep` can finish an interrupted change.
//!
//! `partitions` checks ranges and chooses shards. `forget` removes the rows of dropped collections, and `names` keeps their
//! offsets from being reused. Splits and moves are in `reshape`, which writes their rows with the same `Turn`.

mod decide;
mod declaration;
mod definition;
mod forget;
pub(crate) mod level_gate;
pub(crate) mod levels;
mod mirror;
mod names;
mod partitions;
pub(crate) mod shards;
#[cfg(test)]
mod tests;
mod turn;
mod upkeep;

use std::sync::Arc;

pub use decide::altered;
pub use declaration::Declaration;
pub(crate) use definition::define_here;
pub use definition::{Definition, define};
pub use mirror::{Ending, Original};
pub use partitions::range_layout;
pub(crate) use partitions::{ShardChoice, check_split_key, next_partition, refused};
use prkdb_storage::kv::{
    catalog::CollectionEntry, compaction::Properties, layout::Layout, mirror::Mirror,
};
use prkdb_types::{CollectionChanges, CollectionName, CollectionSettings};
pub(crate) use shards::Confirmed;
pub(crate) use shards::write_commands;
pub(crate) use turn::Turn;
pub(crate) use upkeep::{announce_renames, keep};

use self::decide::Decision;
use crate::{Node, outcome::Failure};

/// A change of one collection.
#[derive(Clone, Debug)]
pub enum Change {
    /// Creates the collection, unless it exists with these settings.
    Create(CollectionSettings),
    /// As `Create`, with some properties, and with ranges or the mark of a movable collection.
    CreateWith(CollectionSettings, Properties, Layout),
    /// Lets its partitions move to other shards.
    MarkMovable,
    /// Changes some settings.
    Alter {
        changes: CollectionChanges,
        /// Properties to set; the others stay.
        properties: Properties,
    },
    /// Sets all settings and properties, if the row is still the one that the caller has read.
    Define(Definition),
    /// As `Define`, from a client: the node checks that the settings may follow those of the row.
    Declare(Declaration),
    /// Keeps all partitions in the first data shard, where they must be already.
    Colocate,
    /// Creates a mirror of a source, or gives it the current settings of its original.
    Mirror(Mirror, Original),
    /// Ends a mirror, unless it has ended.
    Promote(Ending),
    Rename(CollectionName),
    Drop {
        /// The next collection with its name does not continue after its offsets.
        reuses_offsets: bool,
    },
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
    to_the_end(async move {
        let mut turn = Turn::take(&node).await?;
        let reuses_offsets = matches!(change, Change::Drop { reuses_offsets: true });
        match decide::decide(&node, &name, change)? {
            Decision::Write(row, properties) => {
                partitions::check_layout(&node, &row, properties.as_ref())?;
                Ok((Box::pin(turn.write_change(row, properties, reuses_offsets)).await?, true))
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
    })
    .await
}

/// Runs a change in a task of its own: the catalogue's lock must be held while an entry is pending.
pub(crate) fn to_the_end<T: Send + 'static>(
    change: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> impl Future<Output = Result<T, Failure>> {
    let stopped = |_| Err(Failure::unknown("the node stopped before the catalogue was changed"));
    let task = tokio::spawn(change);
    async move { task.await.unwrap_or_else(stopped) }
}

/// Decides a change as [`change`] does, and does not make it. Returns the row and the properties that the collection
/// would have, and whether they are new.
///
/// # Errors
/// [`prkdb_types::ErrorCode::NotLeader`] unless this node leads the metadata shard; the reason why the change would be
/// refused.
pub async fn preview(
    node: &Arc<Node>,
    name: &CollectionName,
    change: Change,
) -> Result<(CollectionEntry, Properties, bool), Failure> {
    node.check_leads(0)?;
    node.catch_up_catalog().await?;
    let (row, properties, is_changed) = match decide::decide(node, name, change)? {
        Decision::Write(row, properties) => {
            partitions::check_layout(node, &row, properties.as_ref())?;
            (row, properties, true)
        }
        Decision::Unchanged(row) => (row, None, false),
        Decision::AlreadyDropped(_, not_found) => return Err(not_found),
    };
    let properties = properties.or_else(|| node.catalog().properties.get(&row.id).cloned());
    Ok((row, properties.unwrap_or_default(), is_changed))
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
