//! The connections of the HTTP port: their number, and how long they may be idle.

use std::{
    collections::VecDeque,
    convert::Infallible,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::{
    Request,
    body::{Body as _, Incoming},
    header::{CONNECTION, HeaderName, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use prkdb_driver::signal::lock;
use tokio::{
    net::TcpStream,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    Port,
    half_close::{HalfClose, WriteStart},
    http::{HttpAdmission, HttpApi, respond},
};
use crate::{
    Node,
    limits::{HTTP_CONNECTIONS_MAX, names},
};

/// A client has this long to send the head of its first request.
const FIRST_HEAD_TIME_MAX: Duration = Duration::from_secs(5);
/// The time between two requests. Load balancers reuse a connection for a minute, and must be the ones to close it.
const IDLE_TIME_MAX: Duration = Duration::from_secs(75);
const KEEP_ALIVE: (HeaderName, HeaderValue) =
    (HeaderName::from_static("keep-alive"), HeaderValue::from_static("timeout=75"));
/// Enough for the position of a read twice: percent-encoded in the query, and as `Last-Event-ID`.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// A connection is closed when its client has taken nothing for this long. It is longer than any call.
const STALL_TIME_MAX: Duration = Duration::from_secs(90);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// When a connection last made progress. Each request in progress holds a clone of the sender.
type Progress = tokio::sync::watch::Sender<Instant>;

/// Serves the probes, and the API if there is one, until the node stops.
pub async fn serve(port: Port, api: Option<Arc<dyn HttpApi>>) {
    let Port { node, socket: listener, stop, .. } = port;
    let mut connections = JoinSet::new();
    let mut oldest_first: VecDeque<(AbortHandle, Arc<Progress>, HttpAdmission)> = VecDeque::new();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        while connections.try_join_next().is_some() {}
        let Ok((stream, _)) = accepted else {
            // Perhaps no descriptor is free: pause, so that other tasks can release one.
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        oldest_first.retain(|(connection, ..)| !connection.is_finished());
        if oldest_first.len() == HTTP_CONNECTIONS_MAX {
            node.metrics().limit(names::HTTP_CONNECTIONS);
            let idle =
                oldest_first.iter().position(|(_, progress, _)| progress.sender_count() == 1);
            let not_admitted =
                || oldest_first.iter().position(|(.., admission)| !admission.is_set());
            let closed = idle.or_else(not_admitted);
            if let Some((connection, ..)) = oldest_first.remove(closed.unwrap_or(0)) {
                connection.abort();
            }
        }
        let progress = Arc::new(Progress::new(Instant::now()));
        let admission = HttpAdmission::default();
        let served = answer(
            Arc::clone(&node),
            api.clone(),
            stream,
            Arc::clone(&progress),
            admission.clone(),
            stop.clone(),
        );
        oldest_first.push_back((connections.spawn(served), progress, admission));
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// Answers the requests of a connection.
async fn answer(
    node: Arc<Node>,
    api: Option<Arc<dyn HttpApi>>,
    tcp: TcpStream,
    progress: Arc<Progress>,
    admission: HttpAdmission,
    stop: CancellationToken,
) {
    let accepting = node.security().accept(tcp, &[b"http/1.1"]);
    let Some(Ok((stream, origin))) = stop.run_until_cancelled(accepting).await else { return };
    let is_event_stream = &AtomicBool::new(false);
    let latest = progress.subscribe();
    let mut first_head = pin!(sleep(FIRST_HEAD_TIME_MAX));
    let has_request = || latest.has_changed().unwrap_or(true);
    let write_start = WriteStart::default();
    let stream = HalfClose::new(stream, Arc::clone(&write_start));
    let service = service_fn(move |mut request: Request<Incoming>| {
        admission.set(false);
        request.extensions_mut().insert(admission.clone());
        let write_start = Arc::clone(&write_start);
        *lock(&write_start) = (!request.method().is_safe()).then(Instant::now);
        let (node, api, origin) = (Arc::clone(&node), api.clone(), Arc::clone(&origin));
        let progress = Progress::clone(&progress);
        progress.send_replace(Instant::now());
        is_event_stream.store(false, Relaxed);
        async move {
            let mut response = respond(&node, api, origin, request).await;
            *lock(&write_start) = None;
            is_event_stream.store(response.body().size_hint().exact().is_none(), Relaxed);
            if !response.headers().contains_key(CONNECTION) {
                response.headers_mut().extend([KEEP_ALIVE]);
            }
            Ok::<_, Infallible>(response.map(|body| {
                body.map_frame(move |frame| {
                    progress.send_replace(Instant::now());
                    frame
                })
            }))
        }
    });
    let mut served = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIME_MAX)
            .max_buf_size(HEAD_BYTES_MAX)
            .max_header_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service)
    );
    loop {
        let Some(left) = STALL_TIME_MAX.checked_sub(latest.borrow().elapsed()) else { return };
        tokio::select! {
            // A request that has already arrived begins before the stop is noticed.
            biased;
            _ = &mut served => return,
            () = &mut first_head, if !has_request() => if !has_request() { return },
            () = sleep(left) => {}
            () = stop.cancelled() => break,
        }
    }
    served.as_mut().graceful_shutdown();
    // An event stream has ended by now. A client that does not read it must not delay the stop.
    let _closed =
        if is_event_stream.load(Relaxed) { served.now_or_never() } else { Some(served.await) };
}
