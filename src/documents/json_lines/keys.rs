//! Reads a key and its value from a line: `{"key": .., "value": ..}`.

use prkdb_types::{
    headers::{TTL_MS, Ttl, TtlText},
    limits::MAX_TTL_MS,
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use crate::{
    envelope::{Header, Record},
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
    #[serde(default)]
    ttl_ms: Option<Integer<u64>>,
    // `scan` prints it, too.
    #[serde(default, rename = "schema")]
    _schema: IgnoredAny,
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

pub(super) fn ttl_header(ttl_ms: u64) -> Result<Header, String> {
    if ttl_ms > MAX_TTL_MS {
        return Err(format!("'ttl_ms' is {ttl_ms}, limit {MAX_TTL_MS}"));
    }
    Ok((TTL_MS.to_owned(), Some(TtlText::new(Ttl::Ms(ttl_ms)).as_bytes().to_vec())))
}

pub(super) fn parse(line: &[u8]) -> Result<Record, String> {
    let line: Line<'_> = serde_json::from_slice(line).map_err(|error| wrong(line, &error))?;
    let key = json::key(line.key, line.key_b64)?.ok_or("no field 'key' or 'key_b64'")?;
    let ttl_ms = line.ttl_ms.map(|number| number.0);
    let value = match line.op {
        Operation::Put => json::value(line.value, line.value_b64)?,
        Operation::Delete if ttl_ms.is_some() => {
            return Err("'delete' takes no 'ttl_ms'".to_owned());
        }
        Operation::Delete if line.value.is_some() || line.value_b64.is_some() => {
            return Err("'delete' takes no value".to_owned());
        }
        Operation::Delete => None,
    };
    if value.is_none() && ttl_ms.is_some() {
        return Err("a value of null deletes the key, and takes no 'ttl_ms'".to_owned());
    }
    let headers = ttl_ms.map(ttl_header).transpose()?.into_iter().collect();
    Ok(Record { key: Some(key), value, headers, ..Record::default() })
}
