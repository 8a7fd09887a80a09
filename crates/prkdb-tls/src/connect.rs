//! Opens connections to nodes, and checks that they belong to the cluster.

use std::{
    io,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use rustls::{
    AlertDescription, CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error,
    RootCertStore, SignatureScheme,
    client::{
        WantsClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
    sign::SingleCertAndKey,
};
use tokio::{io::AsyncReadExt as _, net::TcpStream};
use tokio_rustls::TlsConnector;

use crate::{
    CLUSTER_NAME, Certificate, Fingerprint, HTTP2, Identity, Invalid, Stream, stream::buffered,
};

/// Why no encrypted connection was opened.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The node does not speak TLS.
    #[error("it has no cluster key")]
    NotEncrypted,
    /// The node's certificate is of another authority.
    #[error("it has another cluster key")]
    OtherAuthority,
    /// The node's certificate is not valid at this machine's time. The text has both times.
    #[error("its certificate {0}")]
    Clock(String),
    /// The connection failed.
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(Error::InvalidMessage(_)) => Self::NotEncrypted,
            Some(Error::InvalidCertificate(problem)) => {
                wrong_time(problem).map_or(Self::OtherAuthority, Self::Clock)
            }
            _ => Self::Io(error),
        }
    }
}

/// Describes a certificate that is not valid at this machine's time; `None` for other problems.
pub(crate) fn wrong_time(problem: &CertificateError) -> Option<String> {
    let (verb, bound, now) = match problem {
        CertificateError::NotValidYetContext { time, not_before } => ("begins", not_before, time),
        CertificateError::ExpiredContext { time, not_after } => ("expired", not_after, time),
        _ => return None,
    };
    let [bound, now] = [bound, now].map(|time| {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time.as_secs()))
    });
    Some(format!("{verb} at {bound}, and this machine's clock shows {now}"))
}

/// Opens an unencrypted connection to `HOST:PORT`.
///
/// # Errors
/// Those of the system.
pub async fn connect_plain(address: &str) -> io::Result<TcpStream> {
    let tcp = TcpStream::connect(address).await?;
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

/// Opens encrypted connections to the nodes of one cluster.
#[derive(Clone, Debug)]
pub struct Connector(Arc<ClientConfig>);

impl Connector {
    /// Returns a connector that trusts these authorities, and shows `identity` to the node.
    ///
    /// # Errors
    /// The TLS library refuses the settings.
    pub fn new(trusted: Vec<Fingerprint>, identity: Option<&Identity>) -> Result<Self, Invalid> {
        let provider = crate::provider();
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(Invalid::new)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ByFingerprint { trusted, algorithms }));
        let mut config = with_identity(builder, identity);
        config.alpn_protocols = vec![HTTP2.to_vec()];
        Ok(Self(Arc::new(config)))
    }

    /// Connects to the node at `HOST:PORT`.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect(&self, address: &str) -> Result<Stream, ConnectError> {
        let name = ServerName::try_from(CLUSTER_NAME).map_err(io::Error::other)?;
        let tcp = buffered(connect_plain(address).await?);
        Ok(Stream::new(TlsConnector::from(Arc::clone(&self.0)).connect(name, tcp).await?))
    }

    /// Connects only to learn whether the node refuses this connector's certificate, and returns why.
    ///
    /// In TLS 1.3 the refusal comes after the client's handshake has ended, and HTTP/2 reports it as a closed connection.
    pub async fn refusal(&self, address: &str) -> Option<&'static str> {
        let error = self.connect(address).await.ok()?.read_u8().await.err()?;
        let Error::AlertReceived(alert) = error.get_ref()?.downcast_ref()? else { return None };
        Some(match alert {
            AlertDescription::CertificateExpired => "it has expired, or is not valid yet",
            AlertDescription::UnknownCA => {
                "its issuer is neither the cluster key nor in the node's --tls-client-ca"
            }
            _ => "see the node's log for the reason",
        })
    }
}

/// Returns the settings for connections to another kind of server, whose certificate must have its host name and be issued by
/// one of `authorities`.
///
/// # Errors
/// None of the authorities is usable.
pub fn foreign_config(
    authorities: Vec<Certificate>,
    identity: Option<&Identity>,
) -> Result<Arc<ClientConfig>, Invalid> {
    let mut roots = RootCertStore::empty();
    if roots.add_parsable_certificates(authorities).0 == 0 {
        return Err(Invalid::new("there is no usable certificate of an authority"));
    }
    let builder = ClientConfig::builder_with_provider(crate::provider())
        .with_safe_default_protocol_versions()
        .map_err(Invalid::new)?
        .with_root_certificates(roots);
    Ok(Arc::new(with_identity(builder, identity)))
}

fn with_identity(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    identity: Option<&Identity>,
) -> ClientConfig {
    match identity {
        None => builder.with_no_client_auth(),
        Some(Identity(key)) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(key))))
        }
    }
}

/// The usual verification of a chain. Its roots are those certificates of the chain that have a trusted fingerprint.
#[derive(Debug)]
struct ByFingerprint {
    trusted: Vec<Fingerprint>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ByFingerprint {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let mut roots = RootCertStore::empty();
        for issuer in
            issuers.iter().filter(|issuer| self.trusted.contains(&Fingerprint::of(issuer)))
        {
            roots.add(issuer.clone())?;
        }
        if roots.is_empty() {
            return Err(CertificateError::UnknownIssuer.into());
        }
        let own = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&own, &roots, issuers, now, self.algorithms.all)?;
        verify_server_name(&own, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
