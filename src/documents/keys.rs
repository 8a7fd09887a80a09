//! Keys, their values and their changes as rows and documents.

use prkdb_client::{
    Value, Written,
    wire::{WatchEvent, watch_event::Type as EventType},
};
use prkdb_proto::scan_page::RowView;

use super::{
    Listing,
    cell::{Cell, CellView, Column, Kind, TimeStyle},
    object::Object,
};

const KEY: Column = Column::new("KEY", "key", Kind::Bytes);
const VALUE: Column = Column::new("VALUE", "value", Kind::Bytes);
const VERSION: Column = Column::new("VERSION", "version", Kind::Number);
const PARTITION: Column = Column::new("PARTITION", "partition", Kind::Number);
const TTL: Column = Column::new("TTL", "ttl", Kind::Duration);

pub const ROWS: Listing = Listing {
    schema: "prkdb.scan/1",
    columns: &[KEY, VALUE, VERSION, PARTITION, TTL],
    empty: "(no keys)",
};

/// Columns of [`ROWS`] that formats other than JSON show by default.
pub const ROWS_SHOWN: usize = 4;

pub const KEYS: Listing = Listing { schema: "prkdb.scan/1", columns: &[KEY], empty: "(no keys)" };

pub const CHANGES: Listing = Listing {
    schema: "prkdb.watch/1",
    columns: &[
        Column::new("TYPE", "type", Kind::Text),
        Column::new("KEY", "key", Kind::Bytes),
        Column::new("VALUE", "value", Kind::Bytes),
        Column::new("VERSION", "version", Kind::Number),
        Column::new("PARTITION", "partition", Kind::Number),
        Column::new("PREV-VALUE", "prev_value", Kind::Bytes),
        Column::new("TOKEN", "token", Kind::Text),
        Column::new("TIMESTAMP", "timestamp", Kind::Time),
        Column::new("INITIAL", "initial", Kind::Text),
        TTL,
    ],
    empty: "(no changes)",
};

/// Columns of [`CHANGES`] that formats other than JSON show by default.
pub const CHANGES_SHOWN: usize = 5;

pub const GET: &str = "prkdb.get/1";

/// Returns the value of a row in a column of [`ROWS`] or [`KEYS`].
#[inline]
pub fn cell<'a>(row: &RowView<'a>, column: usize) -> CellView<'a> {
    match column {
        0 => CellView::Stored(row.key),
        1 => CellView::Stored(row.value),
        2 => CellView::Number(row.version),
        3 => CellView::Number(row.partition.into()),
        _ => CellView::Other(row.ttl_ms.map_or(Cell::Absent, Cell::Duration)),
    }
}

pub fn left(found: &Value) -> Cell {
    found.expires.map_or(Cell::Absent, |expires| {
        Cell::Duration(u64::try_from(expires.remaining.as_millis()).unwrap_or(u64::MAX))
    })
}

/// Returns a key for a JSON list: text, or an object with its base64 form.
fn bytes_value(bytes: &[u8]) -> serde_json::Value {
    let mut object = Object::default();
    object.add_bytes("key", bytes);
    match std::str::from_utf8(bytes) {
        Ok(text) => serde_json::Value::from(text),
        Err(_) => object.into(),
    }
}

pub fn count(count: u64) -> Object {
    let mut document = Object::document("prkdb.scan-count/1");
    document.add("count", count);
    document
}

pub fn deleted(deleted: u64, missing: &[Vec<u8>]) -> Object {
    let missing: Vec<_> = missing.iter().map(|key| bytes_value(key)).collect();
    let mut document = Object::document("prkdb.delete/1");
    document.add("deleted", deleted).add("missing", missing);
    document
}

pub fn put(collection: &str, written: &Written) -> Object {
    let mut document = Object::document("prkdb.put/1");
    document
        .add("collection", collection)
        .add("partition", written.partition)
        .add("version", written.offset)
        .add("applied", true);
    document
}

/// Adds the result of a get. With a style of times, it also adds the timestamp.
pub fn add_value(object: &mut Object, key: &[u8], value: Option<&Value>, meta: Option<TimeStyle>) {
    object.add_bytes("key", key).add("found", value.is_some());
    if let Some(found) = value {
        object.add_bytes("value", &found.value);
        object.add("version", found.version).add("partition", found.partition);
        if let Some(time) = meta {
            let column = Column::new("TIMESTAMP", "timestamp", Kind::Time);
            Cell::Time(found.timestamp_ms).add_to(object, &column, time);
        }
        left(found).add_to(object, &TTL, TimeStyle::Utc);
    }
}

/// Returns the type of an event; `None` is a progress event.
pub fn event_name(event: Option<&WatchEvent>) -> &'static str {
    match event.map(WatchEvent::event_type) {
        Some(EventType::Put) => "put",
        Some(EventType::Delete) => "delete",
        Some(EventType::Expired) => "expired",
        None => "progress",
    }
}

/// Returns the row of a change of a key; without an event, that of progress.
pub fn change_row(event: Option<&WatchEvent>, token: &str) -> Vec<Cell> {
    let cell = |make: fn(&WatchEvent) -> Option<Cell>| event.and_then(make).unwrap_or(Cell::Absent);
    vec![
        Cell::Text(event_name(event).to_owned()),
        cell(|event| Some(Cell::Bytes(event.key.to_vec()))),
        cell(|event| {
            (event.event_type() == EventType::Put).then(|| Cell::Bytes(event.value.to_vec()))
        }),
        cell(|event| Some(Cell::Number(event.version))),
        cell(|event| Some(Cell::Number(event.partition.into()))),
        cell(|event| event.prev_value.as_ref().map(|value| Cell::Bytes(value.to_vec()))),
        Cell::Text(token.to_owned()),
        cell(|event| Some(Cell::Time(event.timestamp_ms))),
        cell(|event| Some(Cell::Flag(event.initial))),
        cell(|event| event.ttl_ms.filter(|ms| *ms != u64::MAX).map(Cell::Duration)),
    ]
}
