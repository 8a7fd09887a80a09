//! Starts and stops the threads and tasks of one shard.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI64, AtomicU64},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use futures_util::{FutureExt as _, future::FusedFuture as _};
use prkdb_driver::{
    Ballast, Cleaner, CleanerParts, Driver, DriverParts, FlushMode, Observer, Purge,
};
use prkdb_storage::{dir::DataDir, sequencer::SequencerLimits};
use tokio::{runtime::Handle, sync::watch, task::JoinHandle, time::sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{
    ShardHandle,
    cleaning::{CatalogOf, ThroughRaft},
    files::report_recovery,
    recovery::{Found, Open},
};
use crate::{
    Node, NodeError,
    fatal::{Fatal, ShardObserver},
    log_time::SharedLogTime,
    proposer::{Proposer, queue},
    raft::{Executor, Group, GroupOptions, OwnReplica},
    router::Metadata,
    threads::off_runtime,
    wake::Wake,
};

/// Interval at which a stopping shard checks whether a full disk blocks it.
const BLOCKED_STOP_PAUSE: Duration = Duration::from_secs(1);

/// Maximum bytes of pending entries in a shard; every new write waits for them. Enough for one
/// group to gather while another is synced.
const IN_FLIGHT_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of entries in flight in a shard.
const IN_FLIGHT_ENTRIES_MAX: usize = 1024;

/// Starts the background work of a shard's leader, which ends when the token is cancelled.
type StartJanitors = fn(&Arc<Node>, &Arc<ShardHandle>, &CancellationToken) -> Vec<JoinHandle<()>>;
/// Wraps the way to purge a shard's log, so that entries stay which other parts of the node need.
type LimitPurge =
    fn(&Arc<Node>, (u32, &Arc<prkdb_storage::Shard>), Box<dyn Purge>) -> Box<dyn Purge>;

/// What the shards of a node share.
pub(crate) struct Host {
    /// The data directory, which stays locked while this lives.
    pub(crate) directory: Arc<DataDir>,
    /// The runtime of Raft and the proposers.
    pub(crate) consensus: Handle,
    pub(crate) fatal: Fatal,
    pub(crate) wake: Wake,
    pub(crate) metadata: Metadata,
    /// The node has been the only one, and names no peers.
    pub(crate) is_alone: bool,
    pub(crate) election_timeout: (Duration, Duration),
    pub(crate) start_janitors: StartJanitors,
    pub(crate) limit_purge: LimitPurge,
}

/// The threads and tasks of a shard.
pub(super) struct Running {
    pub(super) handle: Arc<ShardHandle>,
    janitors: Vec<JoinHandle<()>>,
    proposer: JoinHandle<()>,
    driver: Driver,
    cleaner: Cleaner,
    consensus: Handle,
}

/// Returns a replica of this node.
pub(crate) fn own_replica(node: &Node, id: u64) -> OwnReplica {
    OwnReplica { id, member: node.cluster().own_member(), cluster_id: node.cluster_id() }
}

impl Running {
    /// Starts driver, consensus, proposer, cleaner and janitors.
    #[expect(clippy::too_many_lines, reason = "one thing after the other, each with its parts")]
    pub(super) async fn start(
        node: &Arc<Node>,
        host: &Host,
        found: Found<Open>,
    ) -> Result<Self, NodeError> {
        report_recovery(node, &found);
        let Found { dir, id, filling, log: Open { shard, cut_tail, .. }, .. } = found;
        let number = dir.shard();
        shard.draw_on(&node.budget);
        shard.apply_in_place();
        let Host {
            ref directory,
            ref consensus,
            ref fatal,
            ref metadata,
            is_alone,
            election_timeout,
            start_janitors,
            limit_purge,
            ..
        } = *host;
        let stop = CancellationToken::new();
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
            reserve: Arc::new(Ballast::new(directory, Arc::clone(&node.disk))),
            mode: if config.writes_directly { FlushMode::Direct } else { FlushMode::Adaptive },
        })
        .map_err(NodeError::io("start threads of shard", dir.path()))?;
        let clock = Arc::clone(&node.clock);
        let log_time = match (node.clock_ahead_ms(), shard.log_time_ms()) {
            (_, last_ms @ 1..) if config.pauses_retention => SharedLogTime::new(
                Arc::new(prkdb_storage::clock::ManualClock::new(last_ms)),
                Some(0),
            ),
            (None, last_ms @ 1..) if !is_alone => SharedLogTime::going_on(clock, last_ms),
            (ahead_ms, _) => SharedLogTime::new(clock, ahead_ms),
        };
        let options = GroupOptions {
            shard: number,
            own: own_replica(node, id),
            log_time: log_time.clone(),
            connections: Arc::clone(&node.connections),
            wake: node.wake.clone(),
            disk: Arc::clone(&node.disk),
            incoming: dir.incoming(),
            catch_up_bytes: config.catch_up_bytes,
            segment_bytes: config.segment_bytes,
            heartbeat: config.heartbeat,
            election_timeout,
            cut_tail,
        };
        let executor = Executor::new(consensus.clone());
        let started = {
            let (shard, driven) = (Arc::clone(&shard), (driver.flusher(), driver.checkpointer()));
            executor.spawn(Group::start(options, shard, driven))
        };
        let group = started
            .await
            .map_err(|error| NodeError::Consensus { shard: number, reason: error.to_string() })??;
        group.recall_recovery(&dir)?;
        let group = Arc::new(group);
        let (queue, writes) = queue::new();
        let (term, open_term) = watch::channel(0);
        let clock_skew_ms = Arc::new(AtomicI64::new(0));
        let proposer = Proposer {
            group: Arc::clone(&group),
            shard: Arc::clone(&shard),
            directory: Some(Arc::clone(directory)),
            metadata: Arc::clone(metadata),
            limits: SequencerLimits {
                entry_bytes_max: config.max_message as u64,
                in_flight_bytes_max: IN_FLIGHT_BYTES_MAX,
                in_flight_entries_max: IN_FLIGHT_ENTRIES_MAX,
                index_bytes_max: config.index_memory,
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
        let proposer = executor.spawn(proposer.run());
        let checkpointer = driver.checkpointer();
        let cleaner = Cleaner::start(CleanerParts {
            number,
            shard: Arc::clone(&shard),
            metadata: Some(Box::new(CatalogOf(Arc::downgrade(node)))),
            checkpointer: checkpointer.clone(),
            clock: Arc::clone(&node.clock),
            purge: limit_purge(
                node,
                (number, &shard),
                Box::new(ThroughRaft { group: Arc::clone(&group), consensus: consensus.clone() }),
            ),
            observer,
        })
        .map_err(NodeError::io("start threads of shard", dir.path()))?;
        let handle = Arc::new(ShardHandle {
            number,
            shard,
            dir,
            begun_for: filling,
            damage: Mutex::default(),
            redirect: ArcSwapOption::empty(),
            aside: ArcSwapOption::empty(),
            group,
            queue,
            open_term,
            checkpointer,
            sweeper: cleaner.sweeper(),
            incomplete_sweep: Mutex::default(),
            settlements: Mutex::default(),
            log_time,
            clock_skew_ms,
            is_leaderless: AtomicBool::new(false),
            is_blocked: AtomicBool::new(false),
            vanished_leader: AtomicU64::new(0),
            last_handover: Mutex::default(),
            stalls: Mutex::default(),
            directory: Arc::downgrade(directory),
            stop,
        });
        let mut janitors = start_janitors(node, &handle, &handle.stop);
        janitors.push(tokio::spawn(Arc::clone(&handle).watch_leader(Arc::clone(node))));
        janitors.push(executor.spawn(Arc::clone(&handle).wake_tasks(node.wake.clone())));
        Ok(Self { handle, janitors, proposer, driver, cleaner, consensus: consensus.clone() })
    }

    /// Lets the proposer finish, stops consensus, writes pending entries, and ends the threads.
    pub(super) async fn stop(self) {
        let Self { handle, janitors, proposer, driver, cleaner, consensus } = self;
        handle.stop.cancel();
        // Readers that wait for records find that the shard has stopped.
        handle.append_notifier().changed();
        let shard = Arc::clone(&handle.shard);
        let stop_writers = async move {
            for janitor in janitors {
                // The proposer ends later, and answers the janitor's pending batch.
                let _ended = janitor.await;
            }
            // The cleaner's work in progress is abandoned; a purge that it waits for ends with consensus, or in time.
            let _stopped = off_runtime("stop", move || cleaner.stop()).await;
            // A panic of the task has ended the process already.
            let _ended = proposer.await;
            let shutdown = consensus.spawn(async move { handle.group.shutdown().await });
            if let Ok(Err(error)) = shutdown.await {
                warn!(%error, "consensus did not stop cleanly");
            }
        };
        // On a full disk, consensus may wait for a vote or an entry that is never written. Stopping the driver fails that wait.
        let is_blocked = async {
            sleep(BLOCKED_STOP_PAUSE).await;
            while !(shard.disk_is_full() && shard.has_unflushed()) {
                sleep(BLOCKED_STOP_PAUSE).await;
            }
        };
        let mut stop_writers = Box::pin(stop_writers.fuse());
        tokio::select! {
            biased;
            () = &mut stop_writers => {}
            () = is_blocked => {}
        }
        // Joining blocks until a group is written. Do it on another thread, so that a second signal is still handled.
        let _joined = off_runtime("stop", move || driver.stop()).await;
        if !stop_writers.is_terminated() {
            stop_writers.await;
        }
    }
}
