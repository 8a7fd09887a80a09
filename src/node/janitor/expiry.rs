//! Appends tombstones for expired keys.
//!
//! Readers stop seeing a key as soon as the log's time passes its expiry; the tombstone frees its
//! memory in the index. On an idle log the first tombstone also advances the log's time, so a key
//! expires at most about a second late.

use std::{sync::Arc, time::Duration};

use prkdb_storage::sequencer::WriteRequest;
use prkdb_types::headers::Operation;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::{BYTES_AT_ONCE, KEYS_AT_ONCE};
use crate::{core::Node, outcome::WrittenKind, shards::ShardHandle};

/// Interval of checks for expired keys.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two batches, so that other writes proceed: at most 50,000 keys a second.
const PAUSE: Duration = Duration::from_millis(20);
/// The longest wait for a batch.
const WRITE_LIMIT: Duration = Duration::from_secs(10);

/// Sweeps a shard until `stop`, as soon as it leads.
pub(super) async fn run(node: Arc<Node>, handle: Arc<ShardHandle>, stop: CancellationToken) {
    let mut leading = handle.leading();
    loop {
        let term = tokio::select! {
            () = stop.cancelled() => return,
            term = leading.wait_for(|term| *term != 0) => match term {
                Ok(term) => *term,
                Err(_) => return,
            },
        };
        let mut has_more = sweep(&node, &handle).await;
        handle.group.note_sweep(term);
        while has_more && !stop.is_cancelled() {
            tokio::time::sleep(PAUSE).await;
            has_more = sweep(&node, &handle).await;
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            _ = leading.changed() => {}
        }
    }
}

/// Appends one batch of tombstones. Returns whether there may be more.
async fn sweep(node: &Node, handle: &ShardHandle) -> bool {
    let now_ms = handle.log_time.now().ms.max(handle.shard.log_time_ms());
    if handle.shard.next_expiry_ms().is_none_or(|next_ms| next_ms > now_ms) {
        return false;
    }
    let Some(expired) = handle.shard.expired(now_ms, KEYS_AT_ONCE, BYTES_AT_ONCE) else {
        return false;
    };
    let count = expired.keys.len();
    let request = WriteRequest::Sweep {
        partition: expired.partition,
        collection: expired.collection,
        keys: expired.keys,
        reason: Operation::Expired,
    };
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
