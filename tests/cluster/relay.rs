//! A network between a client and a node that holds one call back, breaks its connection, and delivers it later.

use std::{
    convert::Infallible,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyDataStream, BodyExt as _, Full, StreamBody};
use hyper::{
    Request,
    body::{Frame, Incoming},
    http::request::Parts,
    server::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{net::TcpListener, task::JoinSet};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::{
    body::Body,
    transport::{Channel, Endpoint},
};
use tower::ServiceExt as _;

/// The call to hold back, and then what the client has sent of it.
#[derive(Default)]
struct Held {
    path: String,
    /// The credential that is added to every call: the relay cannot read calls that the client encrypts.
    token: Option<String>,
    /// How many calls of the path pass first, because they change nothing.
    probes: usize,
    call: Option<(Parts, Vec<u8>)>,
}

pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    node: Channel,
    held: Arc<Mutex<Held>>,
    _serving: AbortOnDropHandle<()>,
}

impl Relay {
    /// Relays all calls to a node, except the first one of `method` that carries a change.
    pub(crate) async fn holding(node: SocketAddr, method: &str, token: Option<String>) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let node = Endpoint::from_shared(format!("http://{node}")).unwrap().connect_lazy();
        // The first call of an `expire` only finds out the key's version.
        let (path, probes) = (format!("/prkdb.v1.{method}"), usize::from(method == "Kv/Expire"));
        let held = Arc::new(Mutex::new(Held { path, token, probes, call: None }));
        let serving = tokio::spawn(accept(listener, node.clone(), Arc::clone(&held)));
        Self { address, node, held, _serving: AbortOnDropHandle::new(serving) }
    }

    /// Delivers the call that was held back, and waits until the node has answered it.
    pub(crate) async fn deliver(self) {
        let (head, body) = {
            let mut held = self.held.lock().unwrap();
            held.call.take().unwrap_or_else(|| panic!("the client has not called {}", held.path))
        };
        let request = Request::from_parts(head, Body::new(Full::new(Bytes::from(body))));
        let _answer = self.node.oneshot(request).await.unwrap().into_body().collect().await;
    }
}

async fn accept(listener: TcpListener, node: Channel, held: Arc<Mutex<Held>>) {
    let mut connections = JoinSet::new();
    loop {
        let (socket, _) = listener.accept().await.unwrap();
        socket.set_nodelay(true).unwrap();
        let (node, held, broken) = (node.clone(), Arc::clone(&held), CancellationToken::new());
        connections.spawn(async move {
            let breaks = broken.clone();
            let relay = service_fn(move |request| {
                node.clone().oneshot(pass(request, Arc::clone(&held), breaks.clone()))
            });
            let serving = http2::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(socket), relay);
            broken.run_until_cancelled(serving).await;
        });
    }
}

/// Returns the request for the node. Of the call that is held back, the node gets no message with a change.
fn pass(
    request: Request<Incoming>,
    held: Arc<Mutex<Held>>,
    breaks: CancellationToken,
) -> Request<Body> {
    let (mut head, body) = request.into_parts();
    if let Some(token) = &held.lock().unwrap().token {
        head.headers.insert("authorization", format!("Bearer {token}").parse().unwrap());
    }
    let path = head.uri.path();
    {
        let mut held = held.lock().unwrap();
        if held.path == path && held.probes > 0 {
            held.probes -= 1;
            return Request::from_parts(head, Body::new(body));
        }
    }
    // A stream of batches begins with a message that only opens it.
    let mut openings = usize::from(path.ends_with("/Produce") || path.ends_with("/BatchPut"));
    let (kept_head, mut sent) = (head.clone(), Vec::new());
    let pieces = BodyDataStream::new(body)
        .take_while(|piece| std::future::ready(piece.is_ok()))
        .flat_map(move |piece| {
            let (piece, mut held) = (piece.unwrap(), held.lock().unwrap());
            if held.call.is_none() && held.path == kept_head.uri.path() {
                sent.extend_from_slice(&piece);
                if openings == 0 {
                    held.call = Some((kept_head.clone(), std::mem::take(&mut sent)));
                    breaks.cancel();
                    return stream::pending().boxed();
                }
                openings -= 1;
            }
            stream::iter([Ok::<_, Infallible>(Frame::data(piece))]).boxed()
        });
    Request::from_parts(head, Body::new(StreamBody::new(pieces)))
}
