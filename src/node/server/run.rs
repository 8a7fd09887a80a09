//! The life of a node: bind, lock, recover, lead, serve; drain and stop.

use std::{io, net::SocketAddr, pin::pin, sync::Arc, thread, time::Duration};

use prkdb_storage::{
    bug::bug,
    dir::{DataDir, DirError, Identity, ReplicaDir, StartRequest, Wanted},
};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    signal::unix::SignalKind,
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::{
    boot::{self, Booted},
    copied, directory,
    listeners::{Listeners, Serving, Sockets},
    machine, open, readiness, restored,
    signals::{Reload, Signals, dump_on_signal, exit_at_once, listen, reload_on_signal},
    time_jump, truncated,
};
use crate::{
    Config, Machine, NodeError, catalog,
    cluster::{self, Role},
    core::{Node, Phase},
    fatal::Fatal,
    security::{self, SecurityConfig, upkeep},
    timeouts::PeerTimeout,
};

/// The later phases of a shutdown get this much time, even if HTTP has used the whole timeout.
const STOP_TIME_MIN: Duration = Duration::from_secs(1);
/// How long a removed node waits for its open requests. Their read barriers time out sooner.
const REMOVAL_DRAIN_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(3);
/// A node that waits with an empty data directory checks at this interval that it is still empty.
const EMPTY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The announcement of a ready node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ready {
    /// Its id.
    pub node_id: u64,
    /// Where gRPC listens.
    pub grpc: SocketAddr,
    /// Where HTTP listens, if it does.
    pub http: Option<SocketAddr>,
    /// Where the first Kafka listener is, if there is one.
    pub kafka: Option<SocketAddr>,
}

/// The result of a requested stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stopped {
    /// The number of the signal.
    pub signal: i32,
}

/// Callbacks for the events in a node's life, and the machine that it runs on.
pub struct Process<'a> {
    on_ready: Box<dyn FnOnce(&Ready) -> io::Result<()> + Send + 'a>,
    on_waiting: fn(&str),
    on_aside: fn(Option<&str>),
    on_stopping: fn(),
    before_exit: fn(),
    on_reload: Reload,
    machine: Machine,
}

impl std::fmt::Debug for Process<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Process").finish_non_exhaustive()
    }
}

impl<'a> Process<'a> {
    /// Creates callbacks with only a handler for readiness.
    pub fn new(on_ready: impl FnOnce(&Ready) -> io::Result<()> + Send + 'a) -> Self {
        Self {
            on_ready: Box::new(on_ready),
            on_waiting: |_| {},
            on_aside: |_| {},
            on_stopping: || {},
            before_exit: || {},
            on_reload: Box::new(|| None),
            machine: Machine::default(),
        }
    }

    /// Lets the node use another clock and another disk.
    #[must_use]
    pub fn on_machine(self, machine: Machine) -> Self {
        Self { machine, ..self }
    }

    /// Sets the callback for each new reason why the starting node is not ready.
    #[must_use]
    pub fn on_waiting(self, on_waiting: fn(&str)) -> Self {
        Self { on_waiting, ..self }
    }

    /// Sets the callback that gets the reason when the node steps aside, and `None` when it serves clients again.
    #[must_use]
    pub fn on_aside(self, on_aside: fn(Option<&str>)) -> Self {
        Self { on_aside, ..self }
    }

    /// Sets the callback for the start of the shutdown.
    #[must_use]
    pub fn on_stopping(self, on_stopping: fn()) -> Self {
        Self { on_stopping, ..self }
    }

    /// Sets the callback for a second signal, after which the process exits without returning from [`run`].
    #[must_use]
    pub fn before_exit(self, before_exit: fn()) -> Self {
        Self { before_exit, ..self }
    }

    /// Handles SIGHUP, on a thread that may block. The handler returns the new security settings, if it could read any.
    #[must_use]
    pub fn on_reload(
        self,
        on_reload: impl Fn() -> Option<SecurityConfig> + Send + 'static,
    ) -> Self {
        Self { on_reload: Box::new(on_reload), ..self }
    }
}

