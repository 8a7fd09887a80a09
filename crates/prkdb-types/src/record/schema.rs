//! The stored schema of a typed collection: the kind of its keys, and its indexes.
//!
//! The message is protobuf, written by hand. Field numbers are part of the format: they are never changed and never
//! used again.

use bytes::Bytes;
use prost::Message;

use crate::ErrorCode;

/// The newest form of [`StoredSchema`] that this version understands.
pub const SCHEMA_FORMAT: u32 = 1;

/// The schema of a typed collection. It is one key of the collection's indexes: [`super::SCHEMA_KEY`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredSchema {
    /// Rises when an older version would write records wrongly.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// The text of the [`super::ValueKind`] of the keys.
    #[prost(string, tag = "2")]
    pub key_kind: String,
    /// The indexes. Entries of other numbers are garbage.
    #[prost(message, repeated, tag = "3")]
    pub indexes: Vec<StoredIndex>,
    /// The number of the next index. Each number is given out once.
    #[prost(uint32, tag = "4")]
    pub next_number: u32,
    /// The version of the type that made the indexes. A later one may find other values in the same records.
    #[prost(uint32, tag = "5")]
    pub version: u32,
    /// The fields of the key, as the struct names them. Collections of the first release do not have them.
    #[prost(string, repeated, tag = "6")]
    pub key_fields: Vec<String>,
    /// Whether all records were compared with the indexes. It is set only for types that serde may read back with other values.
    #[prost(bool, tag = "7")]
    pub is_reviewed: bool,
    /// The renames of top-level fields that releases have declared with `#[serde(alias)]`.
    #[prost(message, repeated, tag = "8")]
    pub aliases: Vec<StoredAlias>,
    /// The number of the built-in index of softly deleted records; 0 without that index.
    #[prost(uint32, tag = "9")]
    pub deleted_number: u32,
}

/// An earlier name of a field.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredAlias {
    /// The earlier name.
    #[prost(string, tag = "1")]
    pub alias: String,
    /// The name under which the field is written.
    #[prost(string, tag = "2")]
    pub name: String,
}

/// An index of a typed collection.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredIndex {
    /// The number that its entries begin with, from 1 to 65,535.
    #[prost(uint32, tag = "1")]
    pub number: u32,
    /// The name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The fields, as the struct names them.
    #[prost(string, repeated, tag = "3")]
    pub fields: Vec<String>,
    /// The text of the [`super::ValueKind`] of its values.
    #[prost(string, tag = "4")]
    pub kind: String,
    /// Whether two records may not have the same value.
    #[prost(bool, tag = "5")]
    pub is_unique: bool,
    /// Whether records without a value are left out.
    #[prost(bool, tag = "6")]
    pub is_sparse: bool,
    /// Whether it has an entry for each record. Until then writes keep it up to date and no query reads it.
    #[prost(bool, tag = "7")]
    pub is_ready: bool,
    /// Names the closure that makes its values; 0 for an index over fields. Such an index lasts only until the store is
    /// closed.
    #[prost(uint64, tag = "8")]
    pub closure: u64,
}

/// A stored schema that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    /// A newer version wrote it.
    #[error("the stored schema has format {0}, this version of PrkDB knows {SCHEMA_FORMAT}")]
    Newer(u32),
    /// The bytes are no schema.
    #[error("the stored schema cannot be read: {0}")]
    Damaged(#[from] prost::DecodeError),
}

impl SchemaError {
    /// Returns the code that a caller sees.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Newer(_) => ErrorCode::NewerFormat,
            Self::Damaged(_) => ErrorCode::Corrupt,
        }
    }
}

impl StoredSchema {
    /// Returns the stored form.
    pub fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// [`SchemaError`].
    pub fn from_bytes(stored: &[u8]) -> Result<Self, SchemaError> {
        let schema = Self::decode(stored)?;
        if schema.format > SCHEMA_FORMAT {
            return Err(SchemaError::Newer(schema.format));
        }
        Ok(schema)
    }
}
