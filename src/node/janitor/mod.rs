//! Background work of a shard's leader: tombstones for expired keys ([`expiry`]), and removal of
//! old records ([`retention`]) and of partitions that have moved away ([`leftovers`]).
//!
//! All are entries of the log. Each replica later cleans the garbage from its own files, at the latest in a
//! [sweep](crate::sweep).

mod expiry;
mod leftovers;
mod retention;

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{core::Node, shards::ShardHandle};

pub(crate) use retention::check as trim_due;
pub use retention::trim;

/// Work that the leader of a shard repeats.
type Check = for<'a> fn(&'a Node, &'a ShardHandle) -> BoxFuture<'a, ()>;

/// Pauses, waits until this replica leads, and runs a check. Repeats that until the replica has stopped.
async fn repeat(node: Arc<Node>, handle: Arc<ShardHandle>, pause: Duration, check: Check) {
    let mut leading = handle.leading();
    loop {
        tokio::time::sleep(pause).await;
        if leading.wait_for(|term| *term != 0).await.is_err() {
            return;
        }
        check(&node, &handle).await;
    }
}

/// Starts this work, until `stop`.
pub(super) fn start(
    node: &Arc<Node>,
    handle: &Arc<ShardHandle>,
    stop: &CancellationToken,
) -> Vec<JoinHandle<()>> {
    handle.group.note_sweep(0);
    let mut tasks =
        vec![tokio::spawn(expiry::run(Arc::clone(node), Arc::clone(handle), stop.clone()))];
    let mut every = |pause, check: Check| {
        let checks = repeat(Arc::clone(node), Arc::clone(handle), pause, check);
        tasks.push(tokio::spawn(stop.clone().run_until_cancelled_owned(checks).map(drop)));
    };
    if !node.config().pauses_retention {
        every(retention::CHECK_INTERVAL, |node, handle| Box::pin(retention::check(node, handle)));
    }
    let pause = leftovers::CHECK_INTERVAL;
    every(pause, |node, handle| Box::pin(leftovers::remove_all(node, handle)));
    every(2 * pause, |node, handle| Box::pin(leftovers::tend_splits(node, handle)));
    let sweeps = crate::sweep::repeat(Arc::clone(node), Arc::clone(handle));
    tasks.push(tokio::spawn(stop.clone().run_until_cancelled_owned(sweeps).map(drop)));
    tasks
}