/// Runs a node until it is stopped. Blocks; builds its own runtimes.
///
/// # Errors
/// [`NodeError`]: why the node could not start, or has ended.
pub fn run(
    config: Config,
    process: Process<'_>,
    listeners: Listeners,
) -> Result<Stopped, NodeError> {
    config.check()?;
    let consensus = runtime("consensus", 1)?;
    let workers = thread::available_parallelism().map_or(2, usize::from).max(2);
    let data = runtime("data", workers)?;
    let handle = consensus.handle().clone();
    let result = data.block_on(live(config, handle, process, listeners));
    // Tasks still running hold connections that outlived the stop; they end with the process.
    data.shutdown_background();
    consensus.shutdown_background();
    result
}

fn runtime(name: &'static str, threads: usize) -> Result<Runtime, NodeError> {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(name)
        .enable_all()
        .build()
        .map_err(NodeError::io("start runtime", name))
}

/// Announces that the node is ready, at most once.
fn announce<'a>(
    node: &Node,
    (grpc, http, kafka): (SocketAddr, Option<SocketAddr>, Option<SocketAddr>),
    on_ready: Option<Box<dyn FnOnce(&Ready) -> io::Result<()> + Send + 'a>>,
) -> Result<(), NodeError> {
    let Some(on_ready) = on_ready else { return Ok(()) };
    let ready = Ready { node_id: node.node_id(), grpc, http, kafka };
    info!(node = ready.node_id, %grpc, "ready");
    on_ready(&ready).map_err(NodeError::io("announce readiness", "the ready line or file"))
}

async fn live(
    config: Config,
    consensus: Handle,
    process: Process<'_>,
    listeners: Listeners,
) -> Result<Stopped, NodeError> {
    let Process { on_ready, on_waiting, on_aside, on_stopping, before_exit, on_reload, machine } =
        process;
    let mut signals = Signals::listen()?;
    let (dump, hangup) = (listen(SignalKind::user_defined1())?, listen(SignalKind::hangup())?);
    let sockets = Sockets::bind(&config).await?;
    machine::check(&config, machine.clock.as_ref())?;
    let advertised = config.advertise.clone().unwrap_or_else(|| sockets.grpc.1.to_string());
    let (grpc, http) = (sockets.grpc.1, sockets.http.as_ref().map(|(_, at)| *at));
    let all_kafka: Vec<SocketAddr> = sockets.kafka.iter().map(|(_, at)| *at).collect();
    let kafka = all_kafka.first().copied();
    let mut node = Node::new(config, advertised, machine);
    node.on_waiting = on_waiting;
    node.on_aside = on_aside;
    let node = Arc::new(node);
    node.security().load(Some(node.config().security.clone()))?;
    node.security().check_local_users(grpc)?;
    time_jump::doubt_clock(&node);
    let _upkeep = AbortOnDropHandle::new(tokio::spawn(upkeep::run(Arc::clone(&node))));
    let _quotas = AbortOnDropHandle::new(tokio::spawn(crate::quotas::keep(Arc::clone(&node))));
    let _history =
        AbortOnDropHandle::new(tokio::spawn(crate::metrics::History::keep(Arc::clone(&node))));
    let reloads = tokio::spawn(reload_on_signal(Arc::clone(&node), on_reload, hangup));
    node.cluster().advertise_kafka(&all_kafka);
    let serving = sockets.serve(&node, listeners);
    let dumps = tokio::spawn(dump_on_signal(Arc::clone(&node), dump));
    let fatal = Fatal::default();
    let (fenced, ender) = (Arc::clone(&node), fatal.clone());
    let _shut_out = AbortOnDropHandle::new(tokio::spawn(async move {
        ender.raise(fenced.fencing().shut_out(&fenced).await);
    }));
    let mut on_ready = Some(on_ready);
    let mut booting = pin!(boot(&node, &consensus, &fatal));
    let booted = loop {
        tokio::select! {
            booted = &mut booting => break booted?,
            error = fatal.raised() => return Err(error),
            signal = signals.next() => return Ok(Stopped { signal }),
            // Until then the node can only wait.
            () = node.cluster().adoption.begins(), if on_ready.is_some() => {
                announce(&node, (grpc, http, kafka), on_ready.take())?;
            }
        }
    };
    security::check_key(&node, &node.catalog())?;
    upkeep::read_users(&node).await;
    node.enter(Phase::Serving);
    announce(&node, (grpc, http, kafka), on_ready)?;
    let signal = tokio::select! {
        signal = signals.next() => signal,
        error = fatal.raised() => return Err(end_with(error, &node, serving, &fatal).await),
    };
    on_stopping();
    dumps.abort();
    reloads.abort();
    let stopping = stop(&node, serving, booted);
    tokio::select! {
        stopped = stopping => match fatal.take() {
            Some(error) => Err(error),
            None => stopped.map(|()| Stopped { signal }),
        },
        // The node must acknowledge nothing more, so end the drain.
        error = fatal.failed() => Err(error),
        again = signals.second() => {
            warn!(signal = again, "second signal: stopping at once");
            before_exit();
            exit_at_once(again)
        }
    }
}

