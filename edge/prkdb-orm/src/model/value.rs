//! The values that go to a server and come from it.

use std::{
    fmt,
    hash::{Hash, Hasher},
    ops::RangeInclusive,
};

use chrono::{DateTime, NaiveDate, SecondsFormat, Utc};
use serde::{Deserialize, Serialize};

/// The values of a row or of a key, in the order of the columns.
pub type Row = Vec<Value>;

/// The type of a column, whatever a server calls it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the names say it")]
pub enum Kind {
    Bool,
    /// A signed integer of so many bits.
    Signed(u8),
    /// An unsigned integer of so many bits.
    Unsigned(u8),
    Float32,
    Float64,
    Text,
    Bytes,
    Json,
    Date,
    Timestamp,
    Uuid,
    Decimal,
}

impl Kind {
    /// Returns the values of an integer type.
    pub(crate) fn range(self) -> Option<RangeInclusive<i128>> {
        match self {
            Self::Signed(bits) => Some(-(1 << (bits - 1))..=(1 << (bits - 1)) - 1),
            Self::Unsigned(bits) => Some(0..=(1 << bits) - 1),
            _ => None,
        }
    }
}

/// The value of a column. A server that lacks a type returns another variant than it was given: SQLite returns a
/// date as text, for example.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the names say it")]
pub enum Value {
    /// No value. PostgreSQL needs its type.
    Null(Kind),
    Bool(bool),
    Int(i128),
    Float(f64),
    Text(String),
    Bytes(Vec<u8>),
    Json(String),
    Date(NaiveDate),
    Timestamp(DateTime<Utc>),
    Uuid([u8; 16]),
    /// The digits of an exact number, such as `-1.25`.
    Decimal(String),
}

impl Value {
    /// A missing value that was read.
    pub(crate) const NULL: Self = Self::Null(Kind::Text);

    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Self::Null(_))
    }

    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Null(kind) => *kind,
            Self::Bool(_) => Kind::Bool,
            Self::Int(_) => Kind::Signed(64),
            Self::Float(_) => Kind::Float64,
            Self::Text(_) => Kind::Text,
            Self::Bytes(_) => Kind::Bytes,
            Self::Json(_) => Kind::Json,
            Self::Date(_) => Kind::Date,
            Self::Timestamp(_) => Kind::Timestamp,
            Self::Uuid(_) => Kind::Uuid,
            Self::Decimal(_) => Kind::Decimal,
        }
    }

    /// Returns about how many bytes the value takes in a statement.
    pub(crate) fn size(&self) -> usize {
        16 + self.identity().1.len()
    }

    /// Returns what tells the value from others of its variant.
    fn identity(&self) -> (i128, &[u8]) {
        use chrono::Datelike as _;
        let number = match self {
            Self::Text(text) | Self::Json(text) | Self::Decimal(text) => {
                return (0, text.as_bytes());
            }
            Self::Bytes(bytes) => return (0, bytes),
            Self::Uuid(bytes) => return (0, bytes),
            Self::Null(_) => 0,
            Self::Bool(value) => (*value).into(),
            Self::Int(value) => *value,
            // Adding zero makes -0.0 equal to 0.0.
            Self::Float(value) => (value + 0.0).to_bits().into(),
            Self::Date(date) => date.num_days_from_ce().into(),
            Self::Timestamp(at) => {
                (i128::from(at.timestamp()) << 32) + i128::from(at.timestamp_subsec_nanos())
            }
        };
        (number, &[])
    }

    /// Returns the value as text. MySQL sends text with a binary collation as bytes.
    pub(crate) fn into_text(self) -> Result<String, String> {
        match self {
            Self::Text(text) | Self::Json(text) => Ok(text),
            Self::Bytes(bytes) => String::from_utf8(bytes).map_err(|error| error.to_string()),
            other => Err(other.is_not("text")),
        }
    }

    pub(crate) fn is_not(&self, expected: &str) -> String {
        format!("expected {expected}, found {:.60}", self.to_string())
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
            && self.identity() == other.identity()
    }
}

impl Eq for Value {}

impl Hash for Value {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.identity().hash(state);
    }
}

/// Writes the form in which PostgreSQL reads the value as text.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null(_) => f.write_str("NULL"),
            Self::Bool(value) => value.fmt(f),
            Self::Int(value) => value.fmt(f),
            Self::Float(value) => write!(f, "{value:?}"),
            Self::Text(text) | Self::Json(text) | Self::Decimal(text) => f.write_str(text),
            Self::Bytes(bytes) => write!(f, "\\x{}", hex::encode(bytes)),
            Self::Date(date) => date.fmt(f),
            // With a fixed width, SQLite orders the texts by their times.
            Self::Timestamp(at) => f.write_str(&at.to_rfc3339_opts(SecondsFormat::Micros, true)),
            Self::Uuid(bytes) => f.write_str(&hex::encode(bytes)),
        }
    }
}
