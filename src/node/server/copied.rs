//! A start from copied files, which may be older than what the node has acknowledged.
//!
//! The replicas of a copy count as [truncated](super::truncated). That is not stored: the file `BIRTH` marks the directory as
//! a copy until a leader or a recovery has confirmed every replica.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use prkdb_storage::{bug::bug, dir::DataDir};
use tracing::{info, warn};

use crate::{
    Node,
    tasks::{Next, Task, Tasks},
    threads::off_runtime,
};

/// A copy checks at this interval whether its replicas are confirmed.
const PAUSE: Duration = Duration::from_millis(100);

impl Node {
    /// Returns whether the data directory is a copy that is not confirmed yet.
    pub(crate) fn is_copy(&self) -> bool {
        self.is_copy.load(Relaxed)
    }
}

/// Finds out whether the directory is a copy, before its logs are opened.
pub(super) fn detect(node: &Node, directory: &DataDir) {
    let is_copy = DataDir::is_copy(node.disk(), directory.path()) && !bug!(CopyTrusted);
    node.is_copy.store(is_copy, Relaxed);
}

/// Renews the file `BIRTH` of an original directory. Call it after the logs have opened, so that a refused start changes nothing.
pub(super) async fn renew(node: &Arc<Node>, directory: &Arc<DataDir>) {
    if !node.is_copy() {
        mark_original(node, directory).await;
    }
}

/// Accepts the files of a copy if all its replicas are confirmed.
pub(super) async fn accept_if_confirmed(node: &Arc<Node>, directory: &Arc<DataDir>) {
    let mut replicas = node.shards().numbers().flat_map(|shard| node.shards().both(shard));
    if node.is_copy() && !node.is_recovering() && replicas.all(|it| !it.group.is_truncated()) {
        drop(replicas);
        mark_original(node, directory).await;
        if node.is_copy.swap(false, Relaxed) {
            info!("the copied data directory is up to date");
        }
    }
}

/// Repeats [`accept_if_confirmed`], because a shard on only some nodes may be confirmed after the node is ready.
pub(super) fn accept_when_confirmed(tasks: &mut Tasks, directory: Arc<DataDir>) {
    tasks.repeat(Task::new("confirm the copied files", PAUSE), directory, |node, directory| {
        Box::pin(async move {
            accept_if_confirmed(node, directory).await;
            Ok(if node.is_copy() { Next::Pause } else { Next::Never })
        })
    });
}

async fn mark_original(node: &Arc<Node>, directory: &Arc<DataDir>) {
    let (node, directory) = (Arc::clone(node), Arc::clone(directory));
    if let Ok(Err(error)) = off_runtime("open", move || directory.mark_original(node.disk())).await
    {
        warn!(%error, "cannot write the file BIRTH, so a later copy of the data directory may not be detected");
    }
}
