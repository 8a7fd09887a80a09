//! Reads JSON objects from lines. The line is the value, and two of its fields can be the key and the timestamp.

use std::{collections::BTreeMap, fmt};

use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::{
    envelope::{Record, timestamp},
    json_value::{value_bytes, wrong},
    timestamp::TimestampFormat,
};

/// Fields to read.
#[derive(Clone, Debug, Default)]
pub struct ObjectFields {
    /// Name of the field with the key.
    pub key: Option<String>,
    /// Name of the field with the timestamp.
    pub timestamp: Option<String>,
    /// Format of the timestamp.
    pub format: TimestampFormat,
}

pub(super) fn parse(line: &[u8], fields: &ObjectFields) -> Result<Record, String> {
    let mut json = serde_json::Deserializer::from_slice(line);
    let found = Wanted(fields).deserialize(&mut json).map_err(|error| wrong(line, &error))?;
    json.end().map_err(|error| wrong(line, &error))?;
    let missing = |name: &str| format!("no field '{name}'");
    let key = match &fields.key {
        Some(name) => {
            match found.key.or_else(|| nested(line, name)).ok_or_else(|| missing(name))? {
                value if value.get() == "null" => None,
                value => Some(value_bytes(value)?),
            }
        }
        None => None,
    };
    let time = match &fields.timestamp {
        Some(name) => {
            let value =
                found.timestamp.or_else(|| nested(line, name)).ok_or_else(|| missing(name))?;
            Some(timestamp(value, &fields.format)?)
        }
        None => None,
    };
    let value = Some(line.trim_ascii().to_vec());
    Ok(Record { key, value, ..Record::default() }.at(time))
}

/// Finds a field inside of other fields, by a path such as `_id.$oid`.
fn nested<'a>(line: &'a [u8], path: &str) -> Option<&'a RawValue> {
    path.split('.').try_fold(serde_json::from_slice::<&RawValue>(line).ok()?, |object, name| {
        serde_json::from_str::<BTreeMap<String, &RawValue>>(object.get()).ok()?.remove(name)
    })
}

/// Fields that were found.
#[derive(Default)]
struct Found<'de> {
    key: Option<&'de RawValue>,
    timestamp: Option<&'de RawValue>,
}

/// Finds the fields in an object; the rest is only validated.
struct Wanted<'a>(&'a ObjectFields);

impl<'de> DeserializeSeed<'de> for Wanted<'_> {
    type Value = Found<'de>;

    fn deserialize<D: serde::Deserializer<'de>>(self, json: D) -> Result<Found<'de>, D::Error> {
        json.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Wanted<'_> {
    type Value = Found<'de>;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Found<'de>, A::Error> {
        let mut found = Found::default();
        while let Some(uses) = map.next_key_seed(Name(self.0))? {
            if uses == (Uses { key: false, timestamp: false }) {
                map.next_value::<IgnoredAny>()?;
                continue;
            }
            let value = map.next_value::<&RawValue>()?;
            found.key = if uses.key { Some(value) } else { found.key };
            found.timestamp = if uses.timestamp { Some(value) } else { found.timestamp };
        }
        Ok(found)
    }
}

/// Role of a field.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Uses {
    key: bool,
    timestamp: bool,
}

/// Compares the name of a field without copying it.
struct Name<'a>(&'a ObjectFields);

impl<'de> DeserializeSeed<'de> for Name<'_> {
    type Value = Uses;

    fn deserialize<D: serde::Deserializer<'de>>(self, json: D) -> Result<Uses, D::Error> {
        json.deserialize_str(self)
    }
}

impl Visitor<'_> for Name<'_> {
    type Value = Uses;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("a name")
    }

    fn visit_str<E>(self, name: &str) -> Result<Uses, E> {
        let is = |field: &Option<String>| field.as_deref() == Some(name);
        Ok(Uses { key: is(&self.0.key), timestamp: is(&self.0.timestamp) })
    }
}
