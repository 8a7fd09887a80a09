//! Background work of a shard's leader: tombstones for expired keys ([`expiry`]), and removal of
//! old records ([`retention`]) and of partitions that have moved away ([`leftovers`]).
//!
//! All are entries of the log. Each replica's driver later cleans the garbage from its own files.

mod expiry;
mod leftovers;
mod retention;

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use super::{core::Node, shards::ShardHandle};

pub use retention::trim;

/// Waits for the next check, and until this replica leads. Returns false once it has stopped.
async fn next_check(leading: &mut watch::Receiver<u64>, every: Duration) -> bool {
    tokio::time::sleep(every).await;
    leading.wait_for(|term| *term != 0).await.is_ok()
}

/// Starts this work, until `stop`.
pub(super) fn start(
    node: &Arc<Node>,
    handle: &Arc<ShardHandle>,
    stop: &CancellationToken,
) -> Vec<JoinHandle<()>> {
    handle.group.note_sweep(0);
    let expiry = expiry::run(Arc::clone(node), Arc::clone(handle), stop.clone());
    let retention = retention::run(Arc::clone(node), Arc::clone(handle), stop.clone());
    let leftovers = leftovers::run(Arc::clone(node), Arc::clone(handle), stop.clone());
    let splits = leftovers::tend_splits(Arc::clone(node), Arc::clone(handle), stop.clone());
    vec![
        tokio::spawn(expiry),
        tokio::spawn(retention),
        tokio::spawn(leftovers),
        tokio::spawn(splits),
    ]
}
