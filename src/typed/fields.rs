//! The top-level fields of a stored record, which releases of a program with different types share.

use std::cell::Cell;

use rmp_serde::decode::Error;
use serde::{
    Deserialize as _, Deserializer,
    de::{DeserializeOwned, IgnoredAny, Visitor},
};

use super::decode::{self, marker};

#[derive(Clone, Copy)]
pub(super) struct Field<'b> {
    pub(super) name: &'b str,
    /// The encoded name and value.
    pub(super) bytes: &'b [u8],
    value_len: usize,
}

impl<'b> Field<'b> {
    /// Returns the encoded value.
    pub(super) fn value(&self) -> &'b [u8] {
        self.bytes.split_at(self.bytes.len() - self.value_len).1
    }

    /// Returns the encoded name.
    pub(super) fn key(&self) -> &'b [u8] {
        self.bytes.split_at(self.bytes.len() - self.value_len).0
    }

    pub(super) fn is_null(&self) -> bool {
        self.value() == [marker::NIL]
    }
}

/// Splits a `MessagePack` map into its fields; `None` for anything else.
pub(super) fn split(map: &[u8]) -> Option<Vec<Field<'_>>> {
    let (count, mut rest) = match map {
        [marker @ 0x80..=0x8f, rest @ ..] => (u16::from(marker - 0x80), rest),
        [marker::MAP_16, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
        _ => return None,
    };
    let mut fields = Vec::with_capacity(count.into());
    for _ in 0..count {
        let (name, value) = decode::split_text(rest)?;
        let mut reader = rmp_serde::Deserializer::new(value);
        IgnoredAny::deserialize(&mut reader).ok()?;
        let (bytes, after) = rest.split_at_checked(rest.len() - reader.into_inner().len())?;
        let value_len = value.len() - after.len();
        fields.push(Field { name: str::from_utf8(name).ok()?, bytes, value_len });
        rest = after;
    }
    Some(fields)
}

pub(super) fn join(fields: &[Field<'_>]) -> Option<Vec<u8>> {
    let mut map = map_head(fields.len())?;
    fields.iter().for_each(|field| map.extend_from_slice(field.bytes));
    Some(map)
}

/// Returns the beginning of a map with this many fields.
pub(super) fn map_head(count: usize) -> Option<Vec<u8>> {
    Some(match u16::try_from(count).ok()?.to_be_bytes() {
        [0, small @ 0..16] => vec![0x80 + small],
        [high, low] => vec![marker::MAP_16, high, low],
    })
}

/// Returns the names that a type reads, with their aliases; `None` if it does not list them, as with `flatten`.
pub(super) fn accepted_names<T: DeserializeOwned>() -> Option<&'static [&'static str]> {
    let names = Cell::new(None);
    let _always_fails = T::deserialize(NameProbe(&names));
    names.get()
}

/// A deserializer without data, which records the names that a struct passes to it.
struct NameProbe<'n>(&'n Cell<Option<&'static [&'static str]>>);

impl<'de> Deserializer<'de> for NameProbe<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::OutOfRange)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.set(Some(names));
        self.deserialize_any(visitor)
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// Adds the fields of `all` that `stored` has under none of their names; `None` if there are none.
pub(super) fn with_missing<T: DeserializeOwned>(stored: &[u8], all: &[u8]) -> Option<Vec<u8>> {
    let stored = split(stored)?;
    let mut missing = split(all)?;
    let mut aliases = stored.clone();
    aliases.retain(|field| missing.iter().all(|other| other.name != field.name));
    missing.retain(|field| {
        stored.iter().all(|other| other.name != field.name)
            && !aliases.iter().any(|alias| are_aliases::<T>(*field, *alias))
    });
    (!missing.is_empty()).then(|| join(&[stored, missing].concat()))?
}

/// Reads a record again that has a field under both its name and its alias, as it can after a rollback. The first entry
/// counts, because an update puts the newest change first.
#[cold]
pub(super) fn read_without_duplicates<T: DeserializeOwned>(
    map: &[u8],
    error: Error,
) -> Result<T, Error> {
    let Some(fields) = split(map).filter(|_| is_duplicate(&error)) else { return Err(error) };
    let mut kept: Vec<Field<'_>> = Vec::new();
    for field in fields {
        if !kept.iter().any(|earlier| are_aliases::<T>(*earlier, field)) {
            kept.push(field);
        }
    }
    decode::read(&join(&kept).ok_or(error)?)
}

/// Returns whether a type reads two entries into the same field. Serde reveals that only by refusing them.
fn are_aliases<T: DeserializeOwned>(one: Field<'_>, other: Field<'_>) -> bool {
    let is_refused = |fields: &[Field<'_>]| {
        join(fields).is_some_and(|map| decode::read::<T>(&map).is_err_and(|it| is_duplicate(&it)))
    };
    // An entry that is refused alone has the duplicate in a nested struct.
    is_refused(&[one, other]) && !is_refused(&[one]) && !is_refused(&[other])
}

/// `rmp-serde` keeps only the text of serde's errors.
fn is_duplicate(error: &Error) -> bool {
    matches!(error, Error::Syntax(text) if text.starts_with("duplicate field"))
}
