//! Explains, on the node's side, a handshake that failed because of a certificate.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use rustls::{
    AlertDescription as Alert, CertificateError, DigitallySignedStruct, DistinguishedName, Error,
    SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use x509_parser::parse_x509_certificate;

use crate::{Certificate, connect::wrong_time, formats::is_version_1};

/// The cause of the [`io::Error`] of a handshake in which one side refused the other's certificate.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Refusal {
    /// The node refused the client's certificate: its subject, and why.
    #[error("the certificate '{0}' {1}")]
    OfClient(String, String),
    /// The client refused the node's certificate.
    #[error("the client refuses the node's certificate: {0}")]
    ByClient(&'static str),
}

/// A verifier that keeps the certificate of one handshake, since the library's errors do not name it.
#[derive(Debug)]
pub(crate) struct Witness {
    verifier: Arc<dyn ClientCertVerifier>,
    shown: OnceLock<Certificate>,
}

impl Witness {
    pub(crate) fn new(verifier: Arc<dyn ClientCertVerifier>) -> Arc<Self> {
        Arc::new(Self { verifier, shown: OnceLock::new() })
    }

    /// Replaces the error of a handshake by a [`Refusal`], if it is one.
    pub(crate) fn explain(&self, error: io::Error) -> io::Error {
        let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
        cause.and_then(|cause| self.refusal(cause)).map_or(error, io::Error::other)
    }

    fn refusal(&self, error: &Error) -> Option<Refusal> {
        let problem = match error {
            Error::AlertReceived(alert) => return by_client(*alert).map(Refusal::ByClient),
            Error::InvalidCertificate(problem) => problem,
            _ => return None,
        };
        let parsed = parse_x509_certificate(self.shown.get()?).ok();
        let names = parsed.map(|(_, it)| (it.subject().to_string(), it.issuer().to_string()));
        let (subject, issuer) = names.unwrap_or_default();
        let why = wrong_time(problem).unwrap_or_else(|| match problem {
            CertificateError::UnknownIssuer => {
                format!("is issued by '{issuer}', which is neither the cluster key nor in --tls-client-ca")
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                "does not have clientAuth in its extendedKeyUsage".to_owned()
            }
            _ if is_version_1(error) => {
                "has version 1 of X.509: issue it again with extendedKeyUsage=clientAuth".to_owned()
            }
            other => format!("is not valid: {other}"),
        });
        Some(Refusal::OfClient(subject, why))
    }
}

fn by_client(alert: Alert) -> Option<&'static str> {
    match alert {
        Alert::UnknownCA => Some("it does not trust the authority"),
        Alert::CertificateExpired => Some("it has expired, or a clock is wrong"),
        Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate => {
            Some("check its host names, and the authority that the client trusts")
        }
        _ => None,
    }
}

impl ClientCertVerifier for Witness {
    fn client_auth_mandatory(&self) -> bool {
        self.verifier.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.shown.get_or_init(|| own.clone().into_owned());
        self.verifier.verify_client_cert(own, issuers, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
