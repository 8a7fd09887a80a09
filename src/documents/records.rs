//! Records as JSON, and the offsets that appended records got.

use base64::{display::Base64Display, engine::general_purpose::STANDARD};
use prkdb_client::{FetchedBatch, RecordView};
use serde::{
    Serialize, Serializer,
    ser::{SerializeMap as _, SerializeSeq as _, SerializeTuple as _},
};

use super::{
    Listing,
    cell::{Cell, Column, Kind, TimeStyle},
    json_text::JsonLine,
};

pub const RECORDS: Listing = Listing {
    schema: "prkdb.consume/1",
    columns: &[
        Column::new("PARTITION", "partition", Kind::Number),
        Column::new("OFFSET", "offset", Kind::Number),
        Column::new("TIMESTAMP", "timestamp", Kind::Time),
        Column::new("KEY", "key", Kind::Bytes),
        Column::new("VALUE", "value", Kind::Bytes),
        Column::new("COLLECTION", "collection", Kind::Text),
        Column::new("HEADERS", "headers", Kind::Text),
    ],
    empty: "(no records)",
};

/// Columns of [`RECORDS`] that formats other than JSON show by default.
pub const RECORDS_SHOWN: usize = 5;

/// Content of each column.
pub const FIELDS: [Field; RECORDS.columns.len()] = [
    Field::Partition,
    Field::Offset,
    Field::Timestamp,
    Field::Key,
    Field::Value,
    Field::Collection,
    Field::Headers,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Partition,
    Offset,
    Timestamp,
    Key,
    Value,
    Collection,
    Headers,
}

/// A record with its collection and partition.
#[derive(Clone, Copy)]
pub struct Shown<'a> {
    pub collection: &'a str,
    pub partition: u32,
    pub record: &'a RecordView<'a>,
    pub time: TimeStyle,
}

impl Shown<'_> {
    /// Adds the members of [`AsObject`] to a line.
    pub fn add_to_line(&self, line: &mut JsonLine<'_>, fields: &[Field]) {
        let Self { collection, partition, record, time } = *self;
        for field in fields {
            match field {
                Field::Partition => line.name("partition", "").number(partition),
                Field::Offset => line.name("offset", "").number(record.offset),
                Field::Timestamp if time == TimeStyle::EpochMs => {
                    line.name("timestamp", "").number(record.timestamp_ms);
                }
                Field::Timestamp => {
                    line.name("timestamp", "")
                        .text(&time.text_in(record.timestamp_ms, &mut [0; 24]));
                }
                Field::Key => line.bytes("key", record.key),
                Field::Value => line.bytes("value", record.value),
                Field::Collection => line.name("collection", "").text(collection),
                Field::Headers => {
                    let (name, headers) = Headers::of(record);
                    line.name(name, "").value(&headers);
                }
            }
        }
    }
}

/// A record as a JSON object.
pub struct AsObject<'a> {
    pub schema: Option<&'static str>,
    pub fields: &'a [Field],
    pub shown: Shown<'a>,
    /// A longer value is cut, and `value_bytes` has its size.
    pub preview: usize,
}

impl<'a> AsObject<'a> {
    /// Returns all fields of a record, with its time in UTC.
    pub fn new(
        schema: Option<&'static str>,
        batch: &'a FetchedBatch,
        record: &'a RecordView<'a>,
        preview: usize,
    ) -> Self {
        let shown = Shown {
            collection: batch.collection(),
            partition: batch.partition,
            record,
            time: TimeStyle::Utc,
        };
        Self { schema, fields: &FIELDS, shown, preview }
    }
}

impl Serialize for AsObject<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Shown { collection, partition, record, time } = self.shown;
        let mut map = serializer.serialize_map(None)?;
        if let Some(schema) = self.schema {
            map.serialize_entry("schema", schema)?;
        }
        for field in self.fields {
            match field {
                Field::Partition => map.serialize_entry("partition", &partition)?,
                Field::Offset => map.serialize_entry("offset", &record.offset)?,
                Field::Timestamp if time == TimeStyle::EpochMs => {
                    map.serialize_entry("timestamp", &record.timestamp_ms)?;
                }
                Field::Timestamp => {
                    let mut buffer = [0; 24];
                    let text = time.text_in(record.timestamp_ms, &mut buffer);
                    map.serialize_entry("timestamp", &*text)?;
                }
                Field::Key => bytes_entry(&mut map, ("key", "key_b64"), record.key)?,
                Field::Value => {
                    let shown = record.value.map(|value| preview(value, self.preview));
                    bytes_entry(&mut map, ("value", "value_b64"), shown)?;
                    if let Some(cut) = record.value.filter(|value| value.len() > self.preview) {
                        map.serialize_entry("value_bytes", &cut.len())?;
                    }
                }
                Field::Collection => map.serialize_entry("collection", collection)?,
                Field::Headers => {
                    let (name, headers) = Headers::of(record);
                    map.serialize_entry(name, &headers)?;
                }
            }
        }
        map.end()
    }
}

