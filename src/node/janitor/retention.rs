//! Removes the oldest records of partitions, for retention and for `truncate`.
//!
//! With a key index, each key whose latest record would be removed first gets a tombstone,
//! conditional on its version. Only then does the log start advance.

use std::{sync::Arc, time::Duration};

use prkdb_storage::{TrimPoint, sequencer::WriteRequest};
use prkdb_types::headers::Operation;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::{BYTES_AT_ONCE, KEYS_AT_ONCE, next_check};
use crate::{
    core::Node,
    outcome::{Failure, Outcome, WrittenKind},
    shards::ShardHandle,
};

/// Interval of checks for partitions beyond their retention.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of keys that one step examines.
const EXAMINED_AT_ONCE: usize = 20_000;

/// Trims a shard until `stop`.
pub(super) async fn run(node: Arc<Node>, handle: Arc<ShardHandle>, stop: CancellationToken) {
    let mut leading = handle.leading();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            leads = next_check(&mut leading, CHECK_INTERVAL) => if !leads { return },
        }
        // Ages use the log's time, even without writes, so that setting the clock forward removes nothing.
        let now_ms = handle.log_time.now().ms.max(handle.shard.log_time_ms());
        for past_retention in handle.shard.past_retention(now_ms) {
            let partition = (past_retention.partition, past_retention.collection);
            let trimmed = tokio::select! {
                () = stop.cancelled() => return,
                trimmed = trim(&node, &handle, partition, (past_retention.begun, past_retention.point)) => trimmed,
            };
            if let Err(failure) = trimmed {
                debug!(shard = handle.number, partition = past_retention.partition, %failure, "cannot trim a partition; will retry");
            }
        }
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
    (partition, collection): (u32, u32),
    (begun, point): (Option<u64>, TrimPoint),
) -> Result<(), Failure> {
    let mut has_written = false;
    let place = (partition, collection);
    let written = async {
        sweep_before(node, handle, place, point.log_start, &mut has_written).await?;
        let Some(point) = handle.shard.still_to_trim(partition, begun, point) else {
            return Ok(None);
        };
        let request = WriteRequest::trim(partition, point, node.clock().wall_ms());
        node.write(handle.number, request, None).await.map(Some)
    };
    let written = written.await;
    // Deleted keys stay deleted.
    let in_part = |failure: Failure| {
        let outcome = if has_written { Outcome::Unknown } else { failure.outcome };
        Failure { outcome, ..failure }
    };
    let written = written.map_err(in_part)?;
    let (log_start, revision) = (point.log_start, written.map(|written| written.revision));
    debug!(shard = handle.number, partition, log_start, revision, "trimmed");
    Ok(())
}

async fn sweep_before(
    node: &Node,
    handle: &ShardHandle,
    place: (u32, u32),
    log_start: u64,
    has_written: &mut bool,
) -> Result<(), Failure> {
    let (partition, collection) = place;
    let mut after: Option<Vec<u8>> = None;
    loop {
        let at_once = (EXAMINED_AT_ONCE, KEYS_AT_ONCE, BYTES_AT_ONCE);
        let (found, last) = handle.shard.keys_before(place, log_start, after.as_deref(), at_once);
        if !found.keys.is_empty() {
            let (keys, reason) = (found.keys, Operation::Trimmed);
            let request = WriteRequest::Sweep { partition, collection, keys, reason };
            let written = node.write(handle.number, request, None).await?;
            *has_written |= written.kind == WrittenKind::Appended;
        }
        let Some(last) = last else { return Ok(()) };
        after = Some(last);
        // Others get their turn.
        tokio::task::yield_now().await;
    }
}
