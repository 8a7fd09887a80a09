//! The shards that run on this node. Each one starts and stops by itself.
//!
//! Code that means "whatever runs here" asks [`Shards::local`]. Until the cluster has a layout, every shard is on every
//! node, and afterwards only shard 0 is. A change of the cluster's members needs those, and asks [`Shards::everywhere`].
//!
//! A *second* replica takes part in consensus and serves no request. It is a new one until it votes, and at the end of a
//! repair the old one.

mod blocked;
mod cleaning;
pub(crate) mod files;
mod finding;
mod handle;
pub(crate) mod recovery;
mod running;
mod stalls;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fmt,
    ops::Range,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use arc_swap::ArcSwap;
pub use finding::{Cause, Finding};
pub use handle::{ShardDamage, ShardHandle};
use prkdb_storage::{dir::ReplicaDir, kv::catalog::Catalog};
use prkdb_types::ErrorCode;
use recovery::{Found, Open};
use running::Running;
pub(crate) use running::{Host, own_replica};
use tokio::sync::Mutex;

use crate::{
    Node, NodeError, layout::Layout, outcome::Failure, router::Metadata, threads::off_runtime,
};

/// The owner of the local shards.
#[derive(Default)]
pub struct Shards {
    /// A copy of the handles in `started`, which requests read without a lock.
    handles: ArcSwap<BTreeMap<u32, Arc<ShardHandle>>>,
    /// As `handles`, of the second replicas.
    seconds: ArcSwap<BTreeMap<u32, Arc<ShardHandle>>>,
    metadata: OnceLock<Metadata>,
    /// The number of shards that the start has found, and the cluster's id, once the logs are open.
    opened: OnceLock<(u32, [u8; 16])>,
    /// The layout in the catalogue that was asked last.
    layout: ArcSwap<(Arc<Catalog>, Option<Arc<Layout>>)>,
    /// The data directory says that it has only some shards.
    is_marked: AtomicBool,
    started: Mutex<Option<Started>>,
}

struct Started {
    running: BTreeMap<u32, Running>,
    seconds: BTreeMap<u32, Running>,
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

    /// Returns the shards that every node has, by number.
    ///
    /// # Errors
    /// [`ErrorCode::NoLeader`] if one does not run here.
    pub fn everywhere(&self) -> Result<Vec<Arc<ShardHandle>>, Failure> {
        let numbers = self.numbers_everywhere();
        numbers.map(|number| self.get(number).ok_or_else(|| not_here(number))).collect()
    }

    /// Returns whether each shard that every node has runs here, and passes a test.
    pub(crate) fn are_all(&self, test: impl Fn(&ShardHandle) -> bool) -> bool {
        let handles = self.handles.load();
        self.numbers_everywhere().all(|number| handles.get(&number).is_some_and(|it| test(it)))
    }

    /// Returns whether each shard that runs here passes a test.
    pub(crate) fn are_all_here(&self, test: impl Fn(&ShardHandle) -> bool) -> bool {
        self.handles.load().values().all(|handle| test(handle))
    }

    /// Returns the numbers of the shards that every node has.
    pub(crate) fn numbers_everywhere(&self) -> Range<u32> {
        if self.is_placed() { 0..1 } else { self.numbers() }
    }

    /// Returns the numbers of the cluster's shards; none while the logs are opened.
    pub fn numbers(&self) -> Range<u32> {
        let found = self.opened.get().map_or(0, |(count, _)| *count);
        0..self.layout().map_or(0, |layout| layout.data_shards() + 1).max(found)
    }

    /// Returns the number of the cluster's shards, without the metadata shard.
    pub(crate) fn data_shards(&self) -> u32 {
        self.numbers().end.saturating_sub(1)
    }

