//! Parses the settings of a collection.

use prkdb_node::{
    catalog::{Declaration, range_layout},
    outcome::Failure,
};
use prkdb_proto::v1;
use prkdb_storage::kv::{
    compaction::{CLIENT_PARTITIONER, LAG_MS, Properties, TOMBSTONE_RETENTION_MS},
    layout::Layout,
};
use prkdb_types::{
    Cleanup, CollectionSettings, Durability, KeyIndex, Partitioner, Placement, Retention, topic,
};

use super::collections::invalid;

fn unknown(field: &str, number: i32) -> Failure {
    invalid(format!("{field} {number} is not known"))
}

/// Returns the requested cleanup; `None` if the retention decides it.
pub(super) fn parse_cleanup(asked: i32) -> Result<Option<Cleanup>, Failure> {
    match v1::Cleanup::try_from(asked) {
        Ok(v1::Cleanup::Unspecified) => Ok(None),
        Ok(v1::Cleanup::Keep) => Ok(Some(Cleanup::Keep)),
        Ok(v1::Cleanup::Compact) => Ok(Some(Cleanup::Compact)),
        Ok(v1::Cleanup::Expire) => Ok(Some(Cleanup::Expire)),
        Err(_) => Err(unknown("cleanup", asked)),
    }
}

/// Returns the properties that store the requested times of compaction.
pub(super) fn parse_compaction(asked: Option<v1::Compaction>) -> Properties {
    let v1::Compaction { lag_ms, tombstone_retention_ms } = asked.unwrap_or_default();
    let times = [(LAG_MS, lag_ms), (TOMBSTONE_RETENTION_MS, tombstone_retention_ms)];
    // Kafka's clients read these properties as signed numbers.
    let text = |ms: u64| ms.min(i64::MAX.cast_unsigned()).to_string();
    times.into_iter().filter_map(|(name, ms)| Some((name.to_owned(), text(ms?)))).collect()
}

/// Returns the settings and the layout of a new collection. Ranges decide the number of partitions.
pub(super) fn parse_layout(
    asked: Option<v1::CollectionSettings>,
    ranges: Option<v1::SplitKeys>,
    is_marked_movable: bool,
) -> Result<(CollectionSettings, Layout), Failure> {
    let mut asked = asked.unwrap_or_default();
    let mut layout = Layout::default();
    if let Some(ranges) = ranges {
        layout = range_layout(ranges.keys)?;
        asked.partitions = u32::try_from(layout.ranges.len()).unwrap_or(u32::MAX);
        // It is never used, and its table takes no memory.
        asked.set_partitioner(v1::Partitioner::Kafka);
    }
    Ok((parse_settings(Some(asked))?, Layout { is_marked_movable, ..layout }))
}

/// Returns all that a request of `Define` asks for.
pub(super) fn parse_declaration(
    asked: v1::DefineCollectionRequest,
) -> Result<Declaration, Failure> {
    let wanted = asked.collection.unwrap_or_default();
    let (settings, layout) = parse_layout(wanted.settings, wanted.ranges, wanted.movable)?;
    let mut properties = parse_compaction(wanted.compaction);
    for (name, value) in asked.kafka_settings {
        topic::kafka_only(&name).and_then(|values| values.check(&name, &value)).map_err(invalid)?;
        properties.insert(name, value);
    }
    if asked.client_partitioner {
        if settings.key_index == KeyIndex::Off {
            return Err(invalid("the partitioner 'client' needs a key index"));
        }
        properties.insert(CLIENT_PARTITIONER.0.to_owned(), CLIENT_PARTITIONER.1.to_owned());
    }
    let replaces = (asked.version > 0).then_some((asked.id, asked.version));
    Ok(Declaration { replaces, settings, layout, properties })
}

/// Returns the requested settings, with defaults for missing ones.
pub(super) fn parse_settings(
    asked: Option<v1::CollectionSettings>,
) -> Result<CollectionSettings, Failure> {
    let asked = asked.unwrap_or_default();
    let mut settings = match asked.partitions {
        0 => CollectionSettings::default(),
        count => CollectionSettings::with_partitions(count),
    };
    let some = |number: u64| (number > 0).then_some(number);
    let retention = Retention { ms: some(asked.retention_ms), bytes: some(asked.retention_bytes) };
    settings.retention = retention;
    match v1::Partitioner::try_from(asked.partitioner) {
        Ok(v1::Partitioner::Unspecified) => {}
        Ok(v1::Partitioner::Ring) => settings.partitioner = Partitioner::Ring,
        Ok(v1::Partitioner::Kafka) => settings.partitioner = Partitioner::Kafka,
        Err(_) => return Err(unknown("partitioner", asked.partitioner)),
    }
    match v1::Durability::try_from(asked.durability) {
        Ok(v1::Durability::Unspecified | v1::Durability::Sync) => {
            settings.durability = Durability::Sync;
        }
        Err(_) => return Err(unknown("durability", asked.durability)),
    }
    settings.cleanup = match parse_cleanup(asked.cleanup)? {
        Some(cleanup) => cleanup,
        None if retention.is_none() => Cleanup::Keep,
        None => Cleanup::Expire,
    };
    match v1::Placement::try_from(asked.placement) {
        Ok(v1::Placement::Unspecified) => {}
        Ok(v1::Placement::Spread) => settings.placement = Placement::Spread,
        Ok(v1::Placement::Colocated) => settings.placement = Placement::Colocated,
        Err(_) => return Err(unknown("placement", asked.placement)),
    }
    match v1::KeyIndex::try_from(asked.key_index) {
        Ok(v1::KeyIndex::Unspecified) => {}
        Ok(v1::KeyIndex::On) => settings.key_index = KeyIndex::On,
        Ok(v1::KeyIndex::Off) => settings.key_index = KeyIndex::Off,
        Err(_) => return Err(unknown("key index", asked.key_index)),
    }
    settings.ttl_ms = some(asked.ttl_ms);
    settings.check().map_err(|error| Failure::new(error.code(), error.to_string()))?;
    Ok(settings)
}
