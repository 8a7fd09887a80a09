//! Reads certificates and private keys from PEM files.

use std::{
    fmt,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};

/// Largest file of keys, certificates or a token.
const FILE_BYTES_MAX: usize = 1 << 20;

/// An X.509 certificate.
pub type Certificate = CertificateDer<'static>;

/// Why a key or a certificate cannot be used. It never quotes the key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(String);

impl Invalid {
    pub(crate) fn new(reason: impl fmt::Display) -> Self {
        Self(reason.to_string())
    }

    /// Names the file that has the key or certificate.
    pub fn in_file(self, path: &Path) -> FileError {
        FileError::Content(path.to_owned(), self)
    }
}

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file cannot be read.
    #[error("read {}: {}", .0.display(), .1)]
    Read(PathBuf, io::Error),
    /// Its mode lets other users read a private key.
    #[error("others can read {} (mode {:04o})", .0.display(), .1)]
    Exposed(PathBuf, u32),
    /// Its content is wrong.
    #[error("{}: {}", .0.display(), .1)]
    Content(PathBuf, Invalid),
}

impl FileError {
    /// Returns the command that helps.
    pub fn hint(&self) -> Option<String> {
        let Self::Exposed(path, _) = self else { return None };
        Some(format!("chmod 600 {}", prkdb_types::shell::quoted(path.as_os_str())))
    }
}

/// Reads a small text file, without its byte order mark.
///
/// # Errors
/// The file cannot be read, is too large, or is not UTF-8.
pub fn read_file(path: &Path) -> Result<String, FileError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| FileError::Read(path.to_owned(), error))?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(Invalid::new(format!("more than {FILE_BYTES_MAX} bytes")).in_file(path));
    }
    let text =
        String::from_utf8(bytes).map_err(|_| Invalid::new("not UTF-8 text").in_file(path))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Returns the certificates of a PEM text, at least one.
///
/// # Errors
/// The text has none, or is damaged.
pub fn certificates(pem: &str) -> Result<Vec<Certificate>, Invalid> {
    let found: Result<Vec<_>, _> = Certificate::pem_slice_iter(pem.as_bytes()).collect();
    match found {
        Ok(found) if found.is_empty() => Err(Invalid::new("no certificate in PEM form")),
        found => found.map_err(|_| Invalid::new("a PEM section is damaged")),
    }
}

pub(crate) fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, Invalid> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes())
        .map_err(|_| Invalid::new("no unencrypted private key in PEM form"))
}

/// A private key, its certificate, and the certificates of its issuers.
#[derive(Clone)]
pub struct Identity(pub(crate) Arc<CertifiedKey>);

impl Identity {
    /// Reads a PEM text. Its first private key must belong to its first certificate.
    ///
    /// # Errors
    /// Key or certificate is missing, or they do not match.
    pub fn parse(pem: &str) -> Result<Self, Invalid> {
        match CertifiedKey::from_der(certificates(pem)?, private_key(pem)?, &crate::provider()) {
            Ok(key) => Ok(Self(Arc::new(key))),
            Err(rustls::Error::InconsistentKeys(_)) => {
                Err(Invalid::new("the private key does not belong to the certificate"))
            }
            Err(error) => Err(Invalid::new(error)),
        }
    }

    /// Returns the certificates, the key's own first.
    pub fn chain(&self) -> &[Certificate] {
        &self.0.cert
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        self.chain() == other.chain()
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive()
    }
}
