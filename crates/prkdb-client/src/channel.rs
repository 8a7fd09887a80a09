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
        http::{HeaderValue, Request, header::AUTHORIZATION},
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
    authorization: Option<HeaderValue>,
}

impl Channel {
    pub(crate) async fn open(
        settings: &transport::Endpoint,
        endpoint: &Endpoint,
    ) -> Result<Self, NotOpened> {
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
        let inner = inner.map_err(|error| NotOpened::of(endpoint, &error))?;
        let authorization = endpoint.credentials().and_then(Credentials::authorization).cloned();
        Ok(Self { inner, authorization })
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
        if let Some(authorization) = &self.authorization {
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
}

impl NotOpened {
    pub(crate) fn new(endpoint: &Endpoint, reason: String) -> Self {
        Self { attempt: Attempt { address: endpoint.to_string(), reason }, mismatch: None }
    }

    /// Takes the reason from the innermost cause, which has the message of the system.
    pub(crate) fn of(endpoint: &Endpoint, error: &(dyn Error + 'static)) -> Self {
        let mut cause = error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        let mismatch = cause.downcast_ref().and_then(|error| mismatch(endpoint, error));
        Self { mismatch, ..Self::new(endpoint, cause.to_string()) }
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