/// Returns the identity in the data directory. A directory with a missing parent is empty, but an unreadable one may have data.
fn inspect(node: &Node, wanted: &Wanted) -> Result<Option<Identity>, DirError> {
    match DataDir::inspect(node.disk(), &node.config().data_dir, wanted) {
        Err(DirError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        found => found,
    }
}

/// Waits for the role of an empty node. Fails if a restore or a mount gives it data meanwhile: its peers would take it for
/// empty, and bootstrap a cluster without that data.
async fn meet_while_empty(node: &Node, wanted: &Wanted) -> Result<Role, NodeError> {
    let (path, mut meeting) = (&node.config().data_dir, Box::pin(cluster::meet(node)));
    loop {
        let met = tokio::time::timeout(EMPTY_CHECK_INTERVAL, &mut meeting).await;
        // A restore writes the identity after its other files.
        match inspect(node, wanted) {
            Ok(None) | Err(DirError::NotOurs { .. }) => {}
            Err(error @ DirError::Io { .. }) => return Err(error.into()),
            _ => {
                return Err(NodeError::Cluster {
                    code: prkdb_types::ErrorCode::Io,
                    reason: format!("{} was empty at the start, and now has data", path.display()),
                    hint: "start the node again; its service does so automatically".to_owned(),
                });
            }
        }
        if let Ok(role) = met {
            return role;
        }
    }
}

/// Opens the data directory and its shards, and waits until the node can serve.
pub(crate) async fn boot(
    node: &Arc<Node>,
    consensus: &Handle,
    fatal: &Fatal,
) -> Result<Booted, NodeError> {
    let path = &node.config().data_dir;
    let wanted = directory::wanted(node.config(), None);
    let role = match inspect(node, &wanted) {
        // A process that is ending releases the lock soon.
        Ok(Some(_)) | Err(DirError::Locked { .. }) => None,
        Ok(None) => Some(meet_while_empty(node, &wanted).await?),
        Err(damaged @ DirError::Corrupt { .. }) => {
            Some(open::replace_identity(node, damaged).await?)
        }
        Err(error) => return Err(error.into()),
    };
    let joined = match role {
        Some(Role::Join { cluster_id, node_id, .. }) => Some((cluster_id, node_id)),
        _ => None,
    };
    let directory = Arc::new(directory::open_directory(node, joined).await?);
    machine::check_file_system(directory.path());
    // The clone needs its own copy.
    node.adopt(directory.identity().clone());
    copied::detect(node, &directory);
    node.security().set_drops_users(StartRequest::DropUsers.is_set(node.disk(), path)?);
    if crate::shards::files::is_begun(node.disk(), directory.path())? {
        node.open_fence().await?;
    }
    if role.is_none() {
        cluster::check_peers(node).await?;
    }
    let (mut opened, begins) = open::open_replicas(node, &directory, role).await?;
    copied::renew(node, &directory).await;
    if begins {
        node.cluster().note_bootstrap();
    }
    let membership = opened.first().and_then(|metadata| metadata.log.shard.applied().1);
    let is_restored = membership
        .is_some_and(|(_, bytes)| prkdb_proto::membership::is_of_other(&bytes, node.cluster_id()));
    let mut recovers = Box::pin(restored::begin_recovery(node, &opened)).await?;
    recovers |= Box::pin(truncated::begin_recovery(node, &mut opened)).await?;
    // Only now, because the fence of that recovery may need the space.
    if let Err(error) = directory.begin_ballast(node.disk()) {
        warn!(%error, "no space to create the disk reserve");
    }
    let booted =
        boot::start(node, &directory, opened, begins || recovers, consensus, fatal).await?;
    tokio::spawn(catalog::keep(Arc::clone(node)));
    if recovers {
        truncated::finish_recovery(node).await?;
    }
    Box::pin(restored::drop_users(node)).await?;
    readiness::serves(node).await;
    copied::accept_if_confirmed(node, &directory).await;
    StartRequest::Init.set(node.disk(), path, false)?;
    Box::pin(cluster::check_lone(node)).await?;
    cluster::warn_of_ignored_option(node);
    readiness::catches_up(node).await;
    if is_restored
        && let Err(failure) =
            Box::pin(crate::groups::restored::lower_offsets(node, "a restore")).await
    {
        warn!(%failure, "cannot compare the committed offsets with the restored partitions: see prkdb consumer lag");
    }
    // A replica applies only the entries that it has synced.
    let has_entries = |shard: &prkdb_storage::Shard| shard.applied().0.is_some();
    if node.shards().local().all(|it| it.dir.id().is_some() || has_entries(&it.shard))
        && let Err(error) = ReplicaDir::mark_started(node.disk(), directory.path())
    {
        warn!(%error, "cannot mark the data directory as started; will retry at the next start");
    }
    Ok(booted)
}

/// Closes the listeners, and returns the error. A removed node first answers its open requests, so that their clients can
/// safely retry at a member.
async fn end_with(error: NodeError, node: &Node, serving: Serving, fatal: &Fatal) -> NodeError {
    if !fatal.has_failed() && !bug!(RemovedNodeDropsRequests) {
        node.enter(Phase::Stopping);
        let limit = node.timeouts().of(REMOVAL_DRAIN_TIME_MAX);
        let drained =
            futures_util::future::join(serving.http.drain(limit), serving.others.drain(limit));
        tokio::select! {
            _drained = drained => {}
            _failure = fatal.failed() => {}
        }
        let _late = tokio::time::timeout(limit, upkeep::write_audit_log(node)).await;
    }
    error
}

/// Finishes open requests, writes pending entries, and closes.
async fn stop(node: &Arc<Node>, serving: Serving, booted: Booted) -> Result<(), NodeError> {
    info!("stopping");
    let limit = node.config().shutdown_timeout;
    let began = Instant::now();
    serving.http.drain(limit).await;
    let time_left = limit.saturating_sub(began.elapsed()).max(STOP_TIME_MIN);
    // Other nodes go on taking writes. A single node takes its point after the last one.
    let is_alone = node.is_alone();
    if is_alone {
        crate::archive::prepare_last_point(node).await;
    } else {
        crate::archive::take_last_point(node).await;
    }
    cluster::leave(node).await;
    node.enter(Phase::Stopping);
    serving.others.drain(time_left).await;
    if is_alone {
        crate::archive::take_last_point(node).await;
    }
    let _late = tokio::time::timeout(limit, upkeep::write_audit_log(node)).await;
    if tokio::time::timeout(limit.max(STOP_TIME_MIN), booted.stop()).await.is_err() {
        return Err(NodeError::ShutdownTimeout { limit });
    }
    info!("stopped");
    Ok(())
}
