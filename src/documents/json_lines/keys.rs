//! Reads a key and its value from a line: `{"key": .., "value": ..}`.

use prkdb_types::{headers::Ttl, limits::MAX_TTL_MS};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use crate::{
    envelope::{Record, is_own_schema, ttl_header},
    json_value::{self as json, present, wrong},
    lenient::Integer,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    #[serde(default)]
    key: Option<String>,
    #[serde(default)]
    key_b64: Option<String>,
    #[serde(default, borrow, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    #[serde(default)]
    value_b64: Option<String>,
    #[serde(default)]
    op: Operation,
    #[serde(default, borrow, deserialize_with = "present")]
    ttl_ms: Option<&'a RawValue>,
    // `scan` prints it, too.
    #[serde(default, borrow)]
    schema: Option<&'a RawValue>,
    #[serde(default, rename = "version")]
    _version: IgnoredAny,
    #[serde(default, rename = "partition")]
    _partition: IgnoredAny,
    #[serde(default, rename = "timestamp")]
    _timestamp: IgnoredAny,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Operation {
    #[default]
    Put,
    Delete,
}

/// Parses the field `ttl_ms`; `None` if it is missing or null.
fn ttl(field: Option<&RawValue>) -> Result<Option<Ttl>, String> {
    let ttl_ms = match field.map(RawValue::get) {
        None | Some("null") => return Ok(None),
        Some("\"never\"") => return Ok(Some(Ttl::Never)),
        Some(text) => serde_json::from_str::<Integer<u64>>(text),
    };
    match ttl_ms {
        Ok(Integer(ttl_ms)) if ttl_ms <= MAX_TTL_MS => Ok(Some(Ttl::Ms(ttl_ms))),
        Ok(Integer(ttl_ms)) => Err(format!("'ttl_ms' is {ttl_ms}, limit {MAX_TTL_MS}")),
        Err(_) => Err("'ttl_ms' must be an integer that is not negative, or \"never\"".to_owned()),
    }
}

/// Returns the record of a key. In a line that a command printed, a `ttl_ms` of null means that the value does not
/// expire. In other lines it means that the collection decides.
pub(super) fn record(
    key: Vec<u8>,
    value: Option<Vec<u8>>,
    ttl_ms: Option<&RawValue>,
    is_printed: bool,
) -> Result<Record, String> {
    let ttl = ttl(ttl_ms)?;
    let is_lasting = is_printed && value.is_some() && ttl_ms.is_some() && ttl.is_none();
    let headers = ttl.map(ttl_header).into_iter().collect();
    Ok(Record { key: Some(key), value, headers, is_printed, is_lasting, ..Record::default() })
}

pub(super) fn parse(line: &[u8]) -> Result<Record, String> {
    let line: Line<'_> = serde_json::from_slice(line).map_err(|error| wrong(line, &error))?;
    let key = json::key(line.key, line.key_b64)?.ok_or("no field 'key' or 'key_b64'")?;
    let ttl_ms = line.ttl_ms.filter(|field| field.get() != "null");
    let value = match line.op {
        Operation::Put => json::value(line.value, line.value_b64)?,
        Operation::Delete if ttl_ms.is_some() => {
            return Err("'delete' cannot be combined with 'ttl_ms'".to_owned());
        }
        Operation::Delete if line.value.is_some() || line.value_b64.is_some() => {
            return Err("'delete' cannot be combined with a value".to_owned());
        }
        Operation::Delete => None,
    };
    if value.is_none() && ttl_ms.is_some() {
        return Err(
            "a value of null deletes the key, and cannot be combined with 'ttl_ms'".to_owned()
        );
    }
    record(key, value, line.ttl_ms, is_own_schema(line.schema))
}
