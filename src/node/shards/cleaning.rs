//! What the cleaner of a shard needs from the node: the purge mark, and the catalogue.

use std::sync::{Arc, Weak};

use prkdb_driver::{Metadata, Purge};
use prkdb_storage::{kv::catalog::Catalog, log::entry::LogId};
use tokio::runtime::Handle;

use crate::{Node, raft::Group};

/// The purge mark of a log that Raft orders.
#[derive(Debug)]
pub(super) struct ThroughRaft {
    pub(super) group: Arc<Group>,
    pub(super) consensus: Handle,
}

impl Purge for ThroughRaft {
    fn purge(&self, up_to: LogId) -> Result<(), String> {
        // As a task: after a failed write the runtime ends first, and a timer on this thread would panic.
        let group = Arc::clone(&self.group);
        let purged = self.consensus.spawn(async move { group.purge_shared(up_to).await });
        self.consensus.block_on(purged).map_err(|error| error.to_string())??;
        self.group.forget_incoming();
        Ok(())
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
        self.0.upgrade().map_or_default(|node| node.catalog())
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;
    use crate::testing::Running;

    #[test]
    fn a_purge_after_the_runtime_has_ended_fails_without_a_panic() {
        let dir = tempfile::tempdir().unwrap();
        let running = Running::start(dir.path());
        let handle = running.node.shard(1).unwrap();
        running.runtime.block_on(handle.checkpoint()).unwrap();
        let (covered, _) = handle.shard.last_checkpoint().unwrap();
        let ended = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let purge =
            ThroughRaft { group: Arc::clone(&handle.group), consensus: ended.handle().clone() };
        drop(ended);
        assert!(purge.purge(covered).is_err());
    }
}
