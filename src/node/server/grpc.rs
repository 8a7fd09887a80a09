//! The gRPC server: connections, their windows, frames and limits. The bench's echo has the same windows
//! and frames, so that both are measured alike.

use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context as TaskContext, Poll, ready},
    time::Duration,
};

use futures_util::{
    FutureExt as _,
    future::{AbortHandle, Abortable},
};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use prkdb_proto::{
    CAUGHT_UP_SERVICE, DESCRIPTOR_SET, OPEN_READINESS_SERVICE, READINESS_SERVICE,
    v1::{
        kv_server::KvServer, peer_server::PeerServer, stream_server::StreamServer,
        txn_server::TxnServer, watch_server::WatchServer,
    },
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    time::{Instant, Sleep, sleep},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::{
    Request,
    body::Body,
    codegen::http,
    service::{Routes, interceptor::InterceptedService},
};
use tonic_health::ServingStatus;
use tracing::{debug, warn};

use super::{Port, call_tasks::CallTasks, gate, response::ResponseBody};
use crate::{
    Node, NodeError,
    condition::not_ready,
    config::{CONNECTION_STREAMS_MAX, WINDOW_BYTES},
    context::Admission,
    core::Phase,
    limits::{self, Connection as Admitted, HANDSHAKE_TIME_MAX},
    read_memory::Transport,
    security::Policy,
    service::{KvService, PeerService, StreamService, TxnService, WatchService},
};

/// Largest message of another node: an entry, and a mebibyte of others.
const PEER_MESSAGE_BYTES_MAX: usize = 80 << 20;
/// Largest HTTP/2 frame. A batch of the usual size fits into one frame, so that it need not be copied.
const FRAME_BYTES: u32 = 2 << 20;
const HEADER_LIST_BYTES: u32 = 16 << 10;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// After this many streams that a client opened and reset its connection is closed.
const PENDING_RESETS_MAX: usize = 100;
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Minimum interval between log lines about refused connections.
const LOG_INTERVAL: Duration = Duration::from_mins(1);
/// Length of the HTTP/2 preface.
const PREFACE_BYTES: usize = 24;
/// How often a secured node updates its readiness in the health service.
const READINESS_EVERY: Duration = Duration::from_millis(100);
/// Names in the health service; the empty name is the node.
const SERVICES: [&str; 10] = [
    "",
    "prkdb.v1.Kv",
    "prkdb.v1.Stream",
    "prkdb.v1.Txn",
    "prkdb.v1.Watch",
    "prkdb.v1.Collections",
    "prkdb.v1.Groups",
    "prkdb.v1.Admin",
    "prkdb.v1.Members",
    "prkdb.v1.Access",
];

/// The services of a node, each call to which passes the gate.
pub type Services = Routes;

/// Adds the services of the layer above. The token ends their streams.
pub(super) type AddServices = fn(&Admission, &CancellationToken, Services) -> Services;

/// Returns a server with the windows, frames and limits of a node.
fn builder(tasks: CallTasks) -> http2::Builder<CallTasks> {
    let mut builder = http2::Builder::new(tasks);
    builder
        .timer(TokioTimer::new())
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .max_concurrent_streams(CONNECTION_STREAMS_MAX)
        .max_header_list_size(HEADER_LIST_BYTES)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .max_local_error_reset_streams(None)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    builder
}

/// Serves until stopped, and then until the calls in progress have ended.
///
/// # Errors
/// [`NodeError::Io`] if the services cannot be built.
pub async fn serve(
    port: Port,
    policy: Arc<dyn Policy>,
    add_services: AddServices,
) -> Result<(), NodeError> {
    let Port { node, socket: listener, stop, .. } = port;
    let failed = |source| NodeError::Io { action: "serve", path: node.advertised().into(), source };
    let (health, health_service) = tonic_health::server::health_reporter();
    let watch = tokio::spawn(report_health(Arc::clone(&node), health, stop.clone()));
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .map_err(|error| failed(io::Error::other(error)))?;
    let bytes_max = node.config().max_message;
    let admission = Admission::new(Arc::clone(&node), policy);
    let kv = KvServer::new(KvService::new(admission.clone(), stop.clone()))
        .max_decoding_message_size(bytes_max)
        .max_encoding_message_size(usize::MAX);
    let streams = StreamServer::new(StreamService::new(admission.clone(), stop.clone()))
        .max_decoding_message_size(bytes_max)
        .max_encoding_message_size(usize::MAX);
    let transactions = TxnServer::new(TxnService::new(admission.clone()))
        .max_decoding_message_size(bytes_max)
        .max_encoding_message_size(usize::MAX);
    let peers = PeerServer::new(PeerService::new(admission.clone(), stop.clone()))
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(usize::MAX);
    let of_peers = Arc::clone(&node);
    let peers = InterceptedService::new(peers, move |request: Request<()>| {
        if let Some(connection) = request.extensions().get::<Admitted>() {
            of_peers.limits().recognise_peer(connection);
        }
        Ok(request)
    });
    let services = Routes::new(kv)
        .add_service(streams)
        .add_service(transactions)
        .add_service(WatchServer::new(WatchService::new(admission.clone(), stop.clone())))
        .add_service(peers)
        .add_service(health_service)
        .add_service(reflection);
    let services = add_services(&admission, &stop, services).prepare();
    let connections = TaskTracker::new();
    stop.run_until_cancelled(accept(listener, &node, |tcp, admitted| {
        let (node, services, stop) = (Arc::clone(&node), services.clone(), stop.clone());
        let (closer, registration) = AbortHandle::new_pair();
        let serving = serve_connection(node, services, (tcp, admitted), closer, stop);
        connections.spawn(Abortable::new(serving, registration));
    }))
    .await;
    connections.close();
    connections.wait().await;
    let _ended = watch.await;
    Ok(())
}

/// Keeps the health service in step with the node's phase.
async fn report_health(
    node: Arc<Node>,
    mut health: tonic_health::server::HealthReporter,
    stop: CancellationToken,
) {
    let (mut phases, mut caught_up) = (node.phases(), node.has_caught_up.subscribe());
    loop {
        let is_aside = node.is_aside();
        let has_caught_up = *caught_up.borrow_and_update() && !is_aside;
        let status = if has_caught_up { ServingStatus::Serving } else { ServingStatus::NotServing };
        health.set_service_status(CAUGHT_UP_SERVICE, status).await;
        let status = match *phases.borrow_and_update() {
            Phase::Serving => ServingStatus::Serving,
            Phase::Replaying | Phase::Stopping => ServingStatus::NotServing,
        };
        for service in SERVICES {
            health.set_service_status(service, status).await;
        }
        tokio::select! {
            changed = phases.changed() => if changed.is_err() { break },
            _changed = caught_up.changed() => {}
            () = node.wait_until_aside_is(!is_aside) => {}
            () = report_readiness(&node, &health) => {}
            () = stop.cancelled() => break,
        }
    }
    // Notify watchers and end their streams, which would keep the node from stopping.
    for service in
        SERVICES.into_iter().chain([READINESS_SERVICE, OPEN_READINESS_SERVICE, CAUGHT_UP_SERVICE])
    {
        health.set_service_status(service, ServingStatus::NotServing).await;
        health.clear_service_status(service).await;
    }
}

/// Reports the answer of `/readyz` as a service, for probes that have no credentials for a read. Never returns.
async fn report_readiness(node: &Node, health: &tonic_health::server::HealthReporter) {
    let mut reported = None;
    loop {
        let is_ready =
            not_ready(node).is_none() && !node.shards().local().any(|shard| shard.lacks_quorum());
        let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        let has_key = node.security().keys().is_some();
        let service = if has_key { READINESS_SERVICE } else { OPEN_READINESS_SERVICE };
        if reported.replace((service, status)) != Some((service, status)) {
            health.set_service_status(service, status).await;
        }
        sleep(READINESS_EVERY).await;
    }
}

/// Accepts connections up to the limit; excess ones are closed and counted. Never returns.
async fn accept(listener: TcpListener, node: &Node, serve: impl Fn(TcpStream, Admitted)) {
    let mut logged_at = None;
    loop {
        match listener.accept().await {
            Ok((tcp, peer)) => {
                if let Some(admitted) = admit(node, peer, &mut logged_at) {
                    serve(tcp, admitted);
                }
            }
            Err(error) => {
                // No descriptor is free, or the peer has left. Pause before the next accept, to
                // avoid a busy loop.
                warn!(%error, "connection not accepted");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Gives a connection a slot. Without one, it is served only long enough to get the error. `logged_at` is when refused
/// connections were last logged.
fn admit(node: &Node, peer: SocketAddr, logged_at: &mut Option<Instant>) -> Option<Admitted> {
    let limits = node.limits();
    if let Some(admitted) = limits.connect(peer.ip()) {
        return Some(admitted);
    }
    node.metrics().limit(limits::names::CONNECTIONS);
    let limit = node.config().max_connections;
    if logged_at.is_none_or(|logged_at| logged_at.elapsed() > LOG_INTERVAL) {
        *logged_at = Some(Instant::now());
        warn!(%peer, limit, "connections are refused: the node has reached max-connections");
    }
    limits.connect_beyond_limit(peer.ip())
}

/// Answers the calls of a connection. After a stop, it ends with the calls that have begun.
async fn serve_connection(
    node: Arc<Node>,
    services: Services,
    (tcp, admitted): (TcpStream, Admitted),
    closer: AbortHandle,
    stop: CancellationToken,
) {
    let opening = Some(Opening {
        // A connection without a slot is closed in any case.
        bytes_left: if admitted.is_beyond_limit() { usize::MAX } else { PREFACE_BYTES },
        limit: Box::pin(sleep(HANDSHAKE_TIME_MAX)),
    });
    let handshake = node.security().accept(tcp, &[prkdb_tls::HTTP2]);
    let (stream, origin) = match stop.run_until_cancelled(handshake).await {
        Some(Ok(accepted)) => accepted,
        Some(Err(error)) => return debug!(%error, "connection closed before it began"),
        None => return,
    };
    let transport = Transport::new(closer);
    let tasks = CallTasks { client: origin.address(), connection: Arc::clone(&transport) };
    let service = service_fn(move |request: http::Request<Incoming>| {
        let accepted = (admitted.clone(), Arc::clone(&origin));
        gate::answer(Arc::clone(&node), services.clone(), accepted, request.map(Body::new))
            .map(|response| Ok::<_, Infallible>(ResponseBody::of(response)))
    });
    let connection = TokioIo::new(Connection { stream, opening });
    let mut served = pin!(builder(tasks).serve_connection(connection, service));
    let ended = match stop.run_until_cancelled(transport.serve(&mut served)).await {
        Some(ended) => ended,
        None => {
            served.as_mut().graceful_shutdown();
            transport.serve(served).await
        }
    };
    if let Err(error) = ended {
        debug!(%error, "connection ended");
    }
}

/// The bytes of a connection.
#[derive(Debug)]
struct Connection {
    stream: prkdb_tls::Stream,
    opening: Option<Opening>,
}

/// A connection that has not sent the HTTP/2 preface yet.
#[derive(Debug)]
struct Opening {
    bytes_left: usize,
    limit: Pin<Box<Sleep>>,
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        let Some(opening) = &mut self.opening else { return polled };
        match polled {
            Poll::Pending => {
                ready!(opening.limit.as_mut().poll(cx));
                Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
            }
            Poll::Ready(result) => {
                let read = buffer.filled().len() - before;
                opening.bytes_left = opening.bytes_left.saturating_sub(read);
                if opening.bytes_left == 0 {
                    self.opening = None;
                }
                Poll::Ready(result)
            }
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
