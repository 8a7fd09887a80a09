//! Encryption that clients and nodes share.
//!
//! The cluster key is a certificate authority. Every node shows a certificate of that authority for the name
//! [`CLUSTER_NAME`], together with the authority's own. A client therefore needs only the authority's [`Fingerprint`],
//! which each [`Token`] contains.
//!
//! Does not know: users, rights, gRPC.

#[cfg(feature = "authority")]
mod accept;
#[cfg(feature = "authority")]
mod authority;
#[cfg(feature = "authority")]
mod chain;
mod connect;
mod formats;
mod pem;
#[cfg(feature = "authority")]
mod refusal;
mod stream;
#[cfg(test)]
#[cfg(feature = "authority")]
mod tests;
mod token;

use std::sync::Arc;

#[cfg(feature = "authority")]
pub use accept::{Acceptor, Verified};
#[cfg(feature = "authority")]
pub use authority::{ClusterKey, Holder, expires_soon, expiry_ms, lifetime_ms};
#[cfg(feature = "authority")]
pub use chain::{Validity, flaws, validity};
pub use connect::{ConnectError, Connector, connect_plain, foreign_config};
pub use pem::{Certificate, FileError, Identity, Invalid, certificates, read_file};
#[cfg(feature = "authority")]
pub use refusal::Refusal;
use rustls::crypto::CryptoProvider;
pub use stream::Stream;
pub use token::{Fingerprint, Token, hide_tokens};

/// The name in every node's certificate. Clients and nodes ask for it, so addresses need not match certificates.
pub const CLUSTER_NAME: &str = "prkdb.cluster";

/// The name of HTTP/2 in a TLS handshake.
pub const HTTP2: &[u8] = b"h2";

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the provider that has is 69 MB of C to compile"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
