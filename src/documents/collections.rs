//! Collections and their settings as rows and documents.

use prkdb_client::{Ttl, wire};

use super::{
    Listing,
    cell::{Cell, Column, Kind, TimeStyle, readable_duration, readable_size},
    object::Object,
    values,
};

pub const LISTING: Listing = Listing {
    schema: "prkdb.collection-list/1",
    columns: &[
        Column::new("NAME", "name", Kind::Text),
        Column::new("PARTITIONS", "partitions", Kind::Number),
        Column::new("SHARDS", "shards", Kind::Number).minor(),
        Column::new("DURABILITY", "durability", Kind::Text).minor(),
        Column::new("KEYS", "keys", Kind::Number),
        Column::new("SIZE", "size", Kind::Size),
        Column::new("LOG-START", "log_start", Kind::Number).minor(),
        Column::new("LOG-END", "log_end", Kind::Number).minor(),
        Column::new("RETENTION", "retention", Kind::Text),
        Column::new("CREATED", "created", Kind::Time).minor(),
        // Only shown if `--columns` names them.
        Column::new("TTL-MS", "ttl_ms", Kind::Number),
        Column::new("RETENTION-MS", "retention_ms", Kind::Number),
        Column::new("RETENTION-BYTES", "retention_bytes", Kind::Number),
    ],
    empty: "(no collections)",
};

/// Number of columns that are shown by default.
pub const COLUMNS_SHOWN: usize = 10;

pub const PARTITIONS: Listing = Listing {
    schema: "prkdb.collection/1",
    columns: &[
        Column::new("PARTITION", "partition", Kind::Number),
        Column::new("SHARD", "shard", Kind::Number),
        Column::new("LEADER", "leader", Kind::Number),
        Column::new("LOG-START", "log_start", Kind::Number),
        Column::new("LOG-END", "log_end", Kind::Number),
        Column::new("SIZE", "size", Kind::Size),
        Column::new("WRITES/S", "writes_per_second", Kind::Number),
        Column::new("FROM", "from", Kind::Bytes),
        Column::new("TO", "to", Kind::Bytes),
        Column::new("STATE", "state", Kind::Text),
    ],
    empty: "(no partitions)",
};

pub fn name(state: &wire::CollectionState) -> &str {
    state.collection.as_ref().map_or("", |collection| &collection.name)
}

pub fn row(state: &wire::CollectionState) -> Vec<Cell> {
    let collection = state.collection.clone().unwrap_or_default();
    let settings = collection.settings.unwrap_or_default();
    let places = state.partitions.iter().filter_map(|partition| partition.place.as_ref());
    let shards: std::collections::BTreeSet<u32> = places.map(|place| place.shard).collect();
    let sum = |field: fn(&wire::PartitionState) -> u64| -> u64 {
        state.partitions.iter().map(field).fold(0, u64::saturating_add)
    };
    let number = |number| if number == 0 { Cell::Absent } else { Cell::Number(number) };
    vec![
        Cell::Text(collection.name),
        Cell::Number(u64::from(settings.partitions)),
        Cell::Number(u64::try_from(shards.len()).unwrap_or(u64::MAX)),
        Cell::from(wire_name(settings.durability().as_str_name())),
        match settings.key_index() {
            wire::KeyIndex::Off => Cell::Absent,
            _ => Cell::Number(state.keys),
        },
        Cell::Size(sum(|partition| partition.size_bytes)),
        Cell::Number(sum(|partition| partition.log_start)),
        Cell::Number(sum(|partition| partition.log_end)),
        retention_cell(&settings),
        Cell::Time(collection.created_ms),
        number(settings.ttl_ms),
        number(settings.retention_ms),
        number(settings.retention_bytes),
    ]
}

pub fn partition_rows(state: &wire::CollectionState) -> Vec<Vec<Cell>> {
    let ranges = state.collection.as_ref().map_or(&[][..], |collection| &collection.ranges);
    state.partitions.iter().map(|partition| partition_row(partition, ranges)).collect()
}

fn partition_row(partition: &wire::PartitionState, ranges: &[wire::PartitionRange]) -> Vec<Cell> {
    let place = partition.place.clone().unwrap_or_default();
    let range = ranges.get(place.number as usize).cloned().unwrap_or_default();
    let bound = |key: &[u8]| if key.is_empty() { Cell::Absent } else { Cell::Bytes(key.to_vec()) };
    vec![
        Cell::Number(u64::from(place.number)),
        Cell::Number(u64::from(place.shard)),
        match partition.leader_node {
            0 => Cell::Absent,
            node => Cell::Number(node),
        },
        Cell::Number(partition.log_start),
        Cell::Number(partition.log_end),
        Cell::Size(partition.size_bytes),
        Cell::Number(partition.writes_per_second),
        bound(&range.from),
        bound(&range.to),
        Cell::from(match partition.activity() {
            _ if partition.leader_node == 0 => "unavailable",
            wire::PartitionActivity::None => "ok",
            wire::PartitionActivity::Splitting => "splitting",
            wire::PartitionActivity::Moving => "moving",
        }),
    ]
}

/// Value of `--retention`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetentionArg {
    /// Keep everything.
    None,
    /// Keep records that are younger than this, in milliseconds.
    Age(u64),
    /// Keep the newest records up to this size, in bytes.
    Size(u64),
}

