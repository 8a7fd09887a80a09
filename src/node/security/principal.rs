//! Callers and their credentials.

use std::{
    fmt,
    net::IpAddr,
    sync::{Arc, OnceLock, atomic::AtomicBool},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use prkdb_tls::{Holder, Token, Verified};
use serde::{Deserialize, Serialize};
use tonic::codegen::http::HeaderValue;

use super::unauthenticated;
use crate::outcome::Failure;

/// The caller's identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Principal {
    /// A caller without credentials.
    Anonymous,
    /// Another node of the cluster.
    Node,
    /// A producer whose batches another node has admitted and forwarded.
    Producer,
    /// A person who has the cluster key.
    KeyHolder,
    /// A user.
    User(Box<Login>),
}

/// A user, and the credential that they came with. Their rights end when it is revoked or expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The user's name.
    pub name: String,
    /// Which credential it was.
    pub proof: Proof,
    /// When the credential expires, in milliseconds since 1970.
    pub expires_ms: Option<i64>,
    /// When the credential was issued, if it is a certificate.
    #[serde(default)]
    pub issued_ms: Option<i64>,
}

/// Identifies a credential without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Proof {
    /// The token with this id.
    Token(String),
    /// The password with this salt.
    Password(Vec<u8>),
    /// A certificate.
    Certificate,
}

impl Principal {
    /// Returns the name for messages and the audit log. Only a user's name has no space.
    pub fn name(&self) -> &str {
        match self {
            Self::Anonymous => "anonymous caller",
            Self::Node | Self::Producer => "cluster node",
            Self::KeyHolder => "cluster key",
            Self::User(login) => &login.name,
        }
    }

    /// Returns the login, if the principal is a user.
    pub fn login(&self) -> Option<&Login> {
        if let Self::User(login) = self { Some(login) } else { None }
    }
}

/// A principal and their address.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Caller {
    /// The caller's identity.
    pub principal: Principal,
    /// The caller's address.
    pub address: Option<IpAddr>,
}

impl From<Principal> for Caller {
    fn from(principal: Principal) -> Self {
        Self { principal, address: None }
    }
}

impl Caller {
    /// Returns the `authorization` header with which a node calls another one in this caller's name.
    pub fn forwarded(&self) -> HeaderValue {
        let json = serde_json::to_vec(self).unwrap_or_default();
        HeaderValue::try_from(format!("Forwarded {}", BASE64_STANDARD.encode(json)))
            .unwrap_or(HeaderValue::from_static("Forwarded"))
    }
}

/// The credential of a request.
pub enum Credential {
    /// The request has none, so the certificate of its connection counts, if there is one.
    Connection,
    /// A token.
    Token(Token),
    /// A user's name and password.
    Password(String, String),
    /// The outcome of an exchange by SCRAM.
    Scram(super::ScramProof),
    /// A caller that another node has authenticated.
    Forwarded(Caller),
    /// Text that is none of these.
    Unreadable,
}

impl Credential {
    /// Reads an `authorization` header.
    pub fn of_header(header: Option<&HeaderValue>) -> Self {
        let Some(header) = header else { return Self::Connection };
        let read = || {
            let (scheme, rest) = header.to_str().ok()?.split_once(' ')?;
            let decoded = || BASE64_STANDARD.decode(rest.trim()).ok().map(utf8_or_latin1);
            match scheme.to_ascii_lowercase().as_str() {
                "bearer" => Token::parse(rest).ok().map(Self::Token),
                "basic" => {
                    decoded()?.split_once(':').map(|(name, word)| Self::of_login(name, word))
                }
                "forwarded" => serde_json::from_str(&decoded()?).ok().map(Self::Forwarded),
                _ => None,
            }
        };
        read().unwrap_or(Self::Unreadable)
    }

    /// Reads a name and a password. A token may take the place of the password; the name is then ignored.
    pub fn of_login(name: &str, password: &str) -> Self {
        Token::parse(password)
            .map_or_else(|_| Self::Password(name.to_owned(), password.to_owned()), Self::Token)
    }

