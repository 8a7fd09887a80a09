//! Middleware for all services: connection limits, deadlines, credentials, the cluster and the fence of a call, memory for answers, and the form of errors.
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
use hyper::body::{Body as HttpBody, Frame};
use prkdb_proto::{CLUSTER_HEADER, HTTP_API_AGENT, cluster_header};
use prkdb_types::ErrorCode;
use tonic::{
    Code, Status,
    body::Body,
    codegen::{Service as _, http},
    service::Routes,
};

use crate::{
    Node,
    fence::{self, Visit},
    limits::{Connection as Admitted, HeldBytes, names},
    outcome::{Failure, Outcome, to_status},
    quotas::Protocol,
    security::{Action, Credential, Origin, Policy as _, Principal, Resource, Users},
    service::{AnswerBytes, Identified, divert_batches, parse_timeout},
};

/// A large answer is handed over in pieces of this size, each when the client has taken the one before.
const PIECE_BYTES: usize = 256 << 10;

/// The paths of health checks begin with this.
const HEALTH: &str = "/grpc.health.v1.Health/";

/// The connection of a call.
pub(super) type Accepted = (Admitted, Arc<Origin>);

/// Passes a call through the gate to its service. At the call's deadline, it drops a service that has not begun to answer.
pub(super) async fn answer(
    node: Arc<Node>,
    services: Routes,
    accepted: Accepted,
    request: http::Request<Body>,
) -> http::Response<Body> {
    let (head, body) = request.into_parts();
    let limit = head.headers.get("grpc-timeout").and_then(|it| parse_timeout(it.to_str().ok()?));
    let visit = Visit::of_call(node.fencing(), &head);
    let is_signed = visit.is_some();
    let calling = Box::pin(call(&node, services, accepted, (head, body), visit));
    let mut answer = match limit {
        None => calling.await,
        Some(limit) => match tokio::time::timeout(limit, calling).await {
            Ok(answer) => answer,
            // Clients know this status from other servers that use tonic.
            Err(_) => return Status::cancelled("Timeout expired").into_http(),
        },
    };
    if is_signed {
        node.fencing().sign(answer.headers_mut());
    }
    answer
}

async fn call(
    node: &Node,
    mut services: Routes,
    accepted: Accepted,
    (mut head, body): (http::request::Parts, Body),
    visit: Option<Visit>,
) -> http::Response<Body> {
    let connection = match let_in(node, accepted, &mut head).await {
        Ok(connection) => connection,
        Err(failure) => return to_status(&failure).into_http(),
    };
    let admitted = match visit {
        Some(visit) => visit.admit(body),
        None => Some(body),
    };
    let Some(body) = admitted else { return fence::refusal() };
    // A health check needs no credentials, and so learns nothing about the cluster.
    let own = cluster_header(&node.cluster_id()).filter(|_| !head.uri.path().starts_with(HEALTH));
    // A client keeps to the first cluster that it learns of, so a second cluster that refuses clients must not name itself.
    let claim = node.cluster().check_unclaimed().err();
    let mut answer = match own.as_ref().zip(head.headers.get(CLUSTER_HEADER)) {
        Some((own, named)) if !own.as_bytes().eq_ignore_ascii_case(named.as_bytes()) => {
            to_status(&claim.clone().unwrap_or_else(|| other_cluster(node))).into_http()
        }
        _ => {
            let body = divert_batches(&mut head, body);
            // A router is always ready.
            let Ok(answer) = services.call(http::Request::from_parts(head, body)).await;
            let_out(node, &connection, answer)
        }
    };
    if let Some(own) = own.filter(|_| claim.is_none()) {
        answer.headers_mut().insert(CLUSTER_HEADER, own);
    }
    answer
}

/// Identifies the caller before the request's body is read, and leaves the result in its extensions.
async fn let_in(
    node: &Node,
    (connection, origin): Accepted,
    head: &mut http::request::Parts,
) -> Result<Admitted, Failure> {
    if connection.is_beyond_limit() {
        return Err(no_place(node));
    }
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
        None if is_for_nodes && node.security().keys().is_some() => {
            Failure::new(failure.code, "it has a cluster key, and this node has no cluster key")
        }
        _ => failure,
    })?;
    if node.config().is_private && !matches!(caller.principal, Principal::KeyHolder) {
        return Err(Failure::new(
            ErrorCode::Unauthenticated,
            "this node accepts only its own cluster key",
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
    let message =
        format!("{} belongs to another cluster than the request specifies", node.advertised());
    Failure::new(ErrorCode::IdentityMismatch, message)
        .with_hint("prkdb status shows the cluster of a node")
}

/// The error for a connection beyond the limit.
fn no_place(node: &Node) -> Failure {
    let limit = node.config().max_connections;
    let message = format!(
        "node {} has {limit} connections, and does not accept more ({})",
        node.node_id(),
        names::CONNECTIONS
    );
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

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use http_body_util::StreamBody;
    use prkdb_testkit::within_limit;

    use super::*;
    use crate::{Config, core::Phase, testing::without_shards};

    #[tokio::test]
    async fn a_call_whose_request_never_arrives_ends_at_its_deadline() {
        let dir = tempfile::tempdir().unwrap();
        let node = without_shards(Config::new(dir.path().join("data"), 1 << 30), Phase::Serving);
        let peer = Ipv4Addr::LOCALHOST.into();
        let accepted = (node.limits().connect(peer).unwrap(), Origin::new(peer, false, None));
        let body = StreamBody::new(futures_util::stream::pending::<Result<Frame<Bytes>, Status>>());
        let request = http::Request::post(format!("{HEALTH}Check")).header("grpc-timeout", "5m");
        let services = Routes::new(tonic_health::server::health_reporter().1);
        let answering = answer(node, services, accepted, request.body(Body::new(body)).unwrap());
        let answered = within_limit("the call ends", answering).await;
        assert_eq!(Status::from_header_map(answered.headers()).unwrap().code(), Code::Cancelled);
    }
}
