//! Commands at a node that seems to run version 0.1.8, because a proxy changes the version that it reports.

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

const VERSION: &[u8] = env!("CARGO_PKG_VERSION").as_bytes();
const OLD_VERSION: &[u8] = b"0.1.8";

async fn forward(
    node: Channel,
    request: Request<Incoming>,
) -> Result<Response<Body>, tonic::transport::Error> {
    let has_version = ["/Metadata", "/Version"].iter().any(|it| request.uri().path().ends_with(it));
    let response = node.oneshot(request.map(Body::new)).await?;
    // A refusal has no body.
    if !has_version || response.headers().contains_key("grpc-status") {
        return Ok(response);
    }
    let (head, body) = response.into_parts();
    let body = body.collect().await.unwrap();
    let trailers = body.trailers().unwrap().clone();
    let mut message = body.to_bytes().to_vec();
    let start = message.windows(VERSION.len()).rposition(|it| it == VERSION).unwrap();
    message[start..start + OLD_VERSION.len()].copy_from_slice(OLD_VERSION);
    let frames = [Frame::data(Bytes::from(message)), Frame::trailers(trailers)];
    let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)));
    Ok(Response::from_parts(head, Body::new(body)))
}

async fn accept(listener: TcpListener, node: SocketAddr) {
    let node = Endpoint::from_shared(format!("http://{node}")).unwrap().connect_lazy();
    let mut connections = JoinSet::new();
    loop {
        let (socket, _) = listener.accept().await.unwrap();
        let node = node.clone();
        let proxy = service_fn(move |request| forward(node.clone(), request));
        connections.spawn(
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(socket), proxy),
        );
    }
}

/// Returns the address of a proxy of the first node.
async fn proxy(cluster: &Cluster) -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    (address, AbortOnDropHandle::new(tokio::spawn(accept(listener, cluster.addresses[0]))))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn client_refuses_an_old_node_except_for_its_health_and_its_backup() {
    let mut cluster = Cluster::new(2);
    cluster.start_alone(0, &[]);
    cluster.must(0, "put k kept");
    let (proxy, _serving) = proxy(&cluster).await;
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
async fn client_refuses_an_old_node_that_is_starting() {
    let mut cluster = Cluster::new(2);
    cluster.spawn(0, &[]);
    prkdb_testkit::wait_until("the node waits", || cluster.has_logged(0, "not ready yet"));
    let (proxy, _serving) = proxy(&cluster).await;
    let refusal = cluster.says(0, 14, &format!("put k v --server {proxy}"));
    assert!(refusal.contains("runs version 0.1.8"), "{refusal}");
}