    /// Returns the name that comes with a password.
    pub(super) fn claimed_user(&self) -> Option<&str> {
        match self {
            Self::Password(name, _) => Some(name),
            Self::Scram(proof) => Some(&proof.user),
            _ => None,
        }
    }

    pub(super) fn unreadable() -> Failure {
        unauthenticated("the credentials cannot be read")
            .with_hint("send the whole token in the header: authorization: Bearer TOKEN")
    }
}

/// HTTP leaves the encoding of a password open, and some clients send Latin-1, such as Python's `requests`.
fn utf8_or_latin1(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes)
        .unwrap_or_else(|other| other.into_bytes().into_iter().map(char::from).collect())
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").finish_non_exhaustive()
    }
}

/// The other end of a connection.
#[derive(Debug)]
pub struct Origin {
    pub(super) address: IpAddr,
    pub(super) is_encrypted: bool,
    pub(super) certificate: Option<Verified>,
    /// Set if a node without a cluster key does not serve the account that has opened it.
    pub(super) refused_account: OnceLock<Failure>,
    /// Its first call that was admitted without credentials.
    pub(super) anonymous_call: OnceLock<String>,
    /// Whether the node has asked the leader for the newest users since the connection was opened.
    pub(super) has_caught_up: AtomicBool,
    pub(super) socket: OnceLock<super::socket::Observer>,
}

impl Origin {
    pub fn new(address: IpAddr, is_encrypted: bool, certificate: Option<Verified>) -> Arc<Self> {
        Arc::new(Self {
            address: address.to_canonical(),
            is_encrypted,
            certificate,
            refused_account: OnceLock::new(),
            anonymous_call: OnceLock::new(),
            has_caught_up: AtomicBool::new(false),
            socket: OnceLock::new(),
        })
    }

    /// Returns the address of the other end.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// Returns whether the client has waited for a response, and has then closed the connection.
    ///
    /// HTTP and Kafka clients close a connection before they retry its request. A change that has not begun by then must
    /// be discarded, because it could otherwise be applied after its retry and after later changes.
    pub fn is_abandoned(&self) -> bool {
        self.socket.get().is_some_and(|socket| socket.has_given_up(self.is_encrypted))
    }

    /// Returns whether the client has closed the connection, although its request has waited for this long.
    ///
    /// The close arrives only after the whole request. If the request is larger than the socket's buffer, the times that
    /// [`Origin::is_abandoned`] compares therefore do not show how long the client has waited.
    pub fn has_closed_after(&self, wait: std::time::Duration) -> bool {
        wait.as_millis() >= super::socket::WAIT_MS_MIN.into()
            && self.socket.get().is_some_and(super::socket::Observer::has_closed)
    }

    /// Completes when [`Origin::is_abandoned`] becomes true, for a request that waits.
    pub async fn abandoned(&self) {
        while !self.socket.get().is_some_and(|it| it.has_given_up_by_now(self.is_encrypted)) {
            tokio::time::sleep(super::socket::CHECK_EVERY).await;
        }
    }

    /// Returns whether the client has accepted data within a time. Writes do not show that for a slow client, because a
    /// full socket becomes writable only after a third of its buffer has been sent.
    pub fn has_read_within(&self, time: std::time::Duration) -> bool {
        let idle = self.socket.get().and_then(super::socket::Observer::since_last_send);
        idle.is_some_and(|idle| idle < time)
    }

    /// Returns whether it has shown a trusted certificate.
    pub fn has_certificate(&self) -> bool {
        self.certificate.is_some()
    }

    /// Returns whether it has shown the certificate of a node.
    pub(crate) fn is_node(&self) -> bool {
        matches!(self.certificate, Some(Verified { holder: Holder::Node, .. }))
    }

    /// Returns whether the connection is protected from eavesdropping on the network.
    pub(crate) fn is_private(&self) -> bool {
        self.is_encrypted || self.address.is_loopback()
    }
}
