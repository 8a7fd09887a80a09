//! The round trips of short commands, which a proxy in front of each node counts.

use std::{
    convert::Infallible,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use hyper::{
    Request, Response,
    body::{Frame, Incoming},
    server::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prkdb_proto::v1::MetadataReply;
use prkdb_testkit::wait_until_async;
use prost::Message as _;
use tokio::{
    net::TcpListener,
    task::{JoinSet, spawn_blocking},
};
use tonic::{
    body::Body,
    transport::{Channel, Endpoint},
};
use tower::ServiceExt as _;

use crate::{nodes::Cluster, shell::text};

/// The flag and the length before a gRPC message.
const PREFIX_BYTES: usize = 5;

struct Proxies {
    /// The address of each node, and that of its proxy.
    addresses: Vec<(SocketAddr, SocketAddr)>,
    /// Each TCP handshake, and the name of each call. Each of them is one round trip.
    round_trips: Mutex<Vec<String>>,
}

impl Proxies {
    async fn start(nodes: &[SocketAddr]) -> (Arc<Self>, JoinSet<()>) {
        let mut listeners = Vec::new();
        for node in nodes {
            listeners.push((*node, TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap()));
        }
        let addresses = listeners.iter().map(|(node, it)| (*node, it.local_addr().unwrap()));
        let proxies =
            Arc::new(Self { addresses: addresses.collect(), round_trips: Mutex::default() });
        let tasks = listeners.into_iter().map(|(node, it)| Arc::clone(&proxies).accept(it, node));
        let tasks = tasks.collect();
        (proxies, tasks)
    }

    fn count(&self, round_trip: &str) {
        self.round_trips.lock().unwrap().push(round_trip.to_owned());
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, node: SocketAddr) {
        let node = Endpoint::from_shared(format!("http://{node}")).unwrap().connect_lazy();
        let mut connections = JoinSet::new();
        loop {
            let (socket, _) = listener.accept().await.unwrap();
            socket.set_nodelay(true).unwrap();
            self.count("TCP");
            let (proxies, node) = (Arc::clone(&self), node.clone());
            let proxy = service_fn(move |it| Arc::clone(&proxies).forward(node.clone(), it));
            let server = http2::Builder::new(TokioExecutor::new());
            connections.spawn(server.serve_connection(TokioIo::new(socket), proxy));
        }
    }

    /// Forwards a call only when its first message has arrived. A client that waits for the response headers before it sends
    /// that message needs a further round trip, and here it times out.
    async fn forward(
        self: Arc<Self>,
        node: Channel,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, tonic::transport::Error> {
        let (head, mut body) = request.into_parts();
        let call = head.uri.path().rsplit('/').next().unwrap().to_owned();
        self.count(&call);
        let frames = stream::iter(body.frame().await).chain(BodyStream::new(body));
        let response =
            node.oneshot(Request::from_parts(head, Body::new(StreamBody::new(frames)))).await?;
        if call != "Metadata" || response.headers().contains_key("grpc-status") {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.collect().await.unwrap();
        let trailers = body.trailers().unwrap().clone();
        let frames = [Frame::data(self.redirect(&body.to_bytes())), Frame::trailers(trailers)];
        let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)));
        Ok(Response::from_parts(head, Body::new(body)))
    }

    /// Replaces the addresses of the nodes in a response to `Metadata` with those of their proxies.
    fn redirect(&self, message: &[u8]) -> Bytes {
        let mut reply = MetadataReply::decode(&message[PREFIX_BYTES..]).unwrap();
        let places = reply.collections.iter_mut().flat_map(|it| &mut it.partitions);
        let leaders = places.map(|place| &mut place.leader_address);
        for address in leaders.chain(reply.nodes.iter_mut().map(|node| &mut node.address)) {
            if let Some((_, proxy)) = self.addresses.iter().find(|it| it.0.to_string() == *address)
            {
                *address = proxy.to_string();
            }
        }
        let length = u32::try_from(reply.encoded_len()).unwrap().to_be_bytes();
        [&[0][..], &length, &reply.encode_to_vec()].concat().into()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn key_commands_need_two_round_trips_and_a_write_through_a_follower_needs_four() {
    const DIRECT: &str = "TCP Metadata Exchange";
    const REDIRECTED: &str = "TCP Metadata TCP Metadata Exchange";
    let cluster = Cluster::start(3);
    cluster.insist(0, "put k v");
    let (proxies, _tasks) = Proxies::start(&cluster.addresses).await;
    for (line, output, at_leader, at_follower) in [
        ("put k v", "OK", DIRECT, REDIRECTED),
        ("get k", "v", DIRECT, DIRECT),
        ("get k k -f %v", "vv", DIRECT, DIRECT),
        ("ttl k", "-", DIRECT, DIRECT),
        ("delete absent", "deleted 0", DIRECT, REDIRECTED),
        ("del absent", "deleted 0", DIRECT, REDIRECTED),
        ("rm absent", "deleted 0", DIRECT, REDIRECTED),
    ] {
        for (after_leader, expected) in [(0, at_leader), (1, at_follower)] {
            // On a busy machine the client also probes a slow node, or the leader changes. That only adds round trips.
            Box::pin(wait_until_async(&format!("'{line}' needs only {expected}"), async || {
                let node = (cluster.leader_among(&[0, 1, 2]).await + after_leader) % 3;
                let mut command = cluster.line(node, line);
                command.env("PRKDB_SERVER", proxies.addresses[node].1.to_string());
                let ended = spawn_blocking(move || command.output().unwrap()).await.unwrap();
                assert!(ended.status.success(), "{line}: {ended:?}");
                assert_eq!(text(&ended), output, "{line}");
                let found = std::mem::take(&mut *proxies.round_trips.lock().unwrap()).join(" ");
                eprintln!("{line}: {found}");
                found == expected
            }))
            .await;
        }
    }
}