    /// Returns which nodes are to have each data shard, as this node knows; `None`: all of them.
    pub(crate) fn layout(&self) -> Option<Arc<Layout>> {
        let ((_, cluster), catalog) = (self.opened.get()?, self.metadata.get()?.load().catalog());
        let known = self.layout.load();
        if Arc::ptr_eq(&known.0, &catalog) {
            return known.1.clone();
        }
        let layout = Layout::read(&catalog, *cluster).map(Arc::new);
        self.layout.store(Arc::new((catalog, layout.clone())));
        layout
    }

    /// Returns whether the cluster has a layout. A node that is catching up may not have read it yet.
    pub fn is_placed(&self) -> bool {
        self.is_marked.load(Ordering::Relaxed) || self.layout().is_some()
    }

    /// Returns whether a shard is on some nodes only.
    pub(crate) fn has_row(&self, number: u32) -> bool {
        number != 0 && self.is_placed()
    }

    /// Notes in the data directory that it has only some shards, so that no start takes a gap for a loss.
    pub(crate) async fn mark_placed(&self, node: &Node) -> Result<(), NodeError> {
        if !self.is_marked.load(Ordering::Relaxed) {
            let path = node.config().data_dir.clone();
            let disk = Arc::clone(&node.disk);
            off_runtime("open", move || ReplicaDir::mark_placed(disk.as_ref(), &path)).await??;
            self.is_marked.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns whether the node has opened its logs.
    pub fn is_open(&self) -> bool {
        self.opened.get().is_some()
    }

    pub(crate) fn metadata(&self) -> Option<&Metadata> {
        self.metadata.get()
    }

    /// Returns the second replica of a shard, if it has one here.
    pub(crate) fn second(&self, number: u32) -> Option<Arc<ShardHandle>> {
        self.seconds.load().get(&number).cloned()
    }

    /// Returns the replicas of a shard that run here, the one that serves first.
    pub(crate) fn both(&self, number: u32) -> impl Iterator<Item = Arc<ShardHandle>> + use<> {
        // While the two are exchanged, one may be returned twice. Other nodes try the other one again.
        self.get(number).into_iter().chain(self.second(number))
    }

    /// Starts the replicas of a data directory, which come by shard. Requests see all of them at once. With `awaits_level`,
    /// they stay out of elections until the members are checked.
    pub(crate) async fn start_all(
        &self,
        node: &Arc<Node>,
        host: Host,
        opened: Vec<Found<Open>>,
        awaits_level: bool,
    ) -> Result<(), NodeError> {
        let mut started = self.started.lock().await;
        assert!(!self.is_open(), "a node starts once");
        self.metadata.get_or_init(|| Arc::clone(&host.metadata));
        let started =
            started.insert(Started { running: BTreeMap::new(), seconds: BTreeMap::new(), host });
        let is_placed = ReplicaDir::are_placed(node.disk(), started.host.directory.path())?;
        self.is_marked.store(is_placed, Ordering::Relaxed);
        let mut count = 0;
        for found in opened {
            let number = found.dir.shard();
            assert!(number + 1 >= count && (is_placed || number <= count), "shards come in order");
            // Other nodes answer for a shard that is being filled, unless the start waits for it.
            let is_second = number < count || (is_placed && number != 0 && found.filling.is_some());
            let list = if is_second { &mut started.seconds } else { &mut started.running };
            let running = Running::start(node, &started.host, found).await?;
            running.handle.group.set_awaits_level(awaits_level && !is_second);
            let earlier = list.insert(number, running);
            assert!(earlier.is_none(), "a shard has at most two replicas on a node");
            count = number + 1;
        }
        self.publish(started);
        self.opened.get_or_init(|| (count, node.cluster_id()));
        Ok(())
    }

    /// Reads the log of a stopped data shard, and starts it. Does nothing if the shard runs.
    ///
    /// # Errors
    /// The log is missing or damaged, or the node has stopped.
    pub async fn start(&self, node: &Arc<Node>, number: u32) -> Result<(), NodeError> {
        let mut started = self.started.lock().await;
        let started = started.as_mut().ok_or_else(|| refused(number, "the node does not run"))?;
        if started.running.contains_key(&number) {
            return Ok(());
        }
        let opened = files::on_site(node, &started.host.directory, move |site| {
            let dir = files::existing_shards(site.disk.as_ref(), site.path)?
                .into_iter()
                .find(|it| it.shard() == number);
            site.open(dir.ok_or_else(|| refused(number, "the cluster has no such shard"))?, None)
        });
        let one = self.start_one(node, &started.host, opened.await?).await?;
        started.running.insert(number, one);
        self.publish(started);
        Ok(())
    }

    /// Creates an empty replica of a shard, and starts it as the second one.
    pub(crate) async fn start_second(
        &self,
        node: &Arc<Node>,
        number: u32,
        finding: Finding,
    ) -> Result<Arc<ShardHandle>, NodeError> {
        let mut started = self.started.lock().await;
        let started = started.as_mut().ok_or_else(|| refused(number, "the node does not run"))?;
        assert!(
            !started.seconds.contains_key(&number),
            "a shard has at most two replicas on a node"
        );
        let begin = move |site: &mut recovery::Site<'_>| site.begin_successor(number, finding);
        let opened = files::on_site(node, &started.host.directory, begin).await?;
        let one = self.start_one(node, &started.host, opened).await?;
        let handle = Arc::clone(&one.handle);
        started.seconds.insert(number, one);
        self.publish(started);
        Ok(handle)
    }

    async fn start_one(
        &self,
        node: &Arc<Node>,
        host: &Host,
        found: Found<Open>,
    ) -> Result<Running, NodeError> {
        let one = Running::start(node, host, found).await?;
        one.handle.group.set_drained(self.get(0).is_some_and(|metadata| metadata.is_drained()));
        Ok(one)
    }

    /// Lets the second replica of a shard serve. The one that has served, if there is one, becomes the second.
    pub(crate) async fn exchange(&self, number: u32) {
        let mut started = self.started.lock().await;
        let Some(started) = started.as_mut() else { return };
        let Some(second) = started.seconds.remove(&number) else { return };
        second.handle.group.set_drained(self.get(0).is_some_and(|metadata| metadata.is_drained()));
        if number == 0 {
            started.host.metadata.store(Arc::clone(&second.handle.shard));
        }
        started.seconds.extend(started.running.insert(number, second).map(|first| (number, first)));
        self.publish(started);
    }

    /// Stops the second replica of a shard, if there is one. Its readers go to the one that serves.
    pub(crate) async fn stop_second(&self, number: u32) {
        self.stop_one(|started| started.seconds.remove(&number)).await;
    }

    /// Stops a data shard, and returns when its pending entries are written. Does nothing if it does not run.
    ///
    /// # Errors
    /// For the metadata shard, whose catalogue the other shards read.
    pub async fn stop(&self, number: u32) -> Result<(), NodeError> {
        if number == 0 {
            return Err(refused(number, "the metadata shard stops only with the node"));
        }
        self.stop_one(|started| started.running.remove(&number)).await;
        Ok(())
    }

    async fn stop_one(&self, take: impl FnOnce(&mut Started) -> Option<Running>) {
        let mut started = self.started.lock().await;
        if let Some(started) = started.as_mut()
            && let Some(one) = take(started)
        {
            self.publish(started);
            one.stop().await;
        }
    }

    /// Stops every shard, and releases the data directory. The last requests can still read the applied state.
    pub(crate) async fn stop_all(&self) {
        let mut started = self.started.lock().await;
        let Some(Started { running, seconds, host }) = started.take() else { return };
        let all = running.into_values().chain(seconds.into_values());
        futures_util::future::join_all(all.map(Running::stop)).await;
        drop(host);
    }

    fn publish(&self, started: &Started) {
        let handles = |list: &BTreeMap<u32, Running>| {
            Arc::new(list.iter().map(|(number, one)| (*number, Arc::clone(&one.handle))).collect())
        };
        self.handles.store(handles(&started.running));
        self.seconds.store(handles(&started.seconds));
        started.host.wake.all();
    }
}
