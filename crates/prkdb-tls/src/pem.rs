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
    sign::{CertifiedKey, SigningKey},
};

use crate::formats;

/// Largest file of keys, certificates or a token.
const FILE_BYTES_MAX: usize = 1 << 20;

const BEGIN: &str = "-----BEGIN ";

/// An X.509 certificate.
pub type Certificate = CertificateDer<'static>;

/// Why a key or a certificate cannot be used. It never quotes the key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Invalid {
    reason: String,
    /// What helps; `{}` stands for the name of the file.
    remedy: Option<&'static str>,
}

impl Invalid {
    pub(crate) fn new(reason: impl fmt::Display) -> Self {
        Self { reason: reason.to_string(), remedy: None }
    }

    pub(crate) fn with_remedy(self, remedy: &'static str) -> Self {
        Self { remedy: Some(remedy), ..self }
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
        let (path, remedy) = match self {
            Self::Read(..) => return None,
            Self::Exposed(path, _) => (path, "chmod 600 {}"),
            Self::Content(path, invalid) => (path, invalid.remedy?),
        };
        Some(remedy.replace("{}", &prkdb_types::shell::quoted(path.as_os_str())))
    }
}

/// Reads a small text file in UTF-8 or UTF-16. Other bytes are replaced: they can only be comments.
///
/// # Errors
/// The file cannot be read, is too large, or has a binary format.
pub fn read_file(path: &Path) -> Result<String, FileError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| FileError::Read(path.to_owned(), error))?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(Invalid::new(format!("more than {FILE_BYTES_MAX} bytes")).in_file(path));
    }
    let text = decoded(&bytes);
    match formats::binary(&bytes).filter(|_| !text.contains(BEGIN)) {
        Some(invalid) => Err(invalid.in_file(path)),
        None => Ok(text.trim_start_matches('\u{feff}').to_owned()),
    }
}

fn decoded(bytes: &[u8]) -> String {
    let unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8_lossy(bytes).into_owned(),
    };
    let units: Vec<u16> = bytes.as_chunks().0.iter().map(|pair| unit(*pair)).collect();
    String::from_utf16_lossy(&units)
}

/// Returns the sections whose label ends with `label`, each with its markers at the start of a line. The parser would
/// pass over a section that is indented, or that `cat` has joined to the line before it.
fn sections(pem: &str, label: &str) -> impl Iterator<Item = String> {
    let has_label = move |section: &&str| {
        section.split_once("-----").is_some_and(|(own, _)| own.ends_with(label))
    };
    let sections = pem.split(BEGIN).skip(1).filter(has_label);
    sections.map(|section| format!("{BEGIN}{}\n", section.replace("-----END ", "\n-----END ")))
}

/// Returns the certificates of a PEM text, at least one.
///
/// # Errors
/// The text has none, or is damaged.
pub fn certificates(pem: &str) -> Result<Vec<Certificate>, Invalid> {
    formats::check_certificate_labels(pem)?;
    let parse = |(number, section): (u32, String)| {
        Certificate::from_pem_slice(section.as_bytes()).map_err(|_| {
            Invalid::new(format!("certificate {number} is truncated, or its base64 is damaged"))
        })
    };
    let found: Vec<_> =
        (1..).zip(sections(pem, "CERTIFICATE")).map(parse).collect::<Result<_, _>>()?;
    if found.is_empty() {
        return Err(Invalid::new("no certificate in PEM form"));
    }
    Ok(found)
}

pub(crate) fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>, Invalid> {
    let section = sections(pem, "PRIVATE KEY").next();
    let section = section.ok_or_else(|| Invalid::new("no private key in PEM form"))?;
    formats::check_not_encrypted(&section)?;
    PrivateKeyDer::from_pem_slice(section.as_bytes())
        .map_err(|_| Invalid::new("the private key is truncated, or its base64 is damaged"))
}

fn signing_key(pem: &str) -> Result<Arc<dyn SigningKey>, Invalid> {
    let loaded = crate::provider().key_provider.load_private_key(private_key(pem)?);
    loaded.map_err(|_| formats::unsupported_key())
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
        Self::new(certificates(pem)?, signing_key(pem)?)
    }

    /// Reads certificates and their private key from two files, which may be the same.
    ///
    /// # Errors
    /// As [`Identity::parse`], with the file that is at fault.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, FileError> {
        let texts = [read_file(certificate)?, read_file(key)?];
        // Each file may hold a part of the other, as a key file with the issuers does.
        let both = if certificate == key { texts[0].clone() } else { texts.join("\n") };
        certificates(&texts[0]).map_err(|why| why.in_file(certificate))?;
        let signing = signing_key(&both).map_err(|why| why.in_file(key))?;
        let chain = certificates(&both).map_err(|why| why.in_file(key))?;
        Self::new(chain, signing).map_err(|why| why.in_file(certificate))
    }

    fn new(chain: Vec<Certificate>, key: Arc<dyn SigningKey>) -> Result<Self, Invalid> {
        let certified = CertifiedKey::new(chain, key);
        match certified.keys_match() {
            Ok(()) => Ok(Self(Arc::new(certified))),
            Err(rustls::Error::InconsistentKeys(_)) => {
                Err(Invalid::new("the private key does not belong to the first certificate"))
            }
            Err(error) => Err(formats::unusable_certificate(&error)),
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
