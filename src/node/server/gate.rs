//! Middleware for all services: connection limits, credentials, the cluster and the fence of a call, memory for answers, and the form of errors.
//!
//! An answer counts against a memory limit until it has been sent. A client that asks and does not read would otherwise
//! fill the memory of the node. The transport's own errors, for bytes that are no message, get the detail that all
//! errors have.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context as TaskContext, Poll},
};

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use hyper::body::{Body as HttpBody, Frame};
use prkdb_proto::{CLUSTER_HEADER, HTTP_API_AGENT, cluster_header};
use prkdb_types::ErrorCode;
use tonic::{
    Code, Status,
    body::Body,
    codegen::{Service, http},
};
use tower_layer::Layer;

use crate::{
    Node,
    fence::{self, Visit},
    limits::{Connection as Admitted, HeldBytes, names},
    outcome::{Failure, Outcome, to_status},
    quotas::Protocol,
    security::{Action, Credential, Origin, Policy as _, Principal, Resource, Users},
    service::{AnswerBytes, Identified},
};

/// A large answer is handed over in pieces of this size, each when the client has taken the one before.
const PIECE_BYTES: usize = 256 << 10;

/// The paths of health checks begin with this.
const HEALTH: &str = "/grpc.health.v1.Health/";

/// Puts the gate before the services.
#[derive(Clone, Debug)]
pub struct GateLayer(pub(super) Arc<Node>);

impl<S> Layer<S> for GateLayer {
    type Service = Gate<S>;

    fn layer(&self, inner: S) -> Gate<S> {
        Gate { inner, node: Arc::clone(&self.0) }
    }
}

/// The services behind the gate.
#[derive(Clone, Debug)]
pub struct Gate<S> {
    inner: S,
    node: Arc<Node>,
}

type Called<E> = Pin<Box<dyn Future<Output = Result<http::Response<Body>, E>> + Send>>;

impl<S> Service<http::Request<Body>> for Gate<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = Called<S::Error>;

    fn poll_ready(&mut self, cx: &mut TaskContext<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (node, spare) = (Arc::clone(&self.node), self.inner.clone());
        // Use the service that was polled: only that one is ready.
        let mut services = std::mem::replace(&mut self.inner, spare);
        let (mut head, body) = request.into_parts();
        let visit = Visit::of_call(node.fencing(), &head);
        let signer = visit.as_ref().map(|_| Arc::clone(node.fencing()));
        let answering = async move {
            let connection = match let_in(&node, &mut head).await {
                Ok(connection) => connection,
                Err(failure) => return Ok(to_status(&failure).into_http()),
            };
            let admitted = match visit {
                Some(visit) => visit.admit(body),
                None => Some(body),
            };
            let Some(body) = admitted else { return Ok(fence::refusal()) };
            // A health check needs no credentials, and so learns nothing about the cluster.
            let own =
                cluster_header(&node.cluster_id()).filter(|_| !head.uri.path().starts_with(HEALTH));
            let mut answer = match own.as_ref().zip(head.headers.get(CLUSTER_HEADER)) {
                Some((own, named)) if !own.as_bytes().eq_ignore_ascii_case(named.as_bytes()) => {
                    to_status(&other_cluster(&node)).into_http()
                }
                _ => {
                    let answer = services.call(http::Request::from_parts(head, body)).await?;
                    let_out(&node, &connection, answer)
                }
            };
            if let Some(own) = own {
                answer.headers_mut().insert(CLUSTER_HEADER, own);
            }
            Ok(answer)
        };
        Box::pin(answering.map_ok(|mut answer| {
            if let Some(fencing) = signer {
                fencing.sign(answer.headers_mut());
            }
            answer
        }))
    }
}

