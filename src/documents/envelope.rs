//! Reads an event from a line of JSON, in the format of `consume -o ndjson`.

use prkdb_types::headers::{TTL_MS, Ttl, TtlText};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use super::{
    json_value::{self, base64, present, value_bytes, wrong},
    lenient::Integer,
    timestamp::{Timestamp, TimestampFormat},
};

/// Numbers of milliseconds that can be neither seconds nor a date such as 20240601103000.
const CLEAR_MS: std::ops::Range<u64> = 10_u64.pow(10)..10_u64.pow(13);

/// Name and value of a header. Kafka's clients can write one without a value.
pub type Header = (String, Option<Vec<u8>>);

/// A record to store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Key; `None` for an event without a key.
    pub key: Option<Vec<u8>>,
    /// Value; `None` deletes the key.
    pub value: Option<Vec<u8>>,
    /// Headers, in order.
    pub headers: Vec<Header>,
    /// Timestamp in milliseconds since 1970, if the record has one.
    pub timestamp_ms: Option<i64>,
    /// Partition, if the record names one.
    pub partition: Option<u32>,
    /// A command printed the record, so `partition` refers to the collection that it was read from.
    pub is_printed: bool,
    /// A command printed the value as one that does not expire.
    pub is_lasting: bool,
    /// The timestamp has no zone, and was read as UTC.
    pub lacks_zone: bool,
}

impl Record {
    /// Creates a record with a key and a value.
    pub fn new(key: Vec<u8>, value: Vec<u8>) -> Self {
        Self { key: Some(key), value: Some(value), ..Self::default() }
    }

    /// Creates a record without a key.
    pub fn event(value: Vec<u8>) -> Self {
        Self { value: Some(value), ..Self::default() }
    }

    /// Sets the timestamp.
    #[must_use]
    pub fn at(self, time: Option<Timestamp>) -> Self {
        let lacks_zone = time.is_some_and(|time| time.lacks_zone);
        Self { timestamp_ms: time.map(|time| time.ms), lacks_zone, ..self }
    }

    /// Adds the header that exempts a lasting value from the default time to live of a collection.
    pub fn override_default_ttl(&mut self) {
        if std::mem::take(&mut self.is_lasting) {
            self.headers.push(ttl_header(Ttl::Never));
        }
    }

    /// Returns the size of key, value and headers.
    pub fn payload(&self) -> usize {
        let headers = self
            .headers
            .iter()
            .map(|(name, value)| name.len() + value.as_ref().map_or(0, Vec::len));
        self.key.as_ref().map_or(0, Vec::len)
            + self.value.as_ref().map_or(0, Vec::len)
            + headers.sum::<usize>()
    }
}

/// Returns the header that states a time to live.
pub fn ttl_header(ttl: Ttl) -> Header {
    (TTL_MS.to_owned(), Some(TtlText::new(ttl).as_bytes().to_vec()))
}

/// Returns whether the field `schema` of a line shows that a command printed it.
pub(crate) fn is_own_schema(schema: Option<&RawValue>) -> bool {
    schema.is_some_and(|schema| schema.get().starts_with("\"prkdb."))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Envelope<'a> {
    #[serde(default)]
    key: Option<String>,
    #[serde(default)]
    key_b64: Option<String>,
    #[serde(default, borrow, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    #[serde(default)]
    value_b64: Option<String>,
    #[serde(default)]
    headers: Option<Vec<(String, Option<String>)>>,
    #[serde(default)]
    headers_b64: Option<Vec<(String, Option<String>)>>,
    #[serde(default, borrow)]
    timestamp: Option<&'a RawValue>,
    #[serde(default)]
    partition: Option<Integer<u32>>,
    // `consume` prints it, too.
    #[serde(default, borrow)]
    schema: Option<&'a RawValue>,
    #[serde(default, rename = "collection")]
    _collection: IgnoredAny,
    #[serde(default, rename = "offset")]
    _offset: IgnoredAny,
}

/// Parses a line. Without a format, its timestamp is ignored.
pub fn parse(line: &[u8], format: Option<&TimestampFormat>) -> Result<Record, String> {
    let read = serde_json::from_slice(line);
    let line: Envelope<'_> = read.map_err(|error| wrong(line, &error))?;
    let key = json_value::key(line.key, line.key_b64)?;
    let value = json_value::value(line.value, line.value_b64)?;
    let headers = match (line.headers, line.headers_b64) {
        (Some(_), Some(_)) => return Err("both 'headers' and 'headers_b64'".to_owned()),
        (Some(headers), None) => {
            headers.into_iter().map(|(name, value)| (name, value.map(String::into_bytes))).collect()
        }
        (None, Some(headers)) => decoded(headers)?,
        (None, None) => Vec::new(),
    };
    let is_printed = is_own_schema(line.schema);
    let time = line.timestamp.zip(format).map(|(value, format)| match format {
        TimestampFormat::Auto if is_printed => printed_timestamp(value),
        _ => timestamp(value, format),
    });
    let partition = line.partition.map(|number| number.0);
    Ok(Record { key, value, headers, partition, is_printed, ..Record::default() }
        .at(time.transpose()?))
}

/// With `--time epoch-ms`, a command prints milliseconds with any number of digits. But a script may have replaced them with
/// seconds.
fn printed_timestamp(value: &RawValue) -> Result<Timestamp, String> {
    match value.get().trim_matches('"').parse::<i64>() {
        Ok(ms) if ms == 0 || CLEAR_MS.contains(&ms.unsigned_abs()) => Ok(Timestamp::exact(ms)),
        Ok(number) if number.unsigned_abs() < CLEAR_MS.start => Err(format!(
            "timestamp {number} could be seconds or milliseconds; print the records without --time epoch-ms, or load \
             seconds with produce --timestamp-format %s"
        )),
        _ => timestamp(value, &TimestampFormat::Auto),
    }
}

pub fn decoded(headers: Vec<(String, Option<String>)>) -> Result<Vec<Header>, String> {
    let one = |(name, value): (String, Option<String>)| {
        let value =
            value.map(|value| base64(&format!("headers_b64 '{name}'"), &value)).transpose()?;
        Ok((name, value))
    };
    headers.into_iter().map(one).collect()
}

/// Parses a timestamp: a string or a number.
pub fn timestamp(value: &RawValue, format: &TimestampFormat) -> Result<Timestamp, String> {
    format.read(&value_bytes(value)?)
}
