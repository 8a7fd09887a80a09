//! Starts and stops the work of a node: its shards, and the tasks that maintain the cluster.

use std::sync::Arc;

use arc_swap::ArcSwap;
use prkdb_storage::dir::DataDir;
use tokio::{runtime::Handle, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use super::sync_time;
use crate::{
    Node, NodeError, catalog, clock_offset, cluster,
    fatal::Fatal,
    scrub::Scrubber,
    shards::{
        Host, own_replica,
        recovery::{Found, Open},
    },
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
    opened: Vec<Found<Open>>,
    begins: bool,
    consensus: &Handle,
    fatal: &Fatal,
) -> Result<Booted, NodeError> {
    let metadata = opened.first().expect("a data directory has the metadata shard");
    cluster::check_stored_level(&metadata.log.shard.catalog())?;
    if node.config().trusts_log {
        tracing::warn!(
            "--trust-log: this node votes whatever its logs have lost; remove the option after this start"
        );
    }
    // Initialise a shard that a crash or a repair left empty, unless another replica has it.
    let is_alone = is_alone(node, metadata)? && !node.config().has_other_peers();
    if node.config().pauses_retention && !is_alone {
        return Err(NodeError::Cluster {
            code: prkdb_types::ErrorCode::InvalidArgument,
            reason: "--pause-retention is for a single node that has data".to_owned(),
            hint: "in a cluster, raise the retention with: prkdb collection alter".to_owned(),
        });
    }
    if let Some(offset_ms) = directory.clock_offset_ms(node.disk()) {
        // Reports of other nodes take precedence.
        let _known = node.clock_ahead_ms.set(offset_ms);
    }
    let election_timeout = if is_alone {
        // No other replica votes before the next start.
        node.config().election_timeout
    } else {
        let (place, owner) = (directory.path().to_owned(), Arc::clone(node));
        let configured = node.config().election_timeout;
        let measure = move || sync_time::election_timeout(configured, &place, &owner);
        off_runtime("sync", measure).await?
    };
    let host = Host {
        directory: Arc::clone(directory),
        consensus: consensus.clone(),
        fatal: fatal.clone(),
        metadata: Arc::new(ArcSwap::new(Arc::clone(&metadata.log.shard))),
        is_alone,
        election_timeout,
        start_janitors: crate::janitor::start,
    };
    node.shards().start_all(node, host, opened).await?;
    crate::budget::warn_at_start(node);
    if begins || is_alone {
        for handle in node.shards().local() {
            handle.group.initialize().await?;
        }
    }
    node.cluster().resume_repairs();
    let stop = CancellationToken::new();
    let tasks = vec![
        tokio::spawn(cluster::keep_replicas_sound(Arc::clone(node), fatal.clone(), stop.clone())),
        tokio::spawn(cluster::keep_layout(Arc::clone(node), stop.clone())),
        tokio::spawn(cluster::announce_changes(Arc::clone(node), stop.clone())),
        tokio::spawn(crate::groups::keep_remote_lags(Arc::clone(node), stop.clone())),
        tokio::spawn(crate::groups::expire_idle(Arc::clone(node), stop.clone())),
        tokio::spawn(cluster::admit_candidates(Arc::clone(node), stop.clone())),
        tokio::spawn(cluster::keep_leaderships(Arc::clone(node), stop.clone())),
        tokio::spawn(cluster::lead_as_last_resort(Arc::clone(node), stop.clone())),
        tokio::spawn(cluster::stay_member(Arc::clone(node), fatal.clone(), stop.clone())),
        tokio::spawn(cluster::keep_addresses(Arc::clone(node), stop.clone())),
        tokio::spawn(cluster::keep_level(Arc::clone(node), stop.clone())),
        tokio::spawn(catalog::announce_renames(Arc::clone(node), stop.clone())),
        tokio::spawn(crate::reshape::finish_splits_and_moves(Arc::clone(node), stop.clone())),
        tokio::spawn(crate::transactions::keep(Arc::clone(node), stop.clone())),
        tokio::spawn(crate::archive::keep(Arc::clone(node), stop.clone())),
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
fn is_alone(node: &Node, metadata: &Found<Open>) -> Result<bool, NodeError> {
    let membership = metadata.log.shard.applied().1.filter(|_| metadata.filling.is_none());
    let Some((_, bytes)) = membership else { return Ok(false) };
    let own = own_replica(node, metadata.id);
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
