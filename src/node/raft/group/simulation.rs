//! Replicas of one shard in one process, without threads, sockets or a clock of their own: `tests/sim` loses, delays and
//! repeats what they send to each other, and takes their power away.

use std::{
    collections::BTreeMap,
    fmt,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::{
    OptionalSend,
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{RPCOption, RaftNetworkFactory, v2::RaftNetworkV2},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
    },
    type_config::alias::{SnapshotOf, VoteOf},
};
use prkdb_driver::{DriverParts, FlushMode, Inline, NoReserve};
use prkdb_storage::{
    Shard,
    clock::Clock,
    sequencer::{Sequencer, SequencerLimits, WriteRequest},
};
use prkdb_types::ErrorCode;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::AbortHandle,
};
use tokio_util::sync::CancellationToken;

use super::{Group, GroupOptions, Leadership, Links};
use crate::{
    core::Submission,
    fatal::{Fatal, ShardObserver},
    log_time::SharedLogTime,
    metrics::Metrics,
    outcome::{Failure, Written},
    proposer::{
        Proposer,
        queue::{self, Flow, QueueSender},
    },
    raft::{
        membership::{Member, OwnReplica},
        messages,
        network::unreachable,
        runtime,
        snapshot::SnapshotData,
        types::TypeConfig,
    },
};

/// Shard and cluster of all replicas.
const SHARD: u32 = 1;
/// The cluster that the shards are opened with.
pub const CLUSTER_ID: [u8; 16] = [5; 16];
const LIMITS: SequencerLimits = SequencerLimits {
    entry_bytes_max: 64 << 10,
    in_flight_bytes_max: 1 << 20,
    in_flight_entries_max: 16,
    index_bytes_max: u64::MAX,
};
/// An answer that has not come by then does not come.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(800);

/// Seeds all randomness on this thread.
pub fn seed(number: u64) {
    runtime::seed(number);
}

/// Decides the delays and losses of messages and disks.
pub trait Fate: fmt::Debug + Send + Sync + 'static {
    /// Returns after how long each copy of a message arrives; of one that is lost there is none.
    fn message(&self, from: u64, to: u64) -> Vec<Duration>;
    /// Returns how long a disk takes until its next group is synced.
    fn sync(&self) -> Duration;
}

/// The simulated network.
#[derive(Debug)]
pub struct Wires {
    fate: Arc<dyn Fate>,
    /// Those that run, and how often each was started.
    running: Mutex<BTreeMap<u64, (u64, Arc<Group>)>>,
}

impl Wires {
    /// Creates a network without replicas.
    pub fn new(fate: Arc<dyn Fate>) -> Arc<Self> {
        Arc::new(Self { fate, running: Mutex::default() })
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<u64, (u64, Arc<Group>)>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn group(&self, replica: u64) -> Option<(u64, Arc<Group>)> {
        self.running().get(&replica).cloned()
    }

    fn is_running(&self, replica: u64, life: u64) -> bool {
        // Until it has started, a replica sends requests and answers none.
        self.running().get(&replica).is_none_or(|(running, _)| *running == life)
    }
}

/// Asks a replica; an error is no answer.
type Ask<T> = Arc<dyn Fn(Arc<Group>) -> BoxFuture<'static, Result<T, String>> + Send + Sync>;

/// A wire from a replica to another one.
#[derive(Clone, Debug)]
struct Wire {
    wires: Arc<Wires>,
    from: u64,
    life: u64,
    to: u64,
}

impl Wire {
    async fn ask<T: Send + 'static>(&self, ask: Ask<T>) -> Result<T, Unreachable<TypeConfig>> {
        let (answer, mut answers) = mpsc::unbounded_channel();
        for delay in self.wires.fate.message(self.from, self.to) {
            let (wire, ask, answer) = (self.clone(), Arc::clone(&ask), answer.clone());
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                if !wire.wires.is_running(wire.from, wire.life) {
                    return;
                }
                let Some((life, group)) = wire.wires.group(wire.to) else { return };
                let Ok(answered) = ask(group).await else { return };
                let back = wire.wires.fate.message(wire.to, wire.from);
                let Some(delay) = back.first() else { return };
                tokio::time::sleep(*delay).await;
                if wire.wires.is_running(wire.to, life) {
                    // The answer is late or a duplicate.
                    let _sent = answer.send(answered);
                }
            });
        }
        // Keep this end open: a lost message must cause a timeout, not an error.
        let answered = tokio::time::timeout(ANSWER_TIME_MAX, answers.recv()).await;
        drop(answer);
        answered.ok().flatten().ok_or_else(|| unreachable("no answer"))
    }

    async fn ask_for_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let ask = move |group: Arc<Group>| -> BoxFuture<'static, Result<_, String>> {
            let request = rpc.clone();
            Box::pin(async move {
                let answered = if is_pre_vote {
                    group.raft.pre_vote(request).await
                } else {
                    group.raft.vote(request).await
                };
                answered.map_err(|error| error.to_string())
            })
        };
        Ok(self.ask(Arc::new(ask)).await?)
    }
}

