//! Starts and stops the threads and tasks of a node's shards.

use std::{
    io,
    sync::{Arc, atomic::AtomicI64},
    thread,
    time::Duration,
};

use prkdb_driver::{Ballast, Cleaner, CleanerParts, Driver, DriverParts, FlushMode, Observer};
use prkdb_storage::{Shard, dir::DataDir, disk::RealDisk, sequencer::SequencerLimits};
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{shards::shard_dir, sync_time};
use crate::{
    NodeError, clock_offset, cluster,
    core::Node,
    fatal::{Fatal, ShardObserver},
    janitor::{self, ThroughRaft},
    log_time::SharedLogTime,
    proposer::{Proposer, queue},
    raft::{Group, GroupOptions, Member, OwnReplica},
    scrub::Scrubber,
    shard_handle::ShardHandle,
};

/// Maximum bytes of pending entries in a shard; every new write waits for them. Enough for one
/// group to gather while another is synced.
const IN_FLIGHT_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of entries in flight in a shard.
const IN_FLIGHT_ENTRIES_MAX: usize = 1024;
/// The threads and tasks of a node's shards.
pub(crate) struct Booted {
    shards: Vec<Running>,
    /// Janitors, and tasks that maintain the cluster.
    tasks: Vec<JoinHandle<()>>,
    scrubber: Scrubber,
    stop: CancellationToken,
    consensus: Handle,
    // Held last: the lock of the directory.
    _directory: Arc<DataDir>,
}

struct Running {
    group: Arc<Group>,
    proposer: JoinHandle<()>,
    driver: Driver,
    cleaner: Cleaner,
}

