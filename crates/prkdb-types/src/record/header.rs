//! The header before the fields of a stored record.

use prost::encoding::{decode_varint, encode_varint};

use crate::ErrorCode;

/// Fields as `MessagePack`, by their names.
const FORMAT: u8 = 1;

const SOFT_DELETED: u8 = 1;
const EXPIRES: u8 = 2;

/// The header of a stored record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordHeader {
    /// Whether the record is softly deleted.
    pub is_soft_deleted: bool,
    /// When the record expires, in milliseconds since 1970, in a store that does not know it by itself.
    pub expires_ms: Option<i64>,
    /// The version of the type that wrote the record.
    pub version: u32,
}

/// A stored record that cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// A newer version wrote it.
    #[error(
        "the record has format {format} and flags {flags:#04x}, which this version of PrkDB does not know"
    )]
    Newer {
        /// The first byte.
        format: u8,
        /// The second byte.
        flags: u8,
    },
    /// Bytes are missing.
    #[error("the record ends within its header")]
    Truncated,
}

impl HeaderError {
    /// Returns the code that a caller sees.
    pub fn code(self) -> ErrorCode {
        match self {
            Self::Newer { .. } => ErrorCode::NewerFormat,
            Self::Truncated => ErrorCode::Corrupt,
        }
    }
}

impl RecordHeader {
    /// Appends the header.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let soft_deleted = if self.is_soft_deleted { SOFT_DELETED } else { 0 };
        let expires = if self.expires_ms.is_some() { EXPIRES } else { 0 };
        out.extend([FORMAT, soft_deleted | expires]);
        encode_varint(u64::from(self.version), out);
        if let Some(expires_ms) = self.expires_ms {
            out.extend(expires_ms.to_le_bytes());
        }
    }

    /// Returns the header of a stored record, and the fields.
    ///
    /// # Errors
    /// [`HeaderError`].
    pub fn decode(stored: &[u8]) -> Result<(Self, &[u8]), HeaderError> {
        let (&[format, flags], mut rest) =
            stored.split_first_chunk().ok_or(HeaderError::Truncated)?;
        if format != FORMAT || flags & !(SOFT_DELETED | EXPIRES) != 0 {
            return Err(HeaderError::Newer { format, flags });
        }
        let version = decode_varint(&mut rest).ok().and_then(|version| version.try_into().ok());
        let version = version.ok_or(HeaderError::Truncated)?;
        let mut expires_ms = None;
        if flags & EXPIRES != 0 {
            let (bytes, fields) = rest.split_first_chunk().ok_or(HeaderError::Truncated)?;
            expires_ms = Some(i64::from_le_bytes(*bytes));
            rest = fields;
        }
        let is_soft_deleted = flags & SOFT_DELETED != 0;
        Ok((Self { is_soft_deleted, expires_ms, version }, rest))
    }
}
