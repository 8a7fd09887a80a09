//! The transport of a connection: encrypted if there are credentials, which every call then carries.

use std::{
    error::Error,
    task::{Context, Poll},
};

use hyper_util::rt::TokioIo;
use prkdb_tls::ConnectError;
use prkdb_types::ErrorCode;
use tonic::{
    body::Body,
    codegen::{
        Service,
        http::{Request, header::AUTHORIZATION},
    },
    transport,
};

use crate::{
    address::Endpoint,
    credentials::Credentials,
    error::{Attempt, ClientError},
};

/// A connection that adds the token to each call.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    inner: transport::Channel,
    credentials: Option<Credentials>,
}

impl Channel {
    pub(crate) async fn open(
        settings: &transport::Endpoint,
        endpoint: &Endpoint,
    ) -> Result<Self, NotOpened> {
        let credentials =
            endpoint.credentials().map(|it| it.replaced().unwrap_or_else(|| it.clone()));
        let endpoint = &endpoint.clone().with_credentials(credentials.clone());
        let inner = match endpoint.connector().cloned() {
            None => settings.connect().await,
            Some(connector) => {
                let address = endpoint.to_string();
                let connect = tower::service_fn(move |_| {
                    let (connector, address) = (connector.clone(), address.clone());
                    async move { connector.connect(&address).await.map(TokioIo::new) }
                });
                settings.connect_with_connector(connect).await
            }
        };
        Ok(Self { inner: inner.map_err(|error| NotOpened::of(endpoint, &error))?, credentials })
    }

    /// Returns whether the file of its credentials has other ones by now.
    pub(crate) fn has_old_credentials(&self) -> bool {
        self.credentials.as_ref().and_then(Credentials::replaced).is_some()
    }
}

impl Service<Request<Body>> for Channel {
    type Response = <transport::Channel as Service<Request<Body>>>::Response;
    type Error = transport::Error;
    type Future = transport::channel::ResponseFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(authorization) = self.credentials.as_ref().and_then(Credentials::authorization)
        {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        self.inner.call(request)
    }
}

/// Why a connection was not opened.
#[derive(Clone, Debug)]
pub(crate) struct NotOpened {
    pub(crate) attempt: Attempt,
    /// Set if the server and the credentials do not fit together: a retry cannot help.
    pub(crate) mismatch: Option<ClientError>,
    /// The failure came before the end of the TLS handshake.
    is_early: bool,
}

impl NotOpened {
    pub(crate) fn new(endpoint: &Endpoint, reason: String) -> Self {
        Self {
            attempt: Attempt { address: endpoint.to_string(), reason },
            mismatch: None,
            is_early: false,
        }
    }

    /// Takes the reason from the innermost cause, which has the message of the system.
    pub(crate) fn of(endpoint: &Endpoint, error: &(dyn Error + 'static)) -> Self {
        let mut cause = error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        let mismatch = cause.downcast_ref().and_then(|error| mismatch(endpoint, error));
        let is_early = cause.is::<ConnectError>();
        Self { mismatch, is_early, ..Self::new(endpoint, cause.to_string()) }
    }

    /// Names the reason if the server has closed the connection because of the client's certificate.
    pub(crate) async fn explained(self, endpoint: &Endpoint) -> Self {
        let shown = endpoint.credentials().filter(|it| !it.is_token() && !self.is_early);
        let Some(shown) = shown.filter(|_| endpoint.connector().is_some()) else { return self };
        let shown = shown.replaced().unwrap_or_else(|| shown.clone());
        let Some(why) = shown.connector().refusal(&endpoint.to_string()).await else { return self };
        let reason = format!("refuses the client's certificate: {why}");
        let message = format!("{endpoint} {reason}");
        let mismatch = Some(ClientError::Request { code: ErrorCode::Unauthenticated, message });
        Self { mismatch, ..Self::new(endpoint, reason) }
    }
}

fn mismatch(endpoint: &Endpoint, error: &ConnectError) -> Option<ClientError> {
    let kind = if endpoint.credentials()?.is_token() { "token" } else { "key or certificate" };
    let (code, message) = match error {
        ConnectError::OtherAuthority => (
            ErrorCode::Unauthenticated,
            format!("{endpoint} is not of the cluster that this {kind} is for"),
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