/// Writes text if the bytes are UTF-8, else base64 under the other name, and null for `None`.
fn bytes_entry<M: serde::ser::SerializeMap>(
    map: &mut M,
    (name, name_b64): (&'static str, &'static str),
    bytes: Option<&[u8]>,
) -> Result<(), M::Error> {
    match bytes.map(std::str::from_utf8) {
        None => map.serialize_entry(name, &()),
        Some(Ok(text)) => map.serialize_entry(name, text),
        Some(Err(_)) => map.serialize_entry(name_b64, &AsBase64(bytes.unwrap_or_default())),
    }
}

struct AsBase64<'a>(&'a [u8]);

impl Serialize for AsBase64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Base64Display::new(self.0, &STANDARD))
    }
}

/// `[["name", "value"]]`.
struct Headers<'a> {
    record: &'a RecordView<'a>,
    is_text: bool,
}

impl<'a> Headers<'a> {
    /// Returns the name of the member, and its value.
    fn of(record: &'a RecordView<'a>) -> (&'static str, Self) {
        let is_text =
            record.headers().all(|(_, value)| str::from_utf8(value.unwrap_or_default()).is_ok());
        (if is_text { "headers" } else { "headers_b64" }, Self { record, is_text })
    }
}

impl Serialize for Headers<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(None)?;
        for (name, value) in self.record.headers() {
            list.serialize_element(&Header { name, value, is_text: self.is_text })?;
        }
        list.end()
    }
}

struct Header<'a> {
    name: &'a str,
    value: Option<&'a [u8]>,
    is_text: bool,
}

impl Serialize for Header<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut pair = serializer.serialize_tuple(2)?;
        pair.serialize_element(self.name)?;
        match self.value.map(|value| (value, std::str::from_utf8(value))) {
            None => pair.serialize_element(&())?,
            Some((_, Ok(text))) if self.is_text => pair.serialize_element(text)?,
            Some((value, _)) => pair.serialize_element(&AsBase64(value))?,
        }
        pair.end()
    }
}

pub const OFFSETS: Listing = Listing {
    schema: "prkdb.produce-offsets/1",
    columns: &[
        Column::new("PARTITION", "partition", Kind::Number),
        Column::new("OFFSET", "offset", Kind::Number),
        Column::new("TIMESTAMP", "timestamp", Kind::Time),
        Column::new("KEY", "key", Kind::Bytes),
    ],
    empty: "(no records)",
};

pub fn offset_row(
    partition: u32,
    offset: u64,
    timestamp_ms: i64,
    key: Option<Vec<u8>>,
) -> Vec<Cell> {
    vec![
        Cell::Number(partition.into()),
        Cell::Number(offset),
        Cell::Time(timestamp_ms),
        key.map_or(Cell::Absent, Cell::Bytes),
    ]
}

/// Returns the beginning of a value. Text is cut between two characters, so that it stays text.
pub fn preview(value: &[u8], bytes_max: usize) -> &[u8] {
    let Some(head) = value.get(..bytes_max).filter(|head| head.len() < value.len()) else {
        return value;
    };
    match std::str::from_utf8(head) {
        Err(error) if error.error_len().is_none() => {
            head.get(..error.valid_up_to()).unwrap_or(head)
        }
        _ => head,
    }
}

#[cfg(test)]
mod tests {
    use prkdb_types::{Batch, DecompressLimit, ProducerStamp};

    use super::*;

    #[test]
    fn a_line_has_the_bytes_of_the_object() {
        for bytes in [None, Some(&b""[..]), Some(b"{\"a\":\n1}"), Some(b"\xff")] {
            let headers = Vec::from_iter(bytes.map(|value| ("a\"", value)));
            let batch = Batch::single(ProducerStamp::NONE, 1234, bytes, bytes, &headers).unwrap();
            let records = batch.records(DecompressLimit::new(1 << 20)).unwrap();
            let record = &records.get(0).unwrap().unwrap();
            for time in [TimeStyle::Utc, TimeStyle::EpochMs] {
                let shown = Shown { collection: "c", partition: 7, record, time };
                let mut written = Vec::new();
                let mut line = JsonLine::begin(&mut written, "s");
                shown.add_to_line(&mut line, &FIELDS);
                line.end();
                let object =
                    AsObject { schema: Some("s"), fields: &FIELDS, shown, preview: usize::MAX };
                assert_eq!(written, (serde_json::to_string(&object).unwrap() + "\n").as_bytes());
            }
        }
    }
}
