//! Removes the oldest records of partitions, for retention and for `truncate`.
//!
//! With a key index, each key whose latest record would be removed first gets a tombstone,
//! conditional on its version. Only then does the log start advance.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use prkdb_storage::{PastRetention, TrimPoint};
use tracing::debug;

use crate::{
    core::Node,
    outcome::{Failure, Outcome},
    reshape::lineage::trim_records,
    shards::ShardHandle,
};

/// Interval of checks for partitions beyond their retention.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Partitions with keys that are trimmed at the same time, so that their writes share a sync.
const PARTITIONS_AT_ONCE: usize = 32;

/// Trims the partitions of a shard that are beyond their retention.
pub(crate) async fn check(node: &Node, handle: &ShardHandle) {
    // Ages use the log's time, even without writes, so that setting the clock forward removes nothing.
    let mut due = handle.shard.past_retention(handle.now_ms());
    for request in handle.shard.trim_together(&mut due, node.clock().wall_ms()) {
        if let Err(failure) = node.write(handle.number, request, None).await {
            debug!(shard = handle.number, %failure, "cannot trim partitions; will retry");
        }
    }
    let one = |past| retain(node, handle, past);
    stream::iter(due).for_each_concurrent(PARTITIONS_AT_ONCE, one).await;
}

async fn retain(node: &Node, handle: &ShardHandle, past: PastRetention) {
    let PastRetention { partition, collection, begun, point } = past;
    if let Err(failure) = trim(node, handle, (partition, collection), (begun, point)).await {
        debug!(shard = handle.number, partition, %failure, "cannot trim a partition; will retry");
    }
}

/// Trims a partition, keys first, given its first offset when the trim point was found.
///
/// # Errors
/// Errors of the writes; some may be done then.
///
/// Cancel safety: each write is valid by itself.
pub async fn trim(
    node: &Node,
    handle: &ShardHandle,
    place: (u32, u32),
    planned: (Option<u64>, TrimPoint),
) -> Result<(), Failure> {
    // Any trim of a child removes all that it has inherited. The node's own records at its start are no reason for that.
    let is_child = handle.shard.settled(place.0).is_some();
    let loses_record = || handle.shard.has_user_record_before(place.0, planned.1.log_start);
    if is_child && !loses_record()? {
        return Ok(());
    }
    let inherited = crate::reshape::lineage::before_trim(node, handle, place.0).await;
    inherited.map_err(|failure| Failure { outcome: Outcome::Unknown, ..failure })?;
    trim_records(node, handle, place, planned).await
}
