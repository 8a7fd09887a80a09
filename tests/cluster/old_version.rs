//! Commands at a node that seems to run an old version, because a proxy changes the version that it reports.

use std::{
    convert::Infallible,
    net::{Ipv4Addr, SocketAddr},
};

use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{
    Request, Response,
    body::{Frame, Incoming},
    server::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{net::TcpListener, task::JoinSet};
use tokio_util::task::AbortOnDropHandle;
use tonic::{
    body::Body,
    transport::{Channel, Endpoint},
};
use tower::ServiceExt as _;

use crate::nodes::Cluster;

/// A call, the bytes before the version in its response, and the version that replaces it.
type Lie = (&'static str, &'static [u8], &'static str);

const OLD_GREETING: Lie = ("/Metadata", b"", "0.1.8");
const OLD_DIAGNOSTICS: Lie = ("/Diagnose", b"prkdb_build_info{version=\"", "0.1.5");

async fn forward(
    node: Channel,
    (call, label, version): Lie,
    request: Request<Incoming>,
) -> Result<Response<Body>, tonic::transport::Error> {
    let has_version = request.uri().path().ends_with(call);
    let response = node.oneshot(request.map(Body::new)).await?;
    // A refusal has no body.
    if !has_version || response.headers().contains_key("grpc-status") {
        return Ok(response);
    }
    let (head, body) = response.into_parts();
    let body = body.collect().await.unwrap();
    let trailers = body.trailers().unwrap().clone();
    let mut message = body.to_bytes().to_vec();
    let wanted = [label, env!("CARGO_PKG_VERSION").as_bytes()].concat();
    let start = message.windows(wanted.len()).rposition(|it| it == wanted).unwrap() + label.len();
    message[start..start + version.len()].copy_from_slice(version.as_bytes());
    let frames = [Frame::data(Bytes::from(message)), Frame::trailers(trailers)];
    let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)));
    Ok(Response::from_parts(head, Body::new(body)))
}

async fn accept(listener: TcpListener, node: SocketAddr, lie: Lie) {
    let node = Endpoint::from_shared(format!("http://{node}")).unwrap().connect_lazy();
    let mut connections = JoinSet::new();
    loop {
        let (socket, _) = listener.accept().await.unwrap();
        let node = node.clone();
        let proxy = service_fn(move |request| forward(node.clone(), lie, request));
        connections.spawn(
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(socket), proxy),
        );
    }
}

/// That version recovers a shard without a gap, so new records got the offsets of the lost records.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn recover_refuses_a_node_of_version_0_1_5_and_changes_nothing() {
    let mut cluster = Cluster::start(2);
    cluster.insist(0, "put k kept");
    cluster.insist(1, "scan --count --consistency follower");
    cluster.kill(&[0]);
    let confirmed = cluster.planned(1, "--lost 1");

    let (proxy, _serving) = proxy(cluster.addresses[1], OLD_DIAGNOSTICS).await;
    for line in ["recover --lost 1 --dry-run", confirmed.as_str()] {
        let refusal = cluster.says(1, 7, &format!("{line} --server {proxy}"));
        assert!(refusal.contains("the nodes run version 0.1.5"), "{refusal}");
    }
    assert_eq!(cluster.planned(1, "--lost 1"), confirmed, "the recovery is still needed");
}

/// Returns the address of a proxy of a node.
async fn proxy(node: SocketAddr, lie: Lie) -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    (address, AbortOnDropHandle::new(tokio::spawn(accept(listener, node, lie))))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn client_refuses_an_old_node_except_for_its_health_and_its_backup() {
    let mut cluster = Cluster::new(2);
    cluster.start_alone(0, &[]);
    cluster.must(0, "put k kept");
    let (proxy, _serving) = proxy(cluster.addresses[0], OLD_GREETING).await;
    // The second address has no node.
    for servers in [proxy.to_string(), format!("{},{proxy}", cluster.addresses[1])] {
        for line in ["put k changed", "get k", "scan", "collection create c", "member list"] {
            let refusal = cluster.says(0, 14, &format!("{line} --server {servers}"));
            assert!(refusal.contains("runs version 0.1.8"), "{refusal}");
            assert!(refusal.contains("upgrade every node to version 0.1.9 first"), "{refusal}");
        }
    }
    assert_eq!(cluster.must(0, "get k").trim(), "kept");
    for line in ["health --ready", "backup create backup", "backup rotate backups --keep 1"] {
        cluster.must(0, &format!("{line} --server {proxy}"));
    }
    cluster.must(0, "backup verify backup");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn client_refuses_an_old_node_that_was_starting_when_it_connected() {
    let mut cluster = Cluster::new(2);
    cluster.spawn(0, &[]);
    prkdb_testkit::wait_until("the node waits", || cluster.has_logged(0, "not ready yet"));
    let (proxy, _serving) = proxy(cluster.addresses[0], OLD_GREETING).await;
    let client = prkdb_client::ClientOptions::at(&proxy.to_string()).unwrap();
    let timeout = Some(prkdb_testkit::TIME_LIMIT);
    let client = prkdb_client::Client::connect(prkdb_client::ClientOptions { timeout, ..client })
        .await
        .unwrap();
    cluster.start_again(&[1]);
    cluster.await_ready(0);
    assert_eq!(client.status().await.unwrap_err().exit_code(), 14);
}
