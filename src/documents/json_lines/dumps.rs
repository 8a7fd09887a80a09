//! Reads the records that `kcat -J` and `rpk topic consume` print.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use crate::{
    envelope::{Header, Record},
    json_value::{value_bytes, wrong},
};

/// The fields of both tools. rpk leaves out a missing key or value, and kcat prints `null`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Dumped<'a> {
    #[serde(rename = "topic")]
    _topic: IgnoredAny,
    #[serde(rename = "offset")]
    _offset: u64,
    partition: u32,
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    #[serde(borrow, alias = "payload")]
    value: Option<&'a RawValue>,
    #[serde(alias = "ts")]
    timestamp: Option<i64>,
    #[serde(default, deserialize_with = "headers")]
    headers: Vec<Header>,
    /// `rpk --meta-only` prints it in place of the value.
    value_size: Option<u64>,
    #[serde(default, rename = "tstype")]
    _timestamp_type: IgnoredAny,
    #[serde(default, rename = "broker")]
    _broker: IgnoredAny,
}

/// Returns whether a text begins with a record of one of the tools.
pub fn is_dump(text: &[u8]) -> bool {
    Dumped::deserialize(&mut serde_json::Deserializer::from_slice(text)).is_ok()
}

pub(super) fn parse(line: &[u8]) -> Result<Record, String> {
    let dumped: Dumped<'_> = serde_json::from_slice(line).map_err(|error| wrong(line, &error))?;
    if dumped.value_size.is_some() {
        return Err("the record has no value: dump it again without --meta-only".to_owned());
    }
    if has_replaced_bytes(line) {
        return Err("the dump has \\ufffd in place of bytes that are not UTF-8: \
                    copy binary records with a Kafka client"
            .to_owned());
    }
    let key = dumped.key.map(value_bytes).transpose()?;
    Ok(Record {
        // The producers of the topic may have hashed keys in another way than the collection does.
        partition: key.is_none().then_some(dumped.partition),
        key,
        value: dumped.value.map(value_bytes).transpose()?,
        headers: dumped.headers,
        timestamp_ms: dumped.timestamp.filter(|ms| *ms >= 0),
        ..Record::default()
    })
}

/// rpk writes this escape for an invalid byte, and a real U+FFFD as it is.
fn has_replaced_bytes(line: &[u8]) -> bool {
    let mut bytes = line.iter();
    while bytes.any(|byte| *byte == b'\\') {
        if bytes.as_slice().starts_with(b"ufffd") {
            return true;
        }
        bytes.next();
    }
    false
}

fn headers<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<Header>, D::Error> {
    json.deserialize_any(Headers)
}

/// Reads `[{"key": k, "value": v}]`, `[k, v]` and `{k: v}`. Order and repeated names are kept.
struct Headers;

#[derive(Deserialize)]
#[serde(untagged)]
enum Element {
    Name(String),
    Pair { key: String, value: Option<String> },
}

impl<'de> Visitor<'de> for Headers {
    type Value = Vec<Header>;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("a list of headers")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut headers = Vec::new();
        while let Some(element) = list.next_element()? {
            let (name, value) = match element {
                Element::Pair { key, value } => (key, value),
                Element::Name(name) => {
                    (name, list.next_element()?.ok_or_else(|| A::Error::missing_field("value"))?)
                }
            };
            headers.push((name, value.map(String::into_bytes)));
        }
        Ok(headers)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut headers = Vec::new();
        while let Some((name, value)) = map.next_entry::<String, Option<String>>()? {
            headers.push((name, value.map(String::into_bytes)));
        }
        Ok(headers)
    }
}
