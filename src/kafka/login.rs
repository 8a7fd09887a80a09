//! `SaslHandshake` and `SaslAuthenticate`: who the client of a connection is.
//!
//! A client that sends other requests first is the owner of its certificate, or anonymous where that is allowed.

use std::{
    future::ready,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use prkdb_node::{
    Node,
    outcome::Failure,
    security::{Caller, Credential, Origin, Scram, ScramHash, Users},
};
use prkdb_types::ErrorCode;

use super::{
    call::{Call, message},
    errors::{Closed, Code, Error},
};

/// The mechanisms, each with its hash function if it is one of SCRAM.
const MECHANISMS: [(&str, Option<ScramHash>); 3] = [
    ("PLAIN", None),
    ("SCRAM-SHA-256", Some(ScramHash::Sha256)),
    ("SCRAM-SHA-512", Some(ScramHash::Sha512)),
];

/// The login of a connection.
pub(super) struct Login {
    origin: Arc<Origin>,
    state: Mutex<State>,
}

#[derive(Clone)]
pub(super) enum State {
    New,
    /// The credentials come next: in a request, or as a bare frame after version 0 of the handshake.
    Handshaken {
        is_bare: bool,
        step: Step,
    },
    Known(Caller),
    Failed(Failure),
}

/// The message that a login waits for.
#[derive(Clone)]
pub(super) enum Step {
    Plain,
    ScramFirst(ScramHash),
    ScramProof(Box<Scram>),
}

impl Login {
    pub(super) fn new(origin: Arc<Origin>) -> Self {
        Self { origin, state: Mutex::new(State::New) }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_credential(&self) -> bool {
        self.origin.has_certificate() || matches!(*self.state(), State::Known(_))
    }

    /// Returns who sends a request that is no part of the login.
    pub(super) async fn caller(&self, node: &Node, call: &str) -> Result<Caller, Closed> {
        let state = self.state().clone();
        match state {
            State::Known(caller) => Ok(caller),
            State::New => {
                self.identify(node, Credential::Connection, call).await.map_err(|failure| {
                    if failure.code == ErrorCode::PermissionDenied {
                        return failure.into();
                    }
                    Closed::new(format!(
                        "{failure}: Kafka clients log in with SASL_SSL and PLAIN or SCRAM"
                    ))
                })
            }
            State::Handshaken { .. } | State::Failed(_) => {
                Err(Closed::new("the client has not finished its login"))
            }
        }
    }

    /// Takes the next message of the login, and returns the answer.
    pub(super) async fn step(&self, node: &Node, message: &[u8]) -> Result<Bytes, Failure> {
        let State::Handshaken { is_bare, step } = self.state().clone() else {
            return Err(Failure::new(ErrorCode::Unauthenticated, "no login has begun"));
        };
        match step {
            Step::Plain => self.plain(node, message).await.map(|_| Bytes::new()),
            Step::ScramFirst(hash) => {
                let begun = Scram::begin(node, hash, message).await;
                let (scram, challenge) =
                    begun.inspect_err(|failure| *self.state() = State::Failed(failure.clone()))?;
                *self.state() =
                    State::Handshaken { is_bare, step: Step::ScramProof(Box::new(scram)) };
                Ok(challenge.into())
            }
            Step::ScramProof(scram) => {
                let (credential, last) = scram.finish(message);
                self.identify(node, credential, "Kafka/SaslAuthenticate").await.map(|_| last.into())
            }
        }
    }

    /// Checks a message of SASL/PLAIN (RFC 4616).
    async fn plain(&self, node: &Node, message: &[u8]) -> Result<Caller, Failure> {
        let parts: Vec<&str> =
            str::from_utf8(message).unwrap_or_default().splitn(4, '\0').collect();
        let credential = match *parts {
            [acts_as, name, password] if acts_as.is_empty() || acts_as == name => {
                Credential::of_login(name, password)
            }
            _ => Credential::Unreadable,
        };
        self.identify(node, credential, "Kafka/SaslAuthenticate").await
    }

    async fn identify(
        &self,
        node: &Node,
        credential: Credential,
        call: &str,
    ) -> Result<Caller, Failure> {
        let identified = Box::pin(Users::identify(node, &self.origin, credential, call)).await;
        *self.state() = identified.clone().map_or_else(State::Failed, State::Known);
        identified
    }

    /// Fails if the node could not check the credentials. Clients retry after a closed connection, and never after an
    /// error code.
    pub(super) fn check_decided(&self) -> Result<(), Closed> {
        match &*self.state() {
            State::Failed(failure) if failure.code != ErrorCode::Unauthenticated => {
                Err(failure.clone().into())
            }
            _ => Ok(()),
        }
    }
}

pub(super) fn handshake(
    call: &Call,
    request: SaslHandshakeRequest,
) -> impl Future<Output = SaslHandshakeResponse> {
    let asked = request.mechanism.into_bytes();
    let mechanism = MECHANISMS.into_iter().find(|(name, _)| asked == name);
    let mut state = call.session.login.state();
    let code = match (&*state, mechanism) {
        (State::New, Some((_, hash))) => {
            let step = hash.map_or(Step::Plain, Step::ScramFirst);
            *state = State::Handshaken { is_bare: call.version == 0, step };
            0
        }
        (State::New, None) => Code::UnsupportedSaslMechanism.code(),
        _ => Code::IllegalSaslState.code(),
    };
    let names = MECHANISMS.map(|(name, _)| name.into()).into();
    ready(SaslHandshakeResponse::default().with_error_code(code).with_mechanisms(names))
}

pub(super) async fn authenticate(
    call: &Call,
    request: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    let login = &call.session.login;
    let response = SaslAuthenticateResponse::default();
    if !matches!(*login.state(), State::Handshaken { .. }) {
        return response.with_error_code(Code::IllegalSaslState.code());
    }
    // The hints are for PrkDB's own clients.
    let answer = login
        .step(call.node(), &request.auth_bytes)
        .await
        .map_err(|failure| Error::from(failure.with_hint("")));
    response
        .with_error_code(call.code(&answer))
        .with_error_message(message(&answer))
        .with_auth_bytes(answer.unwrap_or_default())
}
