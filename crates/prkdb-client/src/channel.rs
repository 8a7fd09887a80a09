//! The transport of a connection: encrypted if there are credentials, which every call then carries. Every call
//! also names the cluster of the client, because the transport connects again by itself, to whatever has the address then.

use std::{
    error::Error,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
};

use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use prkdb_proto::CLUSTER_HEADER;
use prkdb_tls::{ConnectError, Connector};
use prkdb_types::ErrorCode;
use tonic::{
    body::Body,
    codegen::{
        Service,
        http::{HeaderValue, Request, header::AUTHORIZATION},
    },
    transport,
};
use tower::ServiceExt as _;

use crate::{
    address::Endpoint,
    attempts::Fault,
    credentials::Credentials,
    error::{Attempt, ClientError, Refusal},
    options::ClientOptions,
};

/// A server, and the options with which the client connects to it.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) endpoint: Endpoint,
    pub(crate) options: Arc<ClientOptions>,
}

impl Target {
    /// Returns the credentials as their files have them now.
    fn credentials(&self) -> Option<Credentials> {
        self.options.credentials.as_ref().map(|it| it.replaced().unwrap_or_else(|| it.clone()))
    }

    /// Returns the TLS connector of the credentials; `None` if connections to this server are unencrypted.
    fn connector<'a>(&self, credentials: Option<&'a Credentials>) -> Option<&'a Connector> {
        credentials.filter(|_| !self.endpoint.is_plain()).map(Credentials::connector)
    }
}

/// The cluster that has answered a client first. The client uses no other one.
pub(crate) type OwnCluster = Arc<Contact>;

/// What all connections of a client share.
#[derive(Debug, Default)]
pub(crate) struct Contact {
    pub(crate) id: OnceLock<HeaderValue>,
    /// The connections so far, including those that the transport has opened again by itself.
    pub(crate) connections: AtomicU64,
}

/// Returns a function that counts each connection that passes through it.
fn counter<T>(cluster: &OwnCluster) -> impl FnOnce(T) -> T + Clone + use<T> {
    let cluster = Arc::clone(cluster);
    move |connection| {
        cluster.connections.fetch_add(1, Ordering::Relaxed);
        connection
    }
}

/// Whether the server of one connection belongs to the client's cluster.
#[derive(Debug)]
pub(crate) struct Belonging {
    own: OwnCluster,
    is_foreign: AtomicBool,
}

impl Belonging {
    /// Notes the cluster that the server has named.
    pub(crate) fn note(&self, cluster: &HeaderValue) {
        if self.own.id.get_or_init(|| cluster.clone()) != cluster {
            self.is_foreign.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_foreign(&self) -> bool {
        self.is_foreign.load(Ordering::Relaxed)
    }
}

/// The answer to a call, whose cluster is noted.
#[derive(Debug)]
pub(crate) struct Answer(transport::channel::ResponseFuture, Arc<Belonging>);

impl Future for Answer {
    type Output = <transport::channel::ResponseFuture as Future>::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.0).poll(context))?;
        if let Some(cluster) = answer.headers().get(CLUSTER_HEADER) {
            self.1.note(cluster);
        }
        Poll::Ready(Ok(answer))
    }
}

/// A connection that adds the token and the cluster to each call.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    inner: transport::Channel,
    credentials: Option<Credentials>,
    pub(crate) belonging: Arc<Belonging>,
}

impl Channel {
    pub(crate) async fn open(
        settings: &transport::Endpoint,
        target: &Target,
        cluster: &OwnCluster,
    ) -> Result<Self, NotOpened> {
        let credentials = target.credentials();
        let inner = match target.connector(credentials.as_ref()).cloned() {
            None => {
                let mut connect = HttpConnector::new();
                connect.enforce_http(false);
                connect.set_nodelay(true);
                connect.set_connect_timeout(settings.get_connect_timeout());
                settings.connect_with_connector(connect.map_response(counter(cluster))).await
            }
            Some(connector) => {
                let address = target.endpoint.to_string();
                let connect = tower::service_fn(move |_| {
                    let (connector, address) = (connector.clone(), address.clone());
                    async move { connector.connect(&address).await.map(TokioIo::new) }
                });
                settings.connect_with_connector(connect.map_response(counter(cluster))).await
            }
        };
        let belonging = Arc::new(Belonging { own: Arc::clone(cluster), is_foreign: false.into() });
        Ok(Self {
            inner: inner.map_err(|error| NotOpened::of(target, &error))?,
            credentials,
            belonging,
        })
    }

    /// Returns whether the file of its credentials has other ones by now.
    pub(crate) fn has_old_credentials(&self) -> bool {
        self.credentials.as_ref().and_then(Credentials::replaced).is_some()
    }
}