impl RaftNetworkV2<TypeConfig> for Wire {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = messages::from_append(&rpc, CLUSTER_ID);
        Ok(self
            .ask(Arc::new(move |group: Arc<Group>| {
                let request = messages::to_append(message.clone());
                Box::pin(async move {
                    let request = request.map_err(|error| error.to_string())?;
                    group.raft.append_entries(request).await.map_err(|error| error.to_string())
                })
            }))
            .await?)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_for_vote(rpc, false).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_for_vote(rpc, true).await
    }

    async fn full_snapshot(
        &mut self,
        _vote: VoteOf<TypeConfig>,
        _snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // No log is purged here.
        Err(unreachable("snapshots are no part of this").into())
    }
}

/// Makes the wires of a replica.
#[derive(Debug)]
struct Ends {
    wires: Arc<Wires>,
    from: u64,
    life: u64,
}

impl RaftNetworkFactory<TypeConfig> for Ends {
    type Network = Wire;

    async fn new_client(&mut self, to: u64, _member: &Member) -> Wire {
        Wire { wires: Arc::clone(&self.wires), from: self.from, life: self.life, to }
    }
}

/// A replica that runs.
#[derive(Debug)]
pub struct Replica {
    /// Its id.
    pub id: u64,
    /// Its log and applied state.
    pub shard: Arc<Shard>,
    group: Arc<Group>,
    queue: QueueSender,
    wires: Arc<Wires>,
    tasks: [AbortHandle; 2],
    /// It sends no more messages.
    is_dead: CancellationToken,
}

impl Replica {
    /// Starts a replica on a shard that was just opened. `life` rises with each start. With the defect
    /// `acknowledges_early` its disk says that it has synced what it has not.
    ///
    /// # Errors
    /// Why consensus does not start.
    pub async fn start(
        wires: &Arc<Wires>,
        (id, life): (u64, u64),
        shard: Shard,
        (clock, ahead_ms): (Arc<dyn Clock>, i64),
        acknowledges_early: bool,
    ) -> Result<Self, String> {
        let shard = Arc::new(shard);
        let fatal = Fatal::default();
        let metrics = Arc::new(Metrics::new());
        let mut disk = Inline::new(DriverParts {
            number: SHARD,
            shard: Arc::clone(&shard),
            clock: Arc::clone(&clock),
            observer: Arc::new(ShardObserver { shard: SHARD, metrics, fatal: fatal.clone() }),
            reserve: Arc::new(NoReserve),
            mode: FlushMode::Synced,
        });
        let driven = (disk.flusher(), disk.checkpointer());
        let fate = Arc::clone(&wires.fate);
        let flushing = tokio::spawn(async move {
            loop {
                if acknowledges_early {
                    disk.acknowledge_too_early();
                }
                tokio::time::sleep(fate.sync()).await;
                if !disk.run() {
                    return;
                }
            }
        });
        let log_time = match shard.log_time_ms() {
            // At its first start a node gets the time from its peers; at later starts they may be down.
            ..=0 => SharedLogTime::new(clock, Some(ahead_ms)),
            last_ms => SharedLogTime::going_on(clock, last_ms),
        };
        let member = Member { node_id: id, address: format!("replica-{id}"), ..Member::default() };
        let options = GroupOptions {
            shard: SHARD,
            own: OwnReplica { id, member, cluster_id: CLUSTER_ID },
            log_time: log_time.clone(),
            connections: Arc::default(),
            incoming: PathBuf::from("incoming"),
            catch_up_bytes: u64::MAX,
            heartbeat: Duration::from_millis(100),
            election_timeout: (Duration::from_millis(500), Duration::from_millis(800)),
        };
        let links = Links {
            shard: SHARD,
            cluster_id: CLUSTER_ID,
            connections: Arc::clone(&options.connections),
            transfers: Arc::default(),
            checkpointer: driven.1.clone(),
        };
        let ends = Ends { wires: Arc::clone(wires), from: id, life };
        let group = Group::start_over(ends, links, options, Arc::clone(&shard), driven).await;
        let group = Arc::new(group.map_err(|error| error.to_string())?);
        let (queue, writes) = queue::new();
        let proposer = Proposer {
            group: Arc::clone(&group),
            shard: Arc::clone(&shard),
            metadata: Arc::clone(&shard),
            limits: LIMITS,
            queue: writes,
            stop: CancellationToken::new(),
            open_term: watch::channel(0).0,
            fatal,
            number: SHARD,
            log_time,
            clock_skew_ms: Arc::default(),
            full_since: None,
        };
        let tasks = [flushing.abort_handle(), tokio::spawn(proposer.run()).abort_handle()];
        wires.running().insert(id, (life, Arc::clone(&group)));
        let is_dead = CancellationToken::new();
        Ok(Self { id, shard, group, queue, wires: Arc::clone(wires), tasks, is_dead })
    }

