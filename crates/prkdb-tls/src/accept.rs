//! A node's side of the TLS handshake.

use std::{io, sync::Arc};

use rustls::{
    RootCertStore, ServerConfig,
    pki_types::UnixTime,
    server::{
        ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier,
        danger::ClientCertVerifier,
    },
    sign::CertifiedKey,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;

use crate::{
    CLUSTER_NAME, Certificate, ClusterKey, Holder, Identity, Invalid, Stream,
    authority::{expiry_ms, issued_ms},
    refusal::Witness,
    stream::buffered,
};

/// Accepts encrypted connections.
#[derive(Debug)]
pub struct Acceptor {
    own: Arc<ByName>,
    /// Trusts only the cluster key.
    cluster: Arc<dyn ClientCertVerifier>,
    /// Trusts the clients' authorities too.
    all: Arc<dyn ClientCertVerifier>,
}

impl Acceptor {
    /// Returns an acceptor that shows `node`, or `public` to clients that do not ask for the cluster's name.
    /// A client may show a certificate of the key or of one of `client_authorities`.
    ///
    /// # Errors
    /// A certificate of an authority is damaged.
    pub fn new(
        key: &ClusterKey,
        node: Identity,
        public: Option<Identity>,
        client_authorities: &[Certificate],
    ) -> Result<Self, Invalid> {
        let all = verifier(&[key.chain(), client_authorities].concat())?;
        Ok(Self { own: Arc::new(ByName { node, public }), cluster: verifier(key.chain())?, all })
    }

    /// Does the handshake, in which it offers `protocols`. Returns the client's certificates, if it showed any.
    ///
    /// # Errors
    /// The handshake failed. If a certificate was refused, the cause is a [`crate::Refusal`].
    pub async fn accept(
        &self,
        tcp: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        protocols: &[&[u8]],
    ) -> io::Result<(Stream, Vec<Certificate>)> {
        let witness = Witness::new(Arc::clone(&self.all));
        let mut config = ServerConfig::builder_with_provider(crate::provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_client_cert_verifier(witness.clone())
            .with_cert_resolver(self.own.clone());
        // A resumed session would skip the check of the client's certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        let accepted = TlsAcceptor::from(Arc::new(config)).accept(buffered(tcp)).await;
        let tls = accepted.map_err(|error| witness.explain(error))?;
        let chain = tls.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        Ok((Stream::new(tls), chain))
    }

    /// Returns what a client's certificates prove; `None` if they are not valid now.
    pub fn verify(&self, chain: &[Certificate]) -> Option<Verified> {
        let (own, issuers) = chain.split_first()?;
        let trusts = |verifier: &dyn ClientCertVerifier| {
            verifier.verify_client_cert(own, issuers, UnixTime::now()).is_ok()
        };
        let is_of_cluster = trusts(&*self.cluster);
        (is_of_cluster || trusts(&*self.all)).then(|| Verified {
            holder: Holder::of(own, is_of_cluster),
            issued_ms: issued_ms(chain, is_of_cluster),
            expires_ms: expiry_ms(chain),
        })
    }
}

/// What the certificate of a client proves. Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// Its owner.
    pub holder: Holder,
    /// When it was issued, rounded down to a second.
    pub issued_ms: Option<i64>,
    /// When it expires.
    pub expires_ms: Option<i64>,
}

fn verifier(authorities: &[Certificate]) -> Result<Arc<dyn ClientCertVerifier>, Invalid> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone()).map_err(Invalid::new)?;
    }
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), crate::provider())
        .allow_unauthenticated()
        .build()
        .map_err(Invalid::new)
}

#[derive(Debug)]
struct ByName {
    node: Identity,
    public: Option<Identity>,
}

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let public = self.public.as_ref().filter(|_| hello.server_name() != Some(CLUSTER_NAME));
        Some(Arc::clone(&public.unwrap_or(&self.node).0))
    }
}