impl Service<Request<Body>> for Channel {
    type Response = <transport::Channel as Service<Request<Body>>>::Response;
    type Error = transport::Error;
    type Future = Answer;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(authorization) = self.credentials.as_ref().and_then(Credentials::authorization)
        {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        if let Some(cluster) = self.belonging.own.id.get() {
            request.headers_mut().insert(CLUSTER_HEADER, cluster.clone());
        }
        Answer(self.inner.call(request), Arc::clone(&self.belonging))
    }
}

/// Why a connection was not opened.
#[derive(Clone, Debug)]
pub(crate) struct NotOpened {
    pub(crate) attempt: Attempt,
    /// Set if the server and the credentials do not fit together: a retry cannot help.
    pub(crate) mismatch: Option<Box<ClientError>>,
    /// The refusal of a server that is too old. Only another server can help.
    pub(crate) too_old: Option<Box<Refusal>>,
    /// The server belongs to another cluster than the client.
    pub(crate) is_foreign: bool,
    /// The failure came before the end of the TLS handshake.
    is_early: bool,
}

impl NotOpened {
    pub(crate) fn new(endpoint: &Endpoint, reason: String) -> Self {
        Self {
            attempt: Attempt::new(endpoint, reason),
            mismatch: None,
            too_old: None,
            is_foreign: false,
            is_early: false,
        }
    }

    pub(crate) fn foreign(endpoint: &Endpoint) -> Self {
        Self { is_foreign: true, ..Self::new(endpoint, "it belongs to another cluster".to_owned()) }
    }

    /// Returns the fault of an operation that has no other server to try.
    pub(crate) fn into_fault(self) -> Fault {
        if let Some(refusal) = self.too_old {
            return Fault::Final(ClientError::Refused(refusal));
        }
        if !self.is_foreign {
            return Fault::Unreachable(vec![self.attempt]);
        }
        let detail = prkdb_proto::v1::ErrorDetail {
            code: ErrorCode::IdentityMismatch.name().to_owned(),
            message: format!("the node at {} belongs to another cluster than the one that this client connected to first", self.attempt.address),
            hint: "a restore or an empty data directory creates a new cluster; restart the client to use the new cluster".to_owned(),
            outcome: prkdb_proto::v1::Outcome::NotApplied.into(),
            ..Default::default()
        };
        Fault::Refused(Box::new(crate::detail::refusal(detail, None)))
    }

    /// Takes the reason from the innermost cause, which has the message of the system.
    pub(crate) fn of(target: &Target, error: &(dyn Error + 'static)) -> Self {
        let mut cause = error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        let mismatch = cause.downcast_ref().and_then(|error| mismatch(target, error)).map(Box::new);
        let is_early = cause.is::<ConnectError>();
        Self { mismatch, is_early, ..Self::new(&target.endpoint, cause.to_string()) }
    }

    /// Names the reason if the server has closed the connection because of the client's certificate.
    pub(crate) async fn explained(self, target: &Target) -> Self {
        let shown = target
            .credentials()
            .filter(|it| !it.is_token() && !self.is_early && self.too_old.is_none());
        let Some(connector) = target.connector(shown.as_ref()) else { return self };
        let endpoint = &target.endpoint;
        let Some(why) = connector.refusal(&endpoint.to_string()).await else { return self };
        let reason = format!("refuses the client's certificate: {why}");
        let message = format!("{endpoint} {reason}");
        let mismatch =
            Some(Box::new(ClientError::Request { code: ErrorCode::Unauthenticated, message }));
        Self { mismatch, ..Self::new(endpoint, reason) }
    }
}

impl Fault {
    /// Gives the refusal of another cluster the code with which a reader learns that its position is void.
    pub(crate) fn in_another_cluster(mut self, code: ErrorCode) -> Self {
        if let Self::Refused(refusal) = &mut self
            && refusal.code == ErrorCode::IdentityMismatch
        {
            refusal.code = code;
        }
        self
    }
}

fn mismatch(Target { endpoint, options }: &Target, error: &ConnectError) -> Option<ClientError> {
    let kind =
        if options.credentials.as_ref()?.is_token() { "token" } else { "key or certificate" };
    let (code, message) = match error {
        ConnectError::OtherAuthority => (
            ErrorCode::Unauthenticated,
            format!("{endpoint} does not belong to the cluster that issued this {kind}"),
        ),
        ConnectError::NotEncrypted => (
            ErrorCode::Unreachable,
            format!("{endpoint} does not encrypt: it runs without --cluster-key"),
        ),
        ConnectError::Clock(times) => {
            (ErrorCode::Unreachable, format!("the certificate of {endpoint} {times}"))
        }
        ConnectError::Io(_) => return None,
    };
    Some(ClientError::Request { code, message })
}
