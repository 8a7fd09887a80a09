//! Reads the credentials of a command from the source that its settings select.

use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use prkdb_client::{Clock as _, Credentials, ErrorCode, SystemClock};
use prkdb_documents::failure::{Failure, Result};
use prkdb_tls::{Holder, Identity, Invalid, Token};

use super::files;
use crate::support::settings::Variable;

const TOKEN: &str = Variable::Token.name();
/// The variable with the path of the cluster key.
pub const CLUSTER_KEY: &str = Variable::ClusterKey.name();

/// Where the credentials of a command come from.
#[derive(Debug)]
pub enum Source {
    /// There are none.
    None,
    /// `PRKDB_TOKEN`.
    TokenVariable,
    /// A file with a token; `-` is standard input.
    TokenFile(PathBuf),
    /// A token that was read from one of these.
    Token(Token),
    /// The file of a certificate, and that of the cluster's authority.
    Certificate(PathBuf, Option<PathBuf>),
    /// The file of the cluster key.
    ClusterKey(PathBuf),
}

pub(super) fn parse_token(text: &str, source: impl std::fmt::Display) -> Result<Token> {
    let invalid = |why| Failure::of(ErrorCode::Unauthenticated, format!("{source}: {why}"));
    Ok(Token::parse(text).map_err(invalid)?)
}

impl Source {
    /// Reads the credentials.
    ///
    /// # Errors
    /// 13 if a file cannot be read, 2 if the cluster key is invalid, 6 if a token or a certificate is.
    pub fn read(&mut self) -> Result<Option<Credentials>> {
        let credentials = match self {
            Self::None => return Ok(None),
            Self::TokenVariable => {
                *self = Self::Token(parse_token(&env::var(TOKEN).unwrap_or_default(), TOKEN)?);
                return self.read();
            }
            // The client reads such a file again when its token is refused.
            Self::TokenFile(path) if path != Path::new("-") && path.is_file() => {
                read_token(path)?;
                Credentials::token_file(path)
            }
            Self::TokenFile(path) => {
                *self = Self::Token(read_token(path)?);
                return self.read();
            }
            Self::Token(token) => Credentials::token(&token.expose()),
            Self::Certificate(own, authority) => {
                let pem = read_checked(own, Identity::parse)?;
                let read = |path: &Path| read_checked(path, prkdb_tls::certificates);
                let trusted = authority.as_deref().map(read).transpose()?;
                if authority.iter().chain([&*own]).all(|path| path.is_file()) {
                    Credentials::certificate_file(own, authority.as_deref())
                } else {
                    Credentials::certificate(&pem, trusted.as_deref())
                }
            }
            // This certificate never leaves the process.
            Self::ClusterKey(path) => {
                Credentials::certificate(&issue(path, &Holder::Admin, Duration::MAX)?, None)
            }
        };
        Ok(Some(credentials?))
    }
}

/// Reads a file of certificates. If `check` refuses it, the error names the file and the remedy.
fn read_checked<T>(
    path: &Path,
    check: fn(&str) -> std::result::Result<T, Invalid>,
) -> Result<String> {
    let pem = files::read(path)?;
    let Err(error) = check(&pem).map_err(|why| why.in_file(path)) else { return Ok(pem) };
    let failure = Failure::of(ErrorCode::Unauthenticated, error.to_string());
    Err(error.hint().into_iter().fold(failure, Failure::hint).into())
}

pub(super) fn read_token(path: &Path) -> Result<Token> {
    if path == Path::new("-") {
        return parse_token(&files::read_line()?, "standard input");
    }
    parse_token(&files::read(path)?, path.display())
}

/// Returns a new private key and its certificates, signed by the cluster key in a file.
pub(super) fn issue(key: &Path, holder: &Holder, lifetime: Duration) -> Result<String> {
    let issued = files::read_key(key)?.issue(holder, &[], SystemClock.now_ms(), lifetime);
    Ok(issued.map_err(|why| files::failure(&why.in_file(key)))?)
}
