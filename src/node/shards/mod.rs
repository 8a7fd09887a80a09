//! The shards that run on this node. Each one starts and stops by itself.
//!
//! Code that means "whatever runs here" asks [`Shards::local`]. Code that needs every shard of the cluster, such as a
//! backup or a change of members, asks [`Shards::all`], which fails if one is missing.

pub(crate) mod files;
mod handle;
mod running;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fmt,
    ops::Range,
    sync::{Arc, OnceLock},
};

use arc_swap::ArcSwap;
pub use handle::ShardHandle;
use prkdb_storage::Shard;
use prkdb_types::ErrorCode;
use running::Running;
pub(crate) use running::{Host, own_replica};
use tokio::sync::Mutex;

use crate::{Node, NodeError, outcome::Failure, threads::off_runtime};

/// The owner of the local shards.
#[derive(Default)]
pub struct Shards {
    /// A copy of the handles in `started`, which requests read without a lock.
    handles: ArcSwap<BTreeMap<u32, Arc<ShardHandle>>>,
    /// The number of shards in the cluster, once the logs are open.
    count: OnceLock<u32>,
    started: Mutex<Option<Started>>,
}

struct Started {
    running: BTreeMap<u32, Running>,
    host: Host,
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.handles.load().keys()).finish()
    }
}

/// Returns the failure of a request for a shard that does not run here. Clients try again, also at other nodes.
pub(crate) fn not_here(number: u32) -> Failure {
    Failure::new(ErrorCode::NoLeader, format!("shard {number} is not on this node"))
}

fn refused(shard: u32, reason: &str) -> NodeError {
    NodeError::Consensus { shard, reason: reason.to_owned() }
}

impl Shards {
    /// Returns a shard, if it runs here.
    pub fn get(&self, number: u32) -> Option<Arc<ShardHandle>> {
        self.handles.load().get(&number).cloned()
    }

    /// Returns the shards that run here, by number; none while the logs are opened.
    pub fn local(&self) -> std::vec::IntoIter<Arc<ShardHandle>> {
        self.handles.load().values().cloned().collect::<Vec<_>>().into_iter()
    }

    /// Returns every shard of the cluster, by number.
    ///
    /// # Errors
    /// [`ErrorCode::NoLeader`] if one does not run here.
    pub fn all(&self) -> Result<Vec<Arc<ShardHandle>>, Failure> {
        self.numbers().map(|number| self.get(number).ok_or_else(|| not_here(number))).collect()
    }

    /// Returns whether every shard of the cluster runs here and passes a test.
    pub(crate) fn are_all(&self, test: impl Fn(&ShardHandle) -> bool) -> bool {
        let handles = self.handles.load();
        self.numbers().all(|number| handles.get(&number).is_some_and(|handle| test(handle)))
    }

    /// Returns the numbers of the cluster's shards; none while the logs are opened.
    pub fn numbers(&self) -> Range<u32> {
        0..self.count.get().copied().unwrap_or(0)
    }

    /// Returns the number of the cluster's shards, without the metadata shard.
    pub(crate) fn data_shards(&self) -> u32 {
        self.numbers().end.saturating_sub(1)
    }

    /// Returns whether the node has opened its logs.
    pub fn is_open(&self) -> bool {
        self.count.get().is_some()
    }

    /// Starts the shards of a data directory, the metadata shard first. Requests see all of them at once.
    pub(crate) async fn start_all(
        &self,
        node: &Arc<Node>,
        host: Host,
        opened: Vec<(u32, Arc<Shard>)>,
    ) -> Result<(), NodeError> {
        let mut started = self.started.lock().await;
        assert!(!self.is_open(), "a node starts once");
        let Started { running, host } = started.insert(Started { running: BTreeMap::new(), host });
        let (mut metadata, mut count) = (None, 0);
        for (number, shard) in opened {
            assert_eq!(number, count, "the shards of a directory are numbered from 0");
            let metadata = Arc::clone(metadata.get_or_insert_with(|| Arc::clone(&shard)));
            running.insert(number, Running::start(node, host, number, shard, metadata).await?);
            count += 1;
        }
        self.publish(running);
        self.count.get_or_init(|| count);
        Ok(())
    }

    /// Reads the log of a stopped data shard, and starts it. Does nothing if the shard runs.
    ///
    /// # Errors
    /// The log is missing or damaged, or the node has stopped.
    pub async fn start(&self, node: &Arc<Node>, number: u32) -> Result<(), NodeError> {
        let mut started = self.started.lock().await;
        let (Some(Started { running, host }), Some(metadata)) = (started.as_mut(), self.get(0))
        else {
            return Err(refused(number, "the node does not run"));
        };
        if !self.numbers().contains(&number) {
            return Err(refused(number, "the cluster has no such shard"));
        }
        if running.contains_key(&number) {
            return Ok(());
        }
        let (owner, directory) = (Arc::clone(node), Arc::clone(&host.directory));
        let open = move || files::open_shard(&owner, directory.path(), number);
        let shard = off_runtime("open", open).await??;
        let one = Running::start(node, host, number, shard, Arc::clone(&metadata.shard)).await?;
        one.handle.group.set_drained(metadata.is_drained());
        running.insert(number, one);
        self.publish(running);
        Ok(())
    }

    /// Stops a data shard, and returns when its pending entries are written. Does nothing if it does not run.
    ///
    /// # Errors
    /// For the metadata shard, whose catalogue the other shards read.
    pub async fn stop(&self, number: u32) -> Result<(), NodeError> {
        if number == 0 {
            return Err(refused(number, "the metadata shard stops only with the node"));
        }
        let mut started = self.started.lock().await;
        let Some(Started { running, .. }) = started.as_mut() else { return Ok(()) };
        if let Some(one) = running.remove(&number) {
            self.publish(running);
            one.stop().await;
        }
        Ok(())
    }

    /// Stops every shard, and releases the data directory. The last requests can still read the applied state.
    pub(crate) async fn stop_all(&self) {
        let mut started = self.started.lock().await;
        let Some(Started { running, host }) = started.take() else { return };
        futures_util::future::join_all(running.into_values().map(Running::stop)).await;
        drop(host);
    }

    fn publish(&self, running: &BTreeMap<u32, Running>) {
        let handles = running.iter().map(|(number, one)| (*number, Arc::clone(&one.handle)));
        self.handles.store(Arc::new(handles.collect()));
    }
}
