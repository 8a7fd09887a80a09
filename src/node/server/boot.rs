//! Starts and stops the work of a node: its shards, and the tasks that maintain the cluster.

use std::sync::Arc;

use prkdb_storage::{Shard, dir::DataDir, disk::RealDisk};
use tokio::{runtime::Handle, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use super::sync_time;
use crate::{
    Node, NodeError, catalog, clock_offset, cluster,
    fatal::Fatal,
    scrub::Scrubber,
    shards::{Host, own_replica},
    threads::off_runtime,
};

/// The background work of a node.
pub(crate) struct Booted {
    node: Arc<Node>,
    tasks: Vec<JoinHandle<()>>,
    scrubber: Scrubber,
    stop: CancellationToken,
}

/// Starts the shards and the tasks. With `begins` the node's replicas are the first ones of the cluster.
pub(crate) async fn start(
    node: &Arc<Node>,
    directory: &Arc<DataDir>,
    opened: Vec<(u32, Arc<Shard>)>,
    begins: bool,
    consensus: &Handle,
    fatal: &Fatal,
) -> Result<Booted, NodeError> {
    if let Some((_, metadata)) = opened.first() {
        cluster::check_stored_level(&metadata.catalog())?;
    }
    // Initialise a shard that a crash or a repair left empty, unless another replica has it.
    let is_alone = is_alone(node, directory, &opened)? && node.config().peers.is_empty();
    if let Some(offset_ms) = directory.clock_offset_ms(&RealDisk) {
        // Reports of other nodes take precedence.
        let _known = node.clock_ahead_ms.set(offset_ms);
    }
    let election_timeout = if is_alone {
        // No other replica votes before the next start.
        node.config().election_timeout
    } else {
        let (place, owner) = (directory.path().to_owned(), Arc::clone(node));
        let measure = move || {
            let configured = owner.config().election_timeout;
            sync_time::election_timeout(configured, &place, owner.clock())
        };
        off_runtime("sync", measure).await?
    };
    let host = Host {
        directory: Arc::clone(directory),
        consensus: consensus.clone(),
        fatal: fatal.clone(),
        // The metadata shard has no keys: the others share the memory.
        index_bytes_max: node.config().index_memory / opened.len().saturating_sub(1).max(1) as u64,
        is_alone,
        election_timeout,
    };
    node.shards().start_all(node, host, opened).await?;
    if begins || is_alone {
        for handle in node.shards().local() {
            handle.group.initialize().await?;
        }
    }
    let stop = CancellationToken::new();
    let tasks = vec![
        tokio::spawn(cluster::admit_candidates(Arc::clone(node), stop.clone())),
        tokio::spawn(cluster::keep_leaderships(Arc::clone(node), stop.clone())),
        tokio::spawn(cluster::lead_as_last_resort(Arc::clone(node), stop.clone())),
        tokio::spawn(cluster::stay_member(Arc::clone(node), fatal.clone(), stop.clone())),
        tokio::spawn(cluster::keep_addresses(Arc::clone(node), stop.clone())),
        tokio::spawn(cluster::keep_level(Arc::clone(node), stop.clone())),
        tokio::spawn(catalog::announce_renames(Arc::clone(node), stop.clone())),
        tokio::spawn(clock_offset::keep(Arc::clone(node), Arc::clone(directory), stop.clone())),
    ];
    let scrubber = Scrubber::start(node).map_err(|source| NodeError::Io {
        action: "start a thread that reads logs of",
        path: directory.path().to_path_buf(),
        source,
    })?;
    Ok(Booted { node: Arc::clone(node), tasks, scrubber, stop })
}

/// Returns whether the metadata shard has no replica but this node's.
fn is_alone(
    node: &Node,
    directory: &DataDir,
    opened: &[(u32, Arc<Shard>)],
) -> Result<bool, NodeError> {
    let membership = opened.first().and_then(|(_, metadata)| metadata.applied().1);
    let Some((_, bytes)) = membership else { return Ok(false) };
    let own = own_replica(node, directory);
    let set = own
        .membership(&bytes)
        .map_err(|error| NodeError::Consensus { shard: 0, reason: error.to_string() })?;
    Ok(set.nodes().all(|(id, _)| *id == own.id))
}

impl Booted {
    /// Ends the tasks, stops the shards, and releases the data directory.
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        for task in self.tasks {
            // A panic of the task has ended the process already.
            let _ended = task.await;
        }
        let _stopped = off_runtime("stop", move || self.scrubber.stop()).await;
        self.node.shards().stop_all().await;
    }
}
