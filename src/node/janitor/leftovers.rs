//! Removes partitions that have moved away, the copies of cancelled moves, and what splits leave behind.
//!
//! The keys of such a partition share an index with those of other partitions. They leave it in small steps, so that no write waits long.

use std::time::Duration;

use bytes::Bytes;
use prkdb_storage::kv::role::Phase;
use tracing::debug;

use crate::{
    core::Node,
    outcome::Failure,
    reshape::lineage::{self, Settling},
    shards::ShardHandle,
};

/// Interval of checks for such partitions.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Number of keys that one step examines.
const EXAMINED_AT_ONCE: usize = 8192;

/// Removes the leftovers of a shard.
pub(super) async fn remove_all(node: &Node, handle: &ShardHandle) {
    let catalog = handle.shard.catalog();
    let gone = catalog.reshaping().filter(|(_, phase)| *phase == Phase::Gone);
    for place in gone.map(|(put, _)| (put.partition, put.collection)).collect::<Vec<_>>() {
        if let Err(failure) = remove(node, handle, place).await {
            debug!(shard = handle.number, partition = place.0, %failure, "cannot remove a partition that has left; will retry");
        }
    }
}

/// Removes what the children of splits in a shard and their ancestors no longer need.
pub(super) async fn tend_splits(node: &Node, handle: &ShardHandle) {
    if let Err(failure) = Box::pin(lineage::tend(node, handle, Settling::WhenDue)).await {
        debug!(shard = handle.number, %failure, "cannot remove old records of a split; will retry");
    }
}

async fn remove(node: &Node, handle: &ShardHandle, place: (u32, u32)) -> Result<(), Failure> {
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let (request, last) = handle.shard.forgetting(place, after, EXAMINED_AT_ONCE);
        node.write(handle.number, request, None).await?;
        next = last;
    }
    Ok(())
}