    /// Makes a new shard of these replicas, all of which run; this one is its first.
    ///
    /// # Errors
    /// Why not.
    pub async fn found(&self, others: &[u64]) -> Result<(), String> {
        self.group.initialize().await.map_err(|error| error.to_string())?;
        let member = |id: &u64| {
            (*id, Member { node_id: *id, address: format!("replica-{id}"), ..Member::default() })
        };
        while !matches!(self.group.leadership(), Leadership::Leading(_)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.group.add_learners(others.iter().map(member).collect()).await?;
        self.group.add_voters(others.iter().copied().collect()).await
    }

    /// Returns the term that it leads in.
    pub fn leads_in(&self) -> Option<u64> {
        match self.group.leadership() {
            Leadership::Leading(term) | Leadership::Unconfirmed(term) => Some(term),
            Leadership::Following | Leadership::Stopped => None,
        }
    }

    /// Returns why consensus stopped by itself, if it did.
    pub fn stopped(&self) -> Option<String> {
        self.group.stopped().map(|error| error.to_string())
    }

    /// Lets it decide and replicate a write.
    ///
    /// # Errors
    /// As a node answers its clients.
    pub async fn write(&self, request: WriteRequest) -> Result<Written, Failure> {
        let (answer, answered) = oneshot::channel();
        let reply = Box::new(move |result| {
            // The caller has stopped waiting.
            let _sent = answer.send(result);
        });
        let write = Submission {
            routes: Vec::new(),
            may_arrive_again: request.producer().is_some(),
            request,
            from: Flow::Node,
            bytes: 0,
            term: None,
            deadline: None,
            reply,
        };
        if self.queue.push(write).is_err() {
            return Err(Failure::new(ErrorCode::NoLeader, "nobody takes writes"));
        }
        let died = || Err(Failure::unknown("the replica died"));
        tokio::select! {
            answer = answered => answer.unwrap_or_else(|_| died()),
            () = self.is_dead.cancelled() => died(),
        }
    }

    /// Proposes a write whose predecessor never comes: consensus may refuse an entry and take the next one. No replica
    /// may apply it.
    pub async fn propose_void(&self, request: &WriteRequest) {
        let Some(term) = self.leads_in() else { return };
        // Whatever is in progress does not lead up to it.
        let last = self.shard.last_sequence(term) + 2 * LIMITS.in_flight_entries_max as u64;
        let mut sequencer = Sequencer::reopen(term, last, LIMITS);
        self.shard.decide(&mut sequencer, request, self.shard.log_time_ms());
        if let Some(write) = sequencer.take_entry() {
            self.group.propose(term, write, Box::new(|_| ())).await;
        }
    }

    /// Reads a key. With the defect `unconfirmed` it does not ask whether it still leads.
    ///
    /// # Errors
    /// No majority confirms that it leads, or an error of the disk.
    pub async fn read(
        &self,
        (collection, key): (u32, &[u8]),
        unconfirmed: bool,
    ) -> Result<Option<Bytes>, String> {
        if self.leads_in().is_none() {
            return Err("it does not lead".to_owned());
        }
        if !unconfirmed {
            self.group.read_barrier().await?;
        }
        let found = self.shard.get(collection, key).map_err(|error| error.to_string())?;
        Ok(found.map(|found| found.value))
    }

    /// Kills the replica: it writes and sends nothing from now on.
    pub fn kill(&self) {
        self.wires.running().remove(&self.id);
        self.is_dead.cancel();
        for task in &self.tasks {
            task.abort();
        }
        // Its remaining work has no visible effect.
        let group = Arc::clone(&self.group);
        tokio::spawn(async move { group.shutdown().await });
    }
}
