//! Background work of a shard's leader: tombstones for expired keys ([`expiry`]), and removal of
//! old records ([`retention`]) and of partitions that have moved away ([`leftovers`]).
//!
//! All are entries of the log. Each replica's driver later cleans the garbage from its own files.

mod expiry;
mod leftovers;
mod retention;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use prkdb_driver::{Metadata, Purge};
use prkdb_storage::{kv::catalog::Catalog, log::entry::LogId};
use tokio::{runtime::Handle, sync::watch, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use super::{core::Node, raft::Group, shards::ShardHandle};

pub use retention::trim;
pub(crate) use retention::trim_records;

/// The purge mark of a log that Raft orders.
#[derive(Debug)]
pub(super) struct ThroughRaft {
    pub(super) group: Arc<Group>,
    pub(super) consensus: Handle,
    pub(super) backlog: crate::archive::Backlog,
}

impl Purge for ThroughRaft {
    fn purge(&self, up_to: LogId) -> Result<(), String> {
        self.backlog.purge(up_to, |up_to| self.consensus.block_on(self.group.purge_shared(up_to)))
    }

    fn suspect_damage(&self) {
        self.group.suspect_damage();
    }
}

/// The catalogue of a node. It is empty before the shards run and after the node has ended, and nothing is compacted then.
#[derive(Debug)]
pub(super) struct CatalogOf(pub(super) Weak<Node>);

impl Metadata for CatalogOf {
    fn catalog(&self) -> Arc<Catalog> {
        self.0.upgrade().map(|node| node.catalog()).unwrap_or_default()
    }
}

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
