//! Stores the values that serde or a migration fills in, when an index is built over them. A default such as the current
//! time differs at each read, so the record would otherwise never match its index entry again.

use bytes::Bytes;
use serde::{Deserialize, de::IgnoredAny};

use super::{
    Collection, envelope,
    schema::{Schema, Stored, declared_values},
};
use crate::db::DbError;

/// Returns the new stored form of a record; `None` if its index values follow from the one that it has.
pub(super) fn completed<T: Collection>(
    schema: &Schema<T>,
    found: &Stored<T>,
    stored: &[u8],
) -> Result<Option<Bytes>, DbError> {
    let is_current = found.header.version == schema.version;
    if is_current && !T::HAS_INDEXED_DEFAULTS {
        return Ok(None);
    }
    let values = declared_values(&found.record);
    let has_values = |form: &[u8]| {
        schema.record(&found.key, form).is_ok_and(|it| declared_values(&it) == values)
    };
    if is_current {
        let whole = schema.prepare(&found.record, found.header)?.value;
        let (_, known) = envelope::open(T::DESCRIPTOR.name, stored)?;
        let (_, all) = envelope::open(T::DESCRIPTOR.name, &whole)?;
        let merged =
            with_missing_fields(known, all).map(|it| envelope::with_header(&found.header, &it));
        if let Some(merged) = merged.filter(|merged| has_values(merged)) {
            return Ok(Some(merged));
        }
    }
    if has_values(stored) {
        return Ok(None);
    }
    Ok(Some(schema.prepare(&found.record, found.header)?.value))
}

/// Adds the fields of `all` that `known` does not have; `None` if there are none. The fields of `known` stay as they are,
/// also those that the type does not know, because an older release of the program may need them.
fn with_missing_fields(known: &[u8], all: &[u8]) -> Option<Vec<u8>> {
    let mut merged = fields(known)?;
    let mut missing = fields(all)?;
    missing.retain(|(name, _)| merged.iter().all(|(other, _)| other != name));
    if missing.is_empty() {
        return None;
    }
    merged.append(&mut missing);
    let mut map = vec![MAP_16];
    map.extend(u16::try_from(merged.len()).ok()?.to_be_bytes());
    merged.into_iter().for_each(|(_, bytes)| map.extend_from_slice(bytes));
    Some(map)
}

/// The marker of a `MessagePack` map whose length has two bytes.
const MAP_16: u8 = 0xde;

/// Splits a `MessagePack` map into the name of each field, and the bytes of its name and value.
fn fields(map: &[u8]) -> Option<Vec<(String, &[u8])>> {
    let (count, mut rest) = match map {
        [marker @ 0x80..=0x8f, rest @ ..] => (u16::from(marker - 0x80), rest),
        [MAP_16, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
        _ => return None,
    };
    let mut fields = Vec::new();
    for _ in 0..count {
        let mut reader = rmp_serde::Deserializer::new(rest);
        let name = String::deserialize(&mut reader).ok()?;
        IgnoredAny::deserialize(&mut reader).ok()?;
        let (field, after) = rest.split_at_checked(rest.len() - reader.into_inner().len())?;
        fields.push((name, field));
        rest = after;
    }
    Some(fields)
}
