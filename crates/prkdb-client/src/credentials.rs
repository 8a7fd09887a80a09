//! How a client authenticates itself, and how it recognises its cluster.

use std::{env, fmt, panic::AssertUnwindSafe, path::Path, sync::Arc};

use prkdb_tls::{Connector, FileError, Fingerprint, Identity, Invalid, Token};
use prkdb_types::ErrorCode;
use tonic::codegen::http::HeaderValue;

use crate::error::ClientError;

const TOKEN_VARIABLE: &str = "PRKDB_TOKEN";
const TOKEN_FILE_VARIABLE: &str = "PRKDB_TOKEN_FILE";

/// A token or a certificate. A client that has one encrypts its connections, and sends nothing to a server of another
/// cluster. `Debug` prints no secret.
///
/// ```no_run
/// use prkdb_client::{ClientOptions, Credentials};
/// let credentials = Credentials::token_file("/run/secrets/prkdb")?;
/// let options = ClientOptions::at("db1.lan,db2.lan")?.with_credentials(credentials);
/// # Ok::<(), prkdb_client::ClientError>(())
/// ```
#[derive(Clone)]
pub struct Credentials(Arc<Inner>);

struct Inner {
    /// Never changed, so `Endpoint` stays unwind safe.
    connector: AssertUnwindSafe<Connector>,
    authorization: Option<HeaderValue>,
    token: Option<Token>,
}

impl Credentials {
    /// Uses a token that `prkdb user create` or `prkdb token create` has printed.
    ///
    /// # Errors
    /// `Unauthenticated` if the text is no token.
    pub fn token(text: &str) -> Result<Self, ClientError> {
        Self::token_from("the token", text)
    }

    /// Uses the token in a file.
    ///
    /// # Errors
    /// `Io` if the file cannot be read, `Unauthenticated` if it has no token.
    pub fn token_file(path: impl AsRef<Path>) -> Result<Self, ClientError> {
        let text = prkdb_tls::read_file(path.as_ref()).map_err(|error| unreadable(&error))?;
        Self::token_from(path.as_ref().display(), &text)
    }

    /// Uses the token of `PRKDB_TOKEN`, or of the file that `PRKDB_TOKEN_FILE` names; `None` if neither is set.
    ///
    /// # Errors
    /// As [`Credentials::token_file`].
    pub fn from_env() -> Result<Option<Self>, ClientError> {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        match variable(TOKEN_VARIABLE) {
            Some(text) => Self::token_from(TOKEN_VARIABLE, &text.to_string_lossy()).map(Some),
            None => variable(TOKEN_FILE_VARIABLE).map(Self::token_file).transpose(),
        }
    }

    /// Uses a private key and its certificates in PEM form, as `prkdb user certificate` writes them.
    ///
    /// With a certificate of another authority, pass the output of `prkdb auth ca` as `cluster_authority`.
    ///
    /// # Errors
    /// `Unauthenticated` if key or certificate is missing, or they do not match.
    pub fn certificate(pem: &str, cluster_authority: Option<&str>) -> Result<Self, ClientError> {
        let connector = || {
            let identity = Identity::parse(pem)?;
            let trusted = prkdb_tls::certificates(cluster_authority.unwrap_or(pem))?;
            let trusted = trusted.iter().map(|certificate| Fingerprint::of(certificate));
            Connector::new(trusted.collect(), Some(&identity))
        };
        let connector = connector().map_err(|why| invalid("the certificate", &why))?;
        Ok(Self::new(connector, None, None))
    }

    /// For a node that makes calls in the name of one of its own callers.
    #[doc(hidden)]
    pub fn forwarded(node: Connector, authorization: HeaderValue) -> Self {
        Self::new(node, Some(authorization), None)
    }

    fn token_from(source: impl fmt::Display, text: &str) -> Result<Self, ClientError> {
        let token = Token::parse(text).map_err(|why| invalid(&source, &why))?;
        let connector =
            Connector::new(vec![token.authority()], None).map_err(|why| invalid(&source, &why))?;
        let mut header = HeaderValue::try_from(format!("Bearer {}", token.expose())).ok();
        header.iter_mut().for_each(|header| header.set_sensitive(true));
        Ok(Self::new(connector, header, Some(token)))
    }

    fn new(connector: Connector, authorization: Option<HeaderValue>, token: Option<Token>) -> Self {
        Self(Arc::new(Inner { connector: AssertUnwindSafe(connector), authorization, token }))
    }

    pub(crate) fn connector(&self) -> &Connector {
        &self.0.connector
    }

    pub(crate) fn authorization(&self) -> Option<&HeaderValue> {
        self.0.authorization.as_ref()
    }

    pub(crate) fn is_token(&self) -> bool {
        self.0.token.is_some()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.token {
            Some(token) => write!(f, "Credentials({token})"),
            None => f.write_str("Credentials(certificate)"),
        }
    }
}

fn invalid(source: impl fmt::Display, why: &Invalid) -> ClientError {
    ClientError::Request { code: ErrorCode::Unauthenticated, message: format!("{source}: {why}") }
}

fn unreadable(error: &FileError) -> ClientError {
    let message = prkdb_tls::hide_tokens(&error.to_string());
    ClientError::Request { code: ErrorCode::Io, message }
}
