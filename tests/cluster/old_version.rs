//! Commands at a node that seems to run version 0.1.5, because a proxy changes the version in its diagnostics.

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

const LABEL: &[u8] = b"prkdb_build_info{version=";
const OLD_VERSION: &[u8] = b"\"0.1.5\"";

async fn forward(
    node: Channel,
    request: Request<Incoming>,
) -> Result<Response<Body>, tonic::transport::Error> {
    let has_version = request.uri().path().ends_with("/Diagnose");
    let response = node.oneshot(request.map(Body::new)).await?;
    if !has_version {
        return Ok(response);
    }
    let (head, body) = response.into_parts();
    let body = body.collect().await.unwrap();
    let trailers = body.trailers().unwrap().clone();
    let mut message = body.to_bytes().to_vec();
    let start = message.windows(LABEL.len()).position(|it| it == LABEL).unwrap() + LABEL.len();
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

/// That version recovers a shard without a gap, so new records got the offsets of the lost records.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn recover_refuses_a_node_of_version_0_1_5_and_changes_nothing() {
    let mut cluster = Cluster::start(2);
    cluster.insist(0, "put k kept");
    cluster.insist(1, "scan --count --consistency follower");
    cluster.kill(&[0]);
    let confirmed = cluster.planned(1, "--lost 1");

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let proxy = listener.local_addr().unwrap();
    let _serving = AbortOnDropHandle::new(tokio::spawn(accept(listener, cluster.addresses[1])));
    for line in ["recover --lost 1 --dry-run", confirmed.as_str()] {
        let refusal = cluster.says(1, 7, &format!("{line} --server {proxy}"));
        assert!(refusal.contains("the nodes run version 0.1.5"), "{refusal}");
    }
    assert_eq!(cluster.planned(1, "--lost 1"), confirmed, "the recovery is still needed");
}
