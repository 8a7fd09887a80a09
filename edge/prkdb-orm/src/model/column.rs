//! The Rust types that have a column type.

use super::{Kind, Value};

/// Anything that can be sent beside a statement: the column types, and what they are borrowed as.
pub trait ToValue {
    /// Returns the value for the server.
    fn to_value(&self) -> Value;
}

/// A type that a column can have. A wrapper type implements it by calling the type inside.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a column type",
    note = "add #[column(text)] if serde writes the field as a string, and #[column(json)] otherwise",
    note = "dates, `Uuid` and `Decimal` need the features `chrono`, `uuid` and `decimal` of prkdb-orm"
)]
pub trait Column: ToValue + Sized {
    /// The type of the column.
    const KIND: Kind;

    /// Converts a value from the server, or says why it does not fit.
    fn from_value(value: Value) -> Result<Self, String>;
}

/// A column type that a server can add.
pub trait Number: Column {}

impl<V: ToValue + ?Sized> ToValue for &V {
    fn to_value(&self) -> Value {
        V::to_value(self)
    }
}

impl ToValue for str {
    fn to_value(&self) -> Value {
        Value::Text(self.to_owned())
    }
}

impl ToValue for [u8] {
    fn to_value(&self) -> Value {
        Value::Bytes(self.to_vec())
    }
}

impl<V: Column> ToValue for Option<V> {
    fn to_value(&self) -> Value {
        self.as_ref().map_or(Value::Null(V::KIND), V::to_value)
    }
}

impl<V: Column> Column for Option<V> {
    const KIND: Kind = V::KIND;

    fn from_value(value: Value) -> Result<Self, String> {
        if value.is_null() { Ok(None) } else { V::from_value(value).map(Some) }
    }
}

macro_rules! column {
    ($type:ty, $kind:expr, |$this:ident| $to:expr, |$value:ident| $from:expr) => {
        impl ToValue for $type {
            fn to_value(&self) -> Value {
                let $this = self;
                $to
            }
        }

        impl Column for $type {
            const KIND: Kind = $kind;

            fn from_value($value: Value) -> Result<Self, String> {
                $from
            }
        }
    };
}

fn integer(value: &Value) -> Option<i128> {
    match value {
        Value::Int(number) => Some(*number),
        Value::Bool(flag) => Some((*flag).into()),
        // The sum of integers is a decimal on the servers.
        Value::Decimal(digits) => digits.parse().ok(),
        _ => None,
    }
}

macro_rules! integers {
    ($($type:ty = $kind:ident($bits:literal)),+) => {$(
        impl Number for $type {}

        column!($type, Kind::$kind($bits), |it| Value::Int(i128::try_from(*it).unwrap_or(i128::MAX)), |value| {
            let number = integer(&value).and_then(|number| number.try_into().ok());
            number.ok_or_else(|| value.is_not(stringify!($type)))
        });
    )+};
}

integers! { i8 = Signed(8), i16 = Signed(16), i32 = Signed(32), i64 = Signed(64), isize = Signed(64) }
integers! { u8 = Unsigned(8), u16 = Unsigned(16), u32 = Unsigned(32), u64 = Unsigned(64), usize = Unsigned(64) }

fn parse<V: std::str::FromStr>(text: &str, expected: &str) -> Result<V, String> {
    text.parse().map_err(|_| text.to_value().is_not(expected))
}

#[expect(clippy::cast_possible_truncation, reason = "the nearest float is meant")]
fn narrow(wide: f64) -> Result<f32, String> {
    let narrow = wide as f32;
    if narrow.is_finite() == wide.is_finite() {
        Ok(narrow)
    } else {
        Err(wide.to_value().is_not("f32"))
    }
}

impl Number for f32 {}
impl Number for f64 {}

column!(f32, Kind::Float32, |it| Value::Float((*it).into()), |value| narrow(f64::from_value(
    value
)?));

column!(f64, Kind::Float64, |it| Value::Float(*it), |value| match value {
    Value::Float(number) => Ok(number),
    Value::Int(_) | Value::Decimal(_) => parse(&value.to_string(), "a number"),
    other => Err(other.is_not("a number")),
});

column!(bool, Kind::Bool, |it| Value::Bool(*it), |value| match integer(&value) {
    Some(0) => Ok(false),
    Some(1) => Ok(true),
    _ => Err(value.is_not("bool")),
});

column!(String, Kind::Text, |it| Value::Text(it.clone()), |value| value.into_text());

column!(char, Kind::Text, |it| Value::Text(it.to_string()), |value| parse(
    &value.into_text()?,
    "one character"
));

column!(Vec<u8>, Kind::Bytes, |it| Value::Bytes(it.clone()), |value| match value {
    Value::Bytes(bytes) => Ok(bytes),
    Value::Text(text) => Ok(text.into_bytes()),
    other => Err(other.is_not("bytes")),
});

#[cfg(feature = "chrono")]
column!(chrono::NaiveDate, Kind::Date, |it| Value::Date(*it), |value| match value {
    Value::Date(date) => Ok(date),
    other => parse(&other.to_string(), "a date"),
});

#[cfg(feature = "chrono")]
column!(chrono::DateTime<chrono::Utc>, Kind::Timestamp, |it| Value::Timestamp(*it), |value| {
    match value {
        Value::Timestamp(at) => Ok(at),
        // SQLite's own functions write UTC without a zone.
        other => format!("{other}Z").parse().or_else(|_| parse(&other.to_string(), "a time")),
    }
});

#[cfg(feature = "uuid")]
column!(uuid::Uuid, Kind::Uuid, |it| Value::Uuid(it.into_bytes()), |value| match &value {
    Value::Uuid(bytes) => Ok(Self::from_bytes(*bytes)),
    Value::Bytes(bytes) => Self::from_slice(bytes).map_err(|_| value.is_not("a UUID")),
    other => Err(other.is_not("a UUID")),
});

#[cfg(feature = "decimal")]
impl Number for rust_decimal::Decimal {}

#[cfg(feature = "decimal")]
column!(
    rust_decimal::Decimal,
    Kind::Decimal,
    |it| Value::Decimal(it.normalize().to_string()),
    |value| {
        Self::from_str_exact(&value.to_string()).map_err(|_| value.is_not("a decimal of 28 digits"))
    }
);
