//! A field of a table as a value, which knows how the field is stored.

use std::marker::PhantomData;

use serde::{
    Serialize,
    de::{DeserializeOwned, IntoDeserializer as _},
};

use super::{Column, ColumnInfo, Kind, Table, Value};
use crate::{
    error::{Result, SqlError},
    round_trip::{describe, lost_path},
};

/// A field of the table `T` with values of type `V`, such as `Order::TOTAL`. For an `Option`, `V` is the type inside.
#[derive(Debug)]
pub struct Field<T, V> {
    pub(crate) position: usize,
    kind: Kind,
    encode: fn(&V) -> Result<Value, String>,
    decode: fn(Value) -> Result<V, String>,
    table: PhantomData<fn() -> T>,
}

impl<T, V> Clone for Field<T, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T, V> Copy for Field<T, V> {}

/// Describes a field that has a column type.
pub const fn native_field<T, V: Column>(position: usize) -> Field<T, V> {
    let encode = |value: &V| match value.to_value() {
        Value::Null(_) => Err("`Some(None)` would be read as `None`".to_owned()),
        value => Ok(value),
    };
    Field { position, kind: V::KIND, encode, decode: V::from_value, table: PhantomData }
}

/// Describes a field with `#[column(text)]`.
pub const fn text_field<T, V: Serialize + DeserializeOwned>(position: usize) -> Field<T, V> {
    let encode = |value: &V| match serde_json::to_value(value) {
        Ok(serde_json::Value::String(text)) => Ok(Value::Text(text)),
        Ok(_) => Err("serde does not write the value as a string: use #[column(json)]".to_owned()),
        Err(error) => Err(error.to_string()),
    };
    let decode = |value: Value| {
        let decoded = match value {
            // The key of a deleted record has the position of an enum's variant.
            Value::Int(_) => V::deserialize(u32::from_value(value)?.into_deserializer()),
            text => serde_json::from_value(text.into_text()?.into()),
        };
        decoded.map_err(|error| error.to_string())
    };
    Field { position, kind: Kind::Text, encode, decode, table: PhantomData }
}

/// Describes a field with `#[column(json)]`.
pub const fn json_field<T, V: Serialize + DeserializeOwned>(position: usize) -> Field<T, V> {
    let encode = |value: &V| to_json(value, &[]).map(Value::Json);
    let decode =
        |value: Value| serde_json::from_str(&value.into_text()?).map_err(|it| it.to_string());
    Field { position, kind: Kind::Json, encode, decode, table: PhantomData }
}

/// Writes a value as JSON, unless it would not be read back. The top-level fields in `computed` are exempt.
pub(crate) fn to_json<V: Serialize + DeserializeOwned>(
    value: &V,
    computed: &[&str],
) -> Result<String, String> {
    let json = serde_json::to_string(value).map_err(|error| error.to_string())?;
    let read: V = serde_json::from_str(&json)
        .map_err(|error| format!("its JSON cannot be read back: {error}"))?;
    // serde_json writes NaN as null, which an `Option` reads as `None`. In MessagePack the two differ in length.
    let packed_len = |value: &V| rmp_serde::to_vec(value).ok().map(|bytes| bytes.len());
    if json.contains("null") && packed_len(value) != packed_len(&read) {
        return Err(
            "its JSON is read back as another value: JSON has no NaN or infinity".to_owned()
        );
    }
    let again = serde_json::to_string(&read).unwrap_or_else(|_| json.clone());
    if let Some(path) = lost_path(&json, &again, computed) {
        return Err(format!(
            "serde does not read {} back. Rename a field in both directions, replace a nested `skip_deserializing` with `skip`, and normalise a value before you write it",
            describe(&path)
        ));
    }
    Ok(json)
}

#[doc(hidden)]
impl<T: Table, V> Field<T, V> {
    pub const fn kind(self) -> Kind {
        self.kind
    }

    pub(crate) fn column(self) -> &'static ColumnInfo {
        T::table_info().column(self.position)
    }

    fn named(self, error: SqlError) -> SqlError {
        error.about(self.column()).about(T::table_info())
    }

    pub fn encode(self, value: &V) -> Result<Value> {
        (self.encode)(value).map_err(|reason| self.named(SqlError::invalid(reason)))
    }

    pub fn encode_option(self, value: Option<&V>) -> Result<Value> {
        value.map_or(Ok(Value::Null(self.kind)), |value| self.encode(value))
    }

    pub fn decode(self, value: Option<Value>) -> Result<V> {
        (self.decode)(value.unwrap_or(Value::NULL))
            .map_err(|reason| self.named(SqlError::mismatch(reason)))
    }

    pub fn decode_option(self, value: Option<Value>) -> Result<Option<V>> {
        value.filter(|value| !value.is_null()).map(|value| self.decode(Some(value))).transpose()
    }
}
