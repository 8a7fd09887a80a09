//! Tokens: `prk_ID_SECRET_AUTHORITY`.

use std::fmt;

use ring::digest::{SHA256, digest};

use crate::Invalid;

const PREFIX: &str = "prk_";
const ID_CHARS: usize = 8;
const SECRET_BYTES: usize = 32;
/// A forger would need a second preimage, so 160 bits are plenty.
const FINGERPRINT_BYTES: usize = 20;

/// The beginning of the SHA-256 of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint([u8; FINGERPRINT_BYTES]);

impl Fingerprint {
    /// Returns the fingerprint of a certificate.
    pub fn of(certificate: &[u8]) -> Self {
        Self(digest(&SHA256, certificate).as_ref().first_chunk().copied().unwrap_or_default())
    }

    /// Returns its bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A user's secret, with a public id and the fingerprint of the cluster's authority.
///
/// `Debug` and `Display` print only the id.
#[derive(Clone)]
pub struct Token {
    id: String,
    secret: [u8; SECRET_BYTES],
    authority: Fingerprint,
}

impl Token {
    /// Makes a token of random bytes.
    pub fn new(id: [u8; ID_CHARS], secret: [u8; SECRET_BYTES], authority: Fingerprint) -> Self {
        let id = id.iter().filter_map(|byte| char::from_digit(u32::from(byte % 32), 32)).collect();
        Self { id, secret, authority }
    }

    /// Reads a token; spaces around it are ignored.
    ///
    /// # Errors
    /// The text is no token. The error does not quote it.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        let read = || {
            let (id, rest) = text.trim().strip_prefix(PREFIX)?.split_once('_')?;
            let (secret, authority) = rest.split_once('_')?;
            let secret = hex::decode(secret).ok()?.try_into().ok()?;
            let authority = Fingerprint(hex::decode(authority).ok()?.try_into().ok()?);
            is_id(id).then(|| Self { id: id.to_owned(), secret, authority })
        };
        read().ok_or_else(|| Invalid::new("not a complete token: the format is prk_ID_SECRET_CA"))
    }

    /// Returns the public id.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the fingerprint of the cluster's authority.
    pub fn authority(&self) -> Fingerprint {
        self.authority
    }

    /// Returns the SHA-256 that a node stores in place of the token.
    pub fn hash(&self) -> Vec<u8> {
        digest(&SHA256, self.expose().as_bytes()).as_ref().to_vec()
    }

    /// Returns the whole token, with its secret.
    pub fn expose(&self) -> String {
        format!(
            "{PREFIX}{}_{}_{}",
            self.id,
            hex::encode(self.secret),
            hex::encode(self.authority.0)
        )
    }
}

fn is_id(text: &str) -> bool {
    text.len() == ID_CHARS && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}_…", self.id)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Removes the secrets of tokens from a message: people paste tokens where names or files belong.
pub fn hide_tokens(message: &str) -> String {
    let mut parts = message.split(PREFIX);
    let mut hidden = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (id, secret) = part.split_once('_').unwrap_or_default();
        let rest = secret.trim_start_matches(|c: char| c.is_ascii_hexdigit() || c == '_');
        if is_id(id) && secret.len() - rest.len() >= SECRET_BYTES {
            hidden.extend([PREFIX, id, "_…", rest]);
        } else {
            hidden.extend([PREFIX, part]);
        }
    }
    hidden
}
