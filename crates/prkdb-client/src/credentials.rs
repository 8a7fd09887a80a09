//! How a client authenticates itself, and how it recognises its cluster.

use std::{
    env, fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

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
    connector: Connector,
    authorization: Option<HeaderValue>,
    token: Option<Token>,
    /// The files that the credentials were read from, and the text of the first one.
    origin: Option<(Files, String)>,
}

#[derive(Clone)]
enum Files {
    Token(PathBuf),
    /// The certificate with its key, and the cluster's authority.
    Certificate(PathBuf, Option<PathBuf>),
}

impl Credentials {
    /// Uses a token that `prkdb user create` or `prkdb token create` has printed.
    ///
    /// # Errors
    /// `Unauthenticated` if the text is no token.
    pub fn token(text: &str) -> Result<Self, ClientError> {
        Self::token_from("the token", text)
    }

    /// Uses the token in a file. Each new connection reads the file again, so a running client gets a replaced token.
    ///
    /// # Errors
    /// `Io` if the file cannot be read, `Unauthenticated` if it has no token.
    pub fn token_file(path: impl AsRef<Path>) -> Result<Self, ClientError> {
        Self::read(Files::Token(path.as_ref().to_owned()))
    }

    /// As [`Credentials::certificate`], with files that each new connection reads again.
    ///
    /// # Errors
    /// As there, and `Io` if a file cannot be read.
    pub fn certificate_file(
        path: impl AsRef<Path>,
        cluster_authority: Option<&Path>,
    ) -> Result<Self, ClientError> {
        Self::read(Files::Certificate(path.as_ref().to_owned(), cluster_authority.map(Into::into)))
    }

    fn read(files: Files) -> Result<Self, ClientError> {
        let read = |path: &Path| prkdb_tls::read_file(path).map_err(|error| unreadable(&error));
        let (Files::Token(path) | Files::Certificate(path, _)) = &files;
        let text = read(path)?;
        let (mut credentials, authority) = match &files {
            Files::Token(_) => (Self::token_from(path.display(), &text)?, None),
            Files::Certificate(_, authority) => {
                let pem = authority.as_deref().map(read).transpose()?;
                (Self::certificate(&text, pem.as_deref())?, authority.as_ref())
            }
        };
        // A pipe can be read only once.
        let are_files = path.is_file() && authority.is_none_or(|path| path.is_file());
        if let Some(inner) = Arc::get_mut(&mut credentials.0).filter(|_| are_files) {
            inner.origin = Some((files, text));
        }
        Ok(credentials)
    }

    /// Returns the credentials that their files have now, if those are valid and others than these.
    pub(crate) fn replaced(&self) -> Option<Self> {
        let (files, text) = self.0.origin.as_ref()?;
        let now = Self::read(files.clone()).ok()?;
        now.0.origin.as_ref().is_some_and(|(_, now)| now != text).then_some(now)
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
        Self(Arc::new(Inner { connector, authorization, token, origin: None }))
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