/// Parses an age or a size. Refuses a text that could mean either.
pub fn retention(text: &str) -> Result<RetentionArg, String> {
    let above_0 = |number: u64| match number {
        0 => Err("a retention must be greater than 0".to_owned()),
        number => Ok(number),
    };
    let text = text.trim();
    if let Some(advice) = ambiguity(text).filter(|_| text != "0") {
        return Err(advice);
    }
    if let Ok(age) = values::duration(text) {
        return above_0(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)).map(RetentionArg::Age);
    }
    // A size with a unit is read as a float, which rounds the largest ones.
    let exact = text.strip_suffix('B').and_then(|bytes| bytes.parse().ok());
    let bytes = exact.or_else(|| values::size(text).ok());
    above_0(bytes.ok_or("write an age, such as 12h or 7d, or a size, such as 10GiB")?)
        .map(RetentionArg::Size)
}

/// Returns advice for a text that could mean either an age or a size.
fn ambiguity(text: &str) -> Option<String> {
    let is_number = |text: &str| text.trim().parse::<f64>().is_ok();
    match text.trim() {
        // Kafka counts a retention in milliseconds: as bytes, such a number would remove records.
        text if is_number(text) => {
            Some(format!("add a unit, such as {text}d, {text}ms or {text}B"))
        }
        text if text.strip_suffix('M').is_some_and(is_number) => {
            Some(format!("{text} may be a size or an age: write {text}B, or days such as 30d"))
        }
        _ => None,
    }
}

/// Parses a time to live; 0 is refused.
pub fn ttl(text: &str) -> Result<Ttl, String> {
    if matches!(text, "never" | "none") {
        return Err("write a duration such as 1h, or omit the setting if values should not expire"
            .to_owned());
    }
    values::lifetime(text).and_then(|time| match Ttl::of(time) {
        Ttl::Ms(0) => Err("a collection's time to live must be greater than 0".to_owned()),
        ttl => Ok(ttl),
    })
}

/// Returns the short form of a name in requests, such as `sync` for `DURABILITY_SYNC`.
pub fn wire_name(name: &str) -> &'static str {
    match name {
        "DURABILITY_SYNC" => "sync",
        "CLEANUP_KEEP" => "keep",
        "CLEANUP_COMPACT" => "compact",
        "CLEANUP_EXPIRE" => "expire",
        "PLACEMENT_SPREAD" => "spread",
        "PLACEMENT_COLOCATED" => "colocated",
        "KEY_INDEX_ON" => "on",
        "KEY_INDEX_OFF" => "off",
        "PARTITIONER_RING" => "ring",
        "PARTITIONER_KAFKA" => "kafka",
        _ => "unknown",
    }
}

/// Adds name, id and settings of a collection to a JSON document.
pub fn add_collection(document: &mut Object, collection: &wire::Collection) {
    let settings = collection.settings.unwrap_or_default();
    let partitioner = if collection.ranges.is_empty() {
        wire_name(settings.partitioner().as_str_name())
    } else {
        "range"
    };
    document
        .add("name", collection.name.as_str())
        .add("id", collection.id)
        .add("partition_count", settings.partitions)
        .add("partitioner", if collection.client_partitioner { "client" } else { partitioner })
        .add("durability", wire_name(settings.durability().as_str_name()))
        .add("cleanup", wire_name(settings.cleanup().as_str_name()))
        .add("placement", wire_name(settings.placement().as_str_name()))
        .add("movable", collection.movable)
        .add("key_index", wire_name(settings.key_index().as_str_name()))
        .add("ttl_ms", (settings.ttl_ms > 0).then_some(settings.ttl_ms))
        .add("retention_ms", (settings.retention_ms > 0).then_some(settings.retention_ms))
        .add("retention_bytes", (settings.retention_bytes > 0).then_some(settings.retention_bytes));
    let compaction = collection.compaction.unwrap_or_default();
    let times = [
        ("compaction_lag_ms", compaction.lag_ms),
        ("tombstone_retention_ms", compaction.tombstone_retention_ms),
    ];
    for (name, ms) in times.into_iter().filter(|(_, ms)| ms.is_some()) {
        document.add(name, ms);
    }
}

/// Returns the retention of a collection for a table.
pub fn retention_cell(settings: &wire::CollectionSettings) -> Cell {
    let age = (settings.retention_ms > 0).then(|| readable_duration(settings.retention_ms));
    let size = (settings.retention_bytes > 0).then(|| readable_size(settings.retention_bytes));
    let both: Vec<String> = [age, size].into_iter().flatten().collect();
    if both.is_empty() { Cell::Absent } else { Cell::Text(both.join(", ")) }
}

pub fn created(collection: &wire::Collection, is_changed: bool) -> Object {
    let mut document = Object::document("prkdb.collection-create/1");
    add_collection(&mut document, collection);
    document.add("changed", is_changed);
    document
}

pub fn described(state: &wire::CollectionState, time: TimeStyle) -> Object {
    let collection = state.collection.clone().unwrap_or_default();
    let created = Column::new("CREATED", "created", Kind::Time);
    let mut document = Object::document("prkdb.collection/1");
    add_collection(&mut document, &collection);
    Cell::Time(collection.created_ms).add_to(&mut document, &created, time);
    document.add("keys", state.keys);
    if collection.is_mirror {
        document.add("mirror", true);
    }
    if !state.full_quota.is_empty() {
        document.add("full_quota", state.full_quota.as_str());
    }
    let items = partition_rows(state).into_iter().map(|row| PARTITIONS.item(&row, time));
    document.add("partitions", items.collect::<Vec<_>>());
    document
}

pub fn dropped(name: &str, is_changed: bool) -> Object {
    let mut document = Object::document("prkdb.collection-drop/1");
    document.add("name", name).add("changed", is_changed);
    document
}
