//! Reads the JSON lines that `get`, `scan`, `watch` and `consume` print, and the same rows of the HTTP API.

use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use super::keys;
use crate::{
    envelope::{self, Record},
    json_value::{self as json, present},
};

/// The fields that a record needs. The schema says what the others are, so they can be ignored.
#[derive(Deserialize)]
struct Printed<'a> {
    schema: String,
    #[serde(rename = "type")]
    event_type: Option<String>,
    found: Option<bool>,
    key: Option<String>,
    key_b64: Option<String>,
    #[serde(default, borrow, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    value_b64: Option<String>,
    #[serde(default, borrow, deserialize_with = "present")]
    ttl_ms: Option<&'a RawValue>,
    /// The size of a value that a preview has cut.
    value_bytes: Option<IgnoredAny>,
}

/// Handles a line that a format has refused for the reason `why`: returns its record if a command printed it. Any other
/// line with an unknown field is probably an ordinary JSON object, and gets `hint`.
pub(super) fn or_printed(line: &[u8], why: String, hint: &str) -> Result<Record, String> {
    if !why.starts_with("unknown field") {
        return Err(why);
    }
    let Ok(printed) = serde_json::from_slice::<Printed<'_>>(line) else { return Err(why + hint) };
    match printed.schema.as_str() {
        "prkdb.get/1" | "prkdb.scan/1" | "prkdb.watch/1" => printed.record(),
        "prkdb.consume/1" => as_put(envelope::parse(line, None)?),
        _ => Err(why + hint),
    }
}

/// Returns the put of an event's key, without its time and partition.
pub(super) fn as_put(Record { key, value, headers, .. }: Record) -> Result<Record, String> {
    let key = key.ok_or("the record has no key")?;
    Ok(Record { key: Some(key), value, headers, ..Record::default() })
}

impl Printed<'_> {
    fn record(self) -> Result<Record, String> {
        if self.value_bytes.is_some() {
            return Err("the value is only a preview: read it again without 'preview'".to_owned());
        }
        // `get --default` prints a value for a key that was not found.
        let has_value = self.value.is_some() || self.value_b64.is_some();
        let value = match (self.event_type.as_deref(), self.found) {
            (_, Some(false)) if !has_value => {
                return Err("the key was not found, and has no value".to_owned());
            }
            (None | Some("put"), _) => json::value(self.value, self.value_b64)?,
            (Some("delete" | "expired"), _) => None,
            (Some(other), _) => return Err(format!("an event of type '{other}' changes no key")),
        };
        let key = json::key(self.key, self.key_b64)?.ok_or("no field 'key' or 'key_b64'")?;
        keys::record(key, value, self.ttl_ms, true)
    }
}
