//! How the partitions of a collection are compacted, according to its properties.
//!
//! A key index shows which records are obsolete only if each key is in one partition, and if a record may be removed as
//! soon as it is replaced. In all other compacted partitions a pass over the records *marks* the obsolete ones. Such a pass
//! also finds the records that the parent of a split has withdrawn, with or without compaction.

use std::collections::BTreeMap;

use prkdb_types::Cleanup;

use super::{catalog::Catalog, lineage::is_annex};
use crate::TOMBSTONE_GRACE_MS;

/// The property that keeps records for so many milliseconds before they are compacted.
pub const LAG_MS: &str = "min.compaction.lag.ms";
/// The property that keeps a tombstone for so many milliseconds after the values that it deletes are removed.
pub const TOMBSTONE_RETENTION_MS: &str = "delete.retention.ms";
/// The property with the share of a partition's bytes that must be new before it is marked again.
pub const DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
/// The property of a collection in which producers choose the partition of a key.
pub const CLIENT_PARTITIONER: (&str, &str) = ("partitioner", "client");
/// The property of a collection that has had compaction times of its own. It stays marked, because its key index has
/// not counted the replaced records meanwhile.
pub const STAYS_MARKED: (&str, &str) = ("compaction", "marked");

const DIRTY_PERCENT_DEFAULT: u64 = 40;

/// The internal collections that nodes read only through the key index. `__access` is not listed, because nodes follow its log.
const READ_BY_KEY: [&str; 4] =
    ["__consumer_offsets", "__prkdb_mirrors", "__prkdb_repeats", "__transactions"];
/// Shortens the default tombstone retention of these collections from a day to a minute.
const READ_BY_KEY_DIVISOR: u64 = 24 * 60;

/// The properties of a collection.
pub type Properties = BTreeMap<String, String>;

/// Returns the age of a reader's position from which compaction may have removed deletions that the reader needs. The
/// margin, an hour of a day, covers clocks of nodes that differ.
pub fn reader_age_max_ms(tombstone_retention_ms: u64) -> u64 {
    tombstone_retention_ms / 24 * 23
}

/// The rules for a partition whose obsolete records are marked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rules {
    pub(crate) lag_ms: u64,
    pub(crate) tombstone_retention_ms: u64,
    pub(crate) dirty_percent: u64,
    /// Replaced values and old tombstones are obsolete too, besides the records that the parent of a split has withdrawn.
    pub(crate) compacts: bool,
}

impl Rules {
    /// The rules of a parent without compaction. New records never make it due.
    const OF_UNCOMPACTED_PARENT: Self =
        Self { lag_ms: 0, tombstone_retention_ms: 0, dirty_percent: 101, compacts: false };
}

/// Returns the value of a property that is a number of milliseconds.
pub fn milliseconds(properties: &Properties, name: &str) -> Option<u64> {
    properties.get(name)?.parse().ok()
}

/// Returns how long a user's collection keeps its tombstones; `None` if it is not compacted.
pub fn tombstone_retention_ms(cleanup: Cleanup, properties: &Properties) -> Option<u64> {
    let own = milliseconds(properties, TOMBSTONE_RETENTION_MS);
    (cleanup == Cleanup::Compact).then_some(own.unwrap_or(TOMBSTONE_GRACE_MS))
}

/// Returns the tombstone retention of a node's collection that does not set its own.
///
/// Tombstones exist for readers of the log. Every Kafka transaction and every deleted group writes some to an internal collection
/// without such readers, so a day of them would only fill the disk.
pub fn default_tombstone_retention_ms(collection: &str, usual_ms: u64) -> u64 {
    if READ_BY_KEY.contains(&collection) { usual_ms / READ_BY_KEY_DIVISOR } else { usual_ms }
}

/// Returns whether a collection has, or had, a lag or a retention of tombstones of its own.
pub fn has_own_times(properties: &Properties) -> bool {
    [LAG_MS, TOMBSTONE_RETENTION_MS, STAYS_MARKED.0]
        .iter()
        .any(|name| properties.contains_key(*name))
}

fn has_client_partitioner(properties: &Properties) -> bool {
    properties.get(CLIENT_PARTITIONER.0).is_some_and(|value| value == CLIENT_PARTITIONER.1)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is from 0 to 100")]
fn dirty_percent(properties: &Properties) -> u64 {
    let ratio = properties.get(DIRTY_RATIO).and_then(|ratio| ratio.parse::<f64>().ok());
    ratio.map_or(DIRTY_PERCENT_DEFAULT, |ratio| (ratio.clamp(0.0, 1.0) * 100.0).round() as u64)
}

/// Returns the rules of the marked partitions of a shard. `metadata` is the catalogue with the properties, if there is
/// one. Returns `None` while it is behind the shard: a rule may have become stricter.
pub(crate) fn marked_partitions(
    own: &Catalog,
    metadata: Option<&Catalog>,
    tombstone_retention_ms: u64,
) -> Option<BTreeMap<u32, Rules>> {
    let (mut marked, none) = (BTreeMap::new(), Properties::new());
    for put in own.partitions.values().filter(|put| put.compact && !is_annex(put.partition)) {
        let mut properties = &none;
        if let Some(metadata) = metadata {
            let row = match metadata.collections.get(&put.collection) {
                // A shard from an older backup may keep a partition of a forgotten collection.
                None if metadata.is_dropped(put.collection) => continue,
                row => row?,
            };
            if row.version < own.partition_version(put.partition) {
                return None;
            }
            // A dropped collection has lost its properties, and its partitions are about to be removed.
            if row.is_dropped {
                return None;
            }
            properties = metadata.properties.get(&put.collection).unwrap_or(&none);
        }
        if !put.key_index
            || has_client_partitioner(properties)
            || has_own_times(properties)
            || own.is_split(put.partition)
        {
            let rules = Rules {
                lag_ms: milliseconds(properties, LAG_MS).unwrap_or(0),
                tombstone_retention_ms: milliseconds(properties, TOMBSTONE_RETENTION_MS)
                    .unwrap_or(tombstone_retention_ms),
                dirty_percent: dirty_percent(properties),
                compacts: true,
            };
            marked.insert(put.partition, rules);
        }
    }
    for put in own.partitions.values().filter(|put| !put.compact) {
        if own.lineage(put.partition).is_some_and(|it| !it.withdrawals.is_empty()) {
            marked.insert(put.partition, Rules::OF_UNCOMPACTED_PARENT);
        }
    }
    Some(marked)
}
