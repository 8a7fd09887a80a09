//! Appends tombstones for expired keys.
//!
//! Readers stop seeing a key as soon as the log's time passes its expiry; the tombstone frees its
//! memory in the index. On an idle log the first tombstone also advances the log's time, so a key
//! expires at most about a second late. A mirror gets no tombstones, so an empty append advances
//! the time for its keys.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use prkdb_storage::{SweepPace, kv::state::Expired};
use prkdb_types::headers::Operation;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::{
    catalog::level_gate::has_previous_level, core::Node, outcome::WrittenKind, shards::ShardHandle,
};

/// Interval of checks for expired keys.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Pause before a sweep that may have been refused is retried.
const PAUSE: Duration = Duration::from_millis(20);
/// Requests whose tombstones wait in the queue of the shard together, and so share a sync.
const REQUESTS_AT_ONCE: usize = 500;
/// The longest wait for a batch.
const WRITE_LIMIT: Duration = Duration::from_secs(10);

/// Sweeps a shard until `stop`, as soon as it leads.
pub(super) async fn run(node: Arc<Node>, handle: Arc<ShardHandle>, stop: CancellationToken) {
    let mut leading = handle.leading();
    let mut pace = SweepPace::default();
    loop {
        let term = tokio::select! {
            () = stop.cancelled() => return,
            term = leading.wait_for(|term| *term != 0) => match term {
                Ok(term) => *term,
                Err(_) => return,
            },
        };
        let is_starting = !node.shards().is_open() || !has_previous_level(&node);
        let mut next_in = sweep(&node, &handle, &mut pace).await;
        if is_starting && is_due(&handle, handle.now_ms()) && !stop.is_cancelled() {
            // A shard can lead before the node accepts writes. Reads must wait for a sweep that was not refused.
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        handle.group.note_sweep(term);
        while let Some(pause) = next_in.filter(|_| !stop.is_cancelled()) {
            tokio::time::sleep(pause).await;
            next_in = sweep(&node, &handle, &mut pace).await;
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            _ = leading.changed() => {
                handle.group.note_no_sweeps();
                // A leader that is losing its majority refuses a sweep at once, and begins to take writes again.
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Returns whether a key has expired that has no tombstone yet.
fn is_due(handle: &ShardHandle, now_ms: i64) -> bool {
    handle.shard.next_expiry_ms().is_some_and(|next_ms| next_ms <= now_ms)
}

/// Appends the tombstones of the keys that expired first. Returns the pause before the next sweep, if there may be more.
async fn sweep(node: &Node, handle: &ShardHandle, pace: &mut SweepPace) -> Option<Duration> {
    let (now_ms, start) = (handle.now_ms(), Instant::now());
    let expired = pace.next(&handle.shard, now_ms);
    if !is_due(handle, now_ms) {
        return None;
    }
    let has_more = stream::iter(expired)
        .map(|expired| append(node, handle, expired))
        .buffer_unordered(REQUESTS_AT_ONCE)
        .fold(false, |any, is_appended| std::future::ready(any || is_appended))
        .await;
    if let Some(request) = handle.shard.append_for_mirror_expiry(now_ms) {
        let deadline = Some(Instant::now() + WRITE_LIMIT);
        if let Err(failure) = node.write(handle.number, request, deadline).await {
            debug!(shard = handle.number, %failure, "cannot expire the keys of a mirror; will retry");
        }
    }
    has_more.then(|| SweepPace::pause_after(start.elapsed()))
}

/// Appends the tombstones of one partition. Returns whether there were any.
async fn append(node: &Node, handle: &ShardHandle, expired: Expired) -> bool {
    let count = expired.keys.len();
    let request = expired.sweep(Operation::Expired);
    let deadline = Some(Instant::now() + WRITE_LIMIT);
    match node.write(handle.number, request, deadline).await {
        Ok(written) => {
            debug!(shard = handle.number, count, revision = written.revision, "keys expired");
            written.kind == WrittenKind::Appended
        }
        Err(failure) => {
            debug!(shard = handle.number, count, %failure, "cannot remove expired keys; will retry");
            false
        }
    }
}