/// Identifies the caller before the request's body is read, and leaves the result in its extensions.
async fn let_in(node: &Node, head: &mut http::request::Parts) -> Result<Admitted, Failure> {
    let accepted = head.extensions.remove::<(Admitted, Arc<Origin>)>();
    let (connection, origin) = accepted
        .filter(|(connection, _)| !connection.is_beyond_limit())
        .ok_or_else(|| no_place(node))?;
    head.extensions.insert(connection.clone());
    let path = head.uri.path();
    if path.starts_with(HEALTH) {
        return Ok(connection);
    }
    let call = path.strip_prefix("/prkdb.v1.").unwrap_or(path);
    let is_for_nodes = call.starts_with("Peer/");
    let header = head.headers.remove(http::header::AUTHORIZATION);
    let identified = Users::identify(node, &origin, Credential::of_header(header.as_ref()), call);
    let caller = identified.await.map_err(|failure| match header {
        // The calling node prints this after this node's address.
        None if is_for_nodes => {
            Failure::new(failure.code, "it has a cluster key, and this node has no cluster key")
        }
        _ => failure,
    })?;
    if node.config().is_private && !matches!(caller.principal, Principal::KeyHolder) {
        return Err(Failure::new(
            ErrorCode::Unauthenticated,
            "only its cluster key opens this node",
        ));
    }
    let security = node.security();
    if is_for_nodes {
        // Checked here as well, because nodes may send larger messages, and have connection slots of their own.
        security
            .authorise(&caller.principal, Action::Replicate, Resource::Cluster)
            .inspect_err(|failure| security.audit(&caller, call, "the cluster", Some(failure)))?;
    }
    // The calls of a node, also those in the name of its own callers, were charged where they arrived.
    if !is_for_nodes && !origin.is_node() && connection.clients().get(&caller.principal).is_none() {
        let agent = head.headers.get(http::header::USER_AGENT).map_or(&[][..], |it| it.as_bytes());
        // Without a cluster key a node has no certificate. Nobody has a rate then, so its word is enough.
        let is_of_node = caller.principal == Principal::Anonymous
            && (agent.starts_with(HTTP_API_AGENT.as_bytes())
                || header.is_some_and(|it| it.as_bytes().starts_with(b"Forwarded")));
        if !is_of_node {
            connection.clients().enter(node, &caller, Protocol::Grpc).set_name(agent);
        }
    }
    if security.keys().is_some() {
        head.extensions.insert(Identified { caller, call: call.to_owned() });
    }
    Ok(connection)
}

fn other_cluster(node: &Node) -> Failure {
    let message = format!(
        "{} belongs to another cluster than the one that the call names",
        node.advertised()
    );
    Failure::new(ErrorCode::IdentityMismatch, message)
        .with_hint("prkdb status shows the cluster of a node")
}

/// The error for a connection beyond the limit.
fn no_place(node: &Node) -> Failure {
    let limit = node.config().max_connections;
    let message =
        format!("the node has {limit} connections, and takes no more ({})", names::CONNECTIONS);
    Failure::new(ErrorCode::Overloaded, message).with_hint(
        "close connections that are not used, or raise the limit: prkdb serve --max-connections N",
    )
}

fn let_out(
    node: &Node,
    connection: &Admitted,
    mut answer: http::Response<Body>,
) -> http::Response<Body> {
    if let Some(failure) = of_transport(&answer) {
        return to_status(&failure).into_http();
    }
    let Some(AnswerBytes(bytes)) = answer.extensions_mut().remove::<AnswerBytes>() else {
        return answer;
    };
    match node.limits().hold_answer(Some(connection), bytes) {
        Ok(held) => answer.map(|body| Body::new(Pieces { body, rest: Bytes::new(), _held: held })),
        Err(no_room) => {
            node.metrics().limit(no_room.limit);
            let failure = Failure { outcome: Outcome::None, ..Failure::from(no_room) };
            to_status(&failure).into_http()
        }
    }
}

/// Returns the failure for an error that the transport made itself: it has no detail.
fn of_transport(answer: &http::Response<Body>) -> Option<Failure> {
    let status = Status::from_header_map(answer.headers())?;
    if !status.details().is_empty() {
        return None;
    }
    let code = match status.code() {
        Code::OutOfRange | Code::ResourceExhausted => ErrorCode::MessageTooLarge,
        // The codec reports this for invalid messages, and for texts that are not UTF-8.
        Code::Internal => ErrorCode::InvalidArgument,
        _ => return None,
    };
    Some(Failure::new(code, status.message().to_owned()))
}

/// A body that counts against the memory limit until the client has read it.
struct Pieces {
    body: Body,
    /// The rest of a large frame.
    rest: Bytes,
    _held: HeldBytes,
}

impl HttpBody for Pieces {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.rest.is_empty() {
            match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                other => return other,
            }
        }
        let piece = self.rest.len().min(PIECE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(piece)))))
    }
}