/// Starts drivers, consensus and proposers. With `begins` the node's replicas are the first ones of the cluster.
pub(crate) async fn start(
    node: &Arc<Node>,
    directory: &Arc<DataDir>,
    opened: Vec<(u32, Arc<Shard>)>,
    begins: bool,
    consensus: &Handle,
    fatal: &Fatal,
) -> Result<Booted, NodeError> {
    let stop = CancellationToken::new();
    // Initialise a shard that a crash or a repair left empty, unless another replica has it.
    let is_alone = is_alone(node, directory, &opened)?;
    let begins = begins || (node.config().peers.is_empty() && is_alone);
    if let Some(offset_ms) = directory.clock_offset_ms(&RealDisk) {
        // Reports of other nodes take precedence.
        let _known = node.clock_ahead_ms.set(offset_ms);
    }
    let mut running = Vec::new();
    let mut handles = Vec::new();
    // The metadata shard has no keys: the others share the memory.
    let data_shards = opened.len().saturating_sub(1).max(1) as u64;
    let index_bytes_max = node.config().index_memory / data_shards;
    let election_timeout = if is_alone && node.config().peers.is_empty() {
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
    let start = Start {
        node,
        directory,
        consensus,
        fatal,
        stop: &stop,
        index_bytes_max,
        is_alone,
        election_timeout,
    };
    let mut metadata = None;
    for (number, shard) in opened {
        let metadata = Arc::clone(metadata.get_or_insert_with(|| Arc::clone(&shard)));
        let (one, handle) = start_shard(&start, number, shard, metadata).await?;
        running.push(one);
        handles.push(handle);
    }
    // Set once: a node is started once.
    let _set = node.shards.set(handles.clone());
    let mut tasks: Vec<JoinHandle<()>> =
        handles.iter().flat_map(|handle| janitor::start(node, handle, &stop)).collect();
    if begins {
        for one in &running {
            one.group.initialize().await?;
        }
    }
    tasks.push(tokio::spawn(cluster::admit_candidates(Arc::clone(node), stop.clone())));
    tasks.push(tokio::spawn(cluster::keep_leaderships(Arc::clone(node), stop.clone())));
    tasks.push(tokio::spawn(cluster::lead_as_last_resort(Arc::clone(node), stop.clone())));
    let asking = cluster::stay_member(Arc::clone(node), fatal.clone(), stop.clone());
    tasks.push(tokio::spawn(asking));
    tasks.push(tokio::spawn(cluster::keep_addresses(Arc::clone(node), stop.clone())));
    let keeping = clock_offset::keep(Arc::clone(node), Arc::clone(directory), stop.clone());
    tasks.push(tokio::spawn(keeping));
    let scrubber = Scrubber::start(node).map_err(|source| NodeError::Io {
        action: "start a thread that reads logs of",
        path: directory.path().to_path_buf(),
        source,
    })?;
    let consensus = consensus.clone();
    let shards = running;
    Ok(Booted { shards, tasks, scrubber, stop, consensus, _directory: Arc::clone(directory) })
}

/// Returns the replica that this node has of every shard.
fn own_replica(node: &Node, directory: &DataDir) -> OwnReplica {
    let identity = directory.identity();
    let address = node.advertised().to_owned();
    let member = Member { address, node_id: identity.node_id, is_standby: false };
    OwnReplica { id: identity.replica(), member, cluster_id: node.cluster_id() }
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

/// Settings shared by all shards at their start.
struct Start<'a> {
    node: &'a Arc<Node>,
    directory: &'a Arc<DataDir>,
    consensus: &'a Handle,
    fatal: &'a Fatal,
    stop: &'a CancellationToken,
    /// Bytes of the key index of one shard.
    index_bytes_max: u64,
    /// The node has been the only one.
    is_alone: bool,
    election_timeout: (Duration, Duration),
}

#[expect(clippy::too_many_lines, reason = "one thing after the other, each with its parts")]
async fn start_shard(
    start: &Start<'_>,
    number: u32,
    shard: Arc<Shard>,
    metadata: Arc<Shard>,
) -> Result<(Running, Arc<ShardHandle>), NodeError> {
    let Start {
        node,
        directory,
        consensus,
        fatal,
        stop,
        index_bytes_max,
        is_alone,
        election_timeout,
    } = *start;
    let config = node.config();
    let observer: Arc<dyn Observer> = Arc::new(ShardObserver {
        shard: number,
        metrics: Arc::clone(&node.metrics),
        fatal: fatal.clone(),
    });
    let driver = Driver::start(DriverParts {
        number,
        shard: Arc::clone(&shard),
        clock: Arc::clone(&node.clock),
        observer: Arc::clone(&observer),
        reserve: Arc::new(Ballast::new(directory, Arc::new(RealDisk))),
        mode: FlushMode::Synced,
    })
    .map_err(|source| NodeError::Io {
        action: "start threads of shard",
        path: shard_dir(directory.path(), number),
        source,
    })?;
    let clock = Arc::clone(&node.clock);
    let log_time = match (node.clock_ahead_ms(), shard.log_time_ms()) {
        (None, last_ms @ 1..) if !is_alone || !config.peers.is_empty() => {
            SharedLogTime::going_on(clock, last_ms)
        }
        (ahead_ms, _) => SharedLogTime::new(clock, ahead_ms),
    };
    let options = GroupOptions {
        shard: number,
        own: own_replica(node, directory),
        log_time: log_time.clone(),
        connections: Arc::clone(&node.connections),
        incoming: directory.path().join(format!("incoming-{number:010}")),
        catch_up_bytes: config.catch_up_bytes,
        heartbeat: config.heartbeat,
        election_timeout,
    };
    let started = {
        let (shard, driven) = (Arc::clone(&shard), (driver.flusher(), driver.checkpointer()));
        consensus.spawn(Group::start(options, shard, driven))
    };
    let group = started
        .await
        .map_err(|error| NodeError::Consensus { shard: number, reason: error.to_string() })??;
    let group = Arc::new(group);
    node.open_to_peers(number, &group);
    let (queue, writes) = queue::new();
    let (term, open_term) = watch::channel(0);
    let clock_skew_ms = Arc::new(AtomicI64::new(0));
    let proposer = Proposer {
        group: Arc::clone(&group),
        shard: Arc::clone(&shard),
        metadata,
        limits: SequencerLimits {
            entry_bytes_max: config.max_message as u64,
            in_flight_bytes_max: IN_FLIGHT_BYTES_MAX,
            in_flight_entries_max: IN_FLIGHT_ENTRIES_MAX,
            index_bytes_max,
        },
        queue: writes,
        stop: stop.clone(),
        open_term: term,
        fatal: fatal.clone(),
        number,
        log_time: log_time.clone(),
        clock_skew_ms: Arc::clone(&clock_skew_ms),
        full_since: None,
    };
    let proposer = consensus.spawn(proposer.run());
    let checkpointer = driver.checkpointer();
    let cleaner = Cleaner::start(CleanerParts {
        number,
        shard: Arc::clone(&shard),
        checkpointer: checkpointer.clone(),
        clock: Arc::clone(&node.clock),
        purge: Box::new(ThroughRaft { group: Arc::clone(&group), consensus: consensus.clone() }),
        observer,
    })
    .map_err(|source| NodeError::Io {
        action: "start threads of shard",
        path: shard_dir(directory.path(), number),
        source,
    })?;
    let group_of = Arc::clone(&group);
    let handle = ShardHandle {
        number,
        shard,
        group: group_of,
        queue,
        open_term,
        checkpointer,
        log_time,
        clock_skew_ms,
    };
    Ok((Running { group, proposer, driver, cleaner }, Arc::new(handle)))
}

impl Booted {
    /// Lets the proposers finish, stops consensus, writes pending entries, ends the threads.
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        for task in self.tasks {
            // The proposer ends later, and answers the janitor's pending batch.
            let _ended = task.await;
        }
        let _stopped = off_runtime("stop", move || self.scrubber.stop()).await;
        let mut drivers = Vec::new();
        for Running { group, proposer, driver, cleaner } in self.shards {
            // The cleaner's work in progress is abandoned; a purge that it waits for ends with consensus, or in time.
            let _stopped = off_runtime("stop", move || cleaner.stop()).await;
            // A panic of the task has ended the process already.
            let _ended = proposer.await;
            let shutdown = self.consensus.spawn(async move { group.shutdown().await });
            if let Ok(Err(error)) = shutdown.await {
                warn!(%error, "consensus did not stop cleanly");
            }
            drivers.push(driver);
        }
        // Joining blocks until a group is written. Do it on another thread, so that a second signal
        // is still handled.
        let stop = move || drivers.into_iter().for_each(Driver::stop);
        let _joined = off_runtime("stop", stop).await;
    }
}

/// Runs blocking work on a thread of its own.
pub(crate) async fn off_runtime<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, NodeError> {
    let (done, result) = oneshot::channel();
    let failed = |source| NodeError::Io { action: "run thread", path: name.into(), source };
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || drop(done.send(work())))
        .map_err(failed)?;
    result.await.map_err(|_| failed(io::Error::other("the thread ended without a result")))
}
