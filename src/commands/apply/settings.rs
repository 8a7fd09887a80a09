//! The settings of a collection as a file has them: read from the cluster, changed by a file, printed and requested.

use std::{collections::BTreeMap, ffi::OsString, os::unix::ffi::OsStringExt as _, time::Duration};

use clap::ValueEnum;
use prkdb_client::{Client, Listing, Ttl, wire};
use prkdb_documents::{collections::RetentionArg, failure::Result, values};
use prkdb_types::{Partitioner, Retention};
use serde_json::Value;

use crate::collection::{
    CreateArgs,
    settings::{CleanupArg, CompactionArgs, DurabilityArg, MappingArg, request},
};

/// The value that clears a setting.
pub(super) const NONE: &str = "none";

/// One key of a collection's table.
#[derive(Clone, Debug)]
pub(super) enum Setting {
    Partitions(u32),
    Partitioner(MappingArg),
    ClientPartitioner,
    SplitKeys(Vec<Vec<u8>>),
    NoIndex(bool),
    Colocate(bool),
    Movable(bool),
    Cleanup(Option<CleanupArg>),
    Retention(Retention),
    Ttl(Option<u64>),
    CompactionLag(Option<u64>),
    TombstoneRetention(Option<u64>),
    /// Name and value of a topic setting.
    Kafka(String, String),
}

/// All settings of a collection. The default is that of `collection create` without options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    /// `None` with ranges.
    pub(super) partitions: Option<u32>,
    partitioner: Option<MappingArg>,
    pub(super) has_client_partitioner: bool,
    pub(super) split_keys: Vec<Vec<u8>>,
    no_index: bool,
    pub(super) colocate: bool,
    /// False for a collection that is movable without the option.
    pub(super) movable: bool,
    /// `None` if the retention decides.
    pub(super) cleanup: Option<CleanupArg>,
    pub(crate) retention: Retention,
    pub(super) ttl_ms: Option<u64>,
    pub(super) compaction_lag_ms: Option<u64>,
    pub(super) tombstone_retention_ms: Option<u64>,
    pub(super) kafka: BTreeMap<String, String>,
}

/// Returns the collections that the caller may see, sorted by name.
///
/// # Errors
/// Those of the request.
pub(crate) async fn collections(client: &Client) -> Result<Vec<wire::Collection>> {
    let states = client.list_collections(Listing::Named).await?;
    let mut all: Vec<_> = states.into_iter().filter_map(|state| state.collection).collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(all)
}

impl Settings {
    pub(crate) fn of(collection: &wire::Collection) -> Self {
        let settings = collection.settings.unwrap_or_default();
        let compaction = collection.compaction.unwrap_or_default();
        let some = |number: u64| (number > 0).then_some(number);
        let bounds = collection.ranges.iter().filter(|range| !range.from.is_empty());
        let mut split_keys: Vec<_> = bounds.map(|range| range.from.to_vec()).collect();
        split_keys.sort();
        Self {
            partitions: collection.ranges.is_empty().then_some(settings.partitions),
            partitioner: Some(match settings.partitioner() {
                wire::Partitioner::Ring => MappingArg::Ring,
                wire::Partitioner::Kafka => MappingArg::Kafka,
                wire::Partitioner::Unspecified => MappingArg::Range,
            }),
            has_client_partitioner: collection.client_partitioner,
            split_keys,
            no_index: settings.key_index() == wire::KeyIndex::Off,
            colocate: settings.placement() == wire::Placement::Colocated,
            movable: collection.movable,
            cleanup: (settings.cleanup() == wire::Cleanup::Compact).then_some(CleanupArg::Compact),
            retention: Retention {
                ms: some(settings.retention_ms),
                bytes: some(settings.retention_bytes),
            },
            ttl_ms: some(settings.ttl_ms),
            compaction_lag_ms: compaction.lag_ms,
            tombstone_retention_ms: compaction.tombstone_retention_ms,
            kafka: collection.kafka_settings.clone().into_iter().collect(),
        }
        .without_implied()
    }

    /// Returns the settings with those of a file.
    pub(super) fn with(&self, named: &[(Setting, usize)]) -> Self {
        let mut all = self.clone();
        // Ranges replace the present number of partitions. They contradict only one that the file names.
        if named.iter().any(|(it, _)| matches!(it, Setting::Partitioner(MappingArg::Range))) {
            all.partitions = None;
        }
        for (setting, _) in named {
            match setting.clone() {
                Setting::Partitions(count) => all.partitions = Some(count),
                Setting::Partitioner(partitioner) => {
                    (all.partitioner, all.has_client_partitioner) = (Some(partitioner), false);
                }
                Setting::ClientPartitioner => {
                    all.partitioner.get_or_insert(MappingArg::Kafka);
                    all.has_client_partitioner = true;
                }
                Setting::SplitKeys(keys) => all.split_keys = keys,
                Setting::NoIndex(is_set) => all.no_index = is_set,
                Setting::Colocate(is_set) => all.colocate = is_set,
                Setting::Movable(is_set) => all.movable = is_set,
                Setting::Cleanup(cleanup) => all.cleanup = cleanup,
                Setting::Retention(retention) => all.retention = retention,
                Setting::Ttl(ms) => all.ttl_ms = ms,
                Setting::CompactionLag(ms) => all.compaction_lag_ms = ms,
                Setting::TombstoneRetention(ms) => all.tombstone_retention_ms = ms,
                Setting::Kafka(name, value) if value == NONE => drop(all.kafka.remove(&name)),
                Setting::Kafka(name, value) => drop(all.kafka.insert(name, value)),
            }
        }
        all.without_implied()
    }

    /// Removes the values that follow from others, so that equal collections have equal settings.
    fn without_implied(mut self) -> Self {
        let is_movable_by_kind = self.no_index || self.partitioner == Some(MappingArg::Range);
        self.movable &= self.colocate || !is_movable_by_kind;
        self.cleanup = self.cleanup.filter(|cleanup| *cleanup != self.implied_cleanup());
        self
    }

    fn implied_cleanup(&self) -> CleanupArg {
        if self.retention.is_none() { CleanupArg::Keep } else { CleanupArg::Expire }
    }

    /// Returns the request for these settings, as `collection create` makes it.
    ///
    /// # Errors
    /// 2 for settings that contradict each other.
    pub(super) fn request(&self, name: &str) -> Result<wire::DefineCollectionRequest> {
        let limits = [
            self.retention.ms.map(RetentionArg::Age),
            self.retention.bytes.map(RetentionArg::Size),
        ];
        let args = CreateArgs {
            name: name.to_owned(),
            partitions: self.partitions,
            partitioner: self.partitioner,
            split_keys: self.split_keys.iter().cloned().map(OsString::from_vec).collect(),
            key_encoding: None,
            movable: self.movable,
            colocate: self.colocate,
            durability: DurabilityArg::Sync,
            cleanup: self.cleanup,
            retention: limits.into_iter().flatten().collect(),
            compaction: CompactionArgs {
                compaction_lag: self.compaction_lag_ms.map(Duration::from_millis),
                tombstone_retention: self.tombstone_retention_ms.map(Duration::from_millis),
            },
            ttl: self.ttl_ms.map(Ttl::Ms),
            no_index: self.no_index,
            if_not_exists: false,
        };
        Ok(wire::DefineCollectionRequest {
            collection: Some(request(&args)?),
            client_partitioner: self.has_client_partitioner,
            kafka_settings: self.kafka.clone().into_iter().collect(),
            ..Default::default()
        })
    }

    /// Returns the keys of the collection's table with their values; those with their default only `with_defaults`.
    pub(crate) fn entries(&self, with_defaults: bool) -> Vec<(&'static str, Value)> {
        let mut all = Vec::new();
        let mut add = |key, value: Value, is_default: bool| {
            if with_defaults || !is_default {
                all.push((key, value));
            }
        };
        if let Some(count) = self.partitions {
            add("partitions", count.into(), false);
        }
        let partitioner = match self.partitioner {
            _ if self.has_client_partitioner => "client".to_owned(),
            partitioner => partitioner.as_ref().map_or_default(name_of),
        };
        let is_default = self
            .partitions
            .is_some_and(|count| partitioner == Partitioner::default_for(count).name());
        add("partitioner", partitioner.into(), is_default);
        let texts = self.split_keys.iter().map(|key| String::from_utf8(key.clone()).ok());
        match texts.collect::<Option<Vec<_>>>() {
            Some(keys) if keys.is_empty() => {}
            Some(keys) => add("split_keys", keys.into(), false),
            None => {
                add("split_keys", self.split_keys.iter().map(hex::encode).collect(), false);
                add("key_encoding", "hex".into(), false);
            }
        }
        for (key, is_set) in
            [("no_index", self.no_index), ("colocate", self.colocate), ("movable", self.movable)]
        {
            add(key, is_set.into(), !is_set);
        }
        let cleanup = self.cleanup.unwrap_or(self.implied_cleanup());
        add("cleanup", name_of(&cleanup).into(), self.cleanup.is_none());
        let limits = [self.retention.ms.map(duration_text), self.retention.bytes.map(size_text)];
        if self.retention.is_none() {
            add("retention", NONE.into(), true);
        } else {
            add("retention", limits.into_iter().flatten().collect(), false);
        }
        for (key, ms) in [
            ("ttl", self.ttl_ms),
            ("compaction_lag", self.compaction_lag_ms),
            ("tombstone_retention", self.tombstone_retention_ms),
        ] {
            add(key, ms.map_or_else(|| NONE.to_owned(), duration_text).into(), ms.is_none());
        }
        // A Kafka client can store the word that clears a setting here.
        let kafka = self.kafka.iter().filter(|(_, value)| *value != NONE);
        let kafka: serde_json::Map<_, _> =
            kafka.map(|(name, value)| (name.clone(), value.as_str().into())).collect();
        if !kafka.is_empty() {
            add("kafka", kafka.into(), false);
        }
        all
    }
}

fn name_of(choice: &impl ValueEnum) -> String {
    choice.to_possible_value().map_or_default(|value| value.get_name().to_owned())
}

/// Returns a duration without rounding it, such as `1d12h`.
pub(crate) fn duration_text(ms: u64) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];
    let (mut rest, mut parts) = (ms, Vec::new());
    for (name, unit) in units {
        if rest >= unit {
            parts.push(format!("{}{name}", rest / unit));
            rest %= unit;
        }
    }
    if parts.is_empty() { "0s".to_owned() } else { parts.concat() }
}

/// Returns a size in the largest unit that expresses it exactly.
pub(crate) fn size_text(bytes: u64) -> String {
    let units: [(&str, u64); 8] = [
        ("TiB", 1 << 40),
        ("TB", 1_000_000_000_000),
        ("GiB", 1 << 30),
        ("GB", 1_000_000_000),
        ("MiB", 1 << 20),
        ("MB", 1_000_000),
        ("KiB", 1 << 10),
        ("KB", 1000),
    ];
    let whole = units.iter().filter(|(_, unit)| bytes.is_multiple_of(*unit));
    let mut texts = whole.map(|(name, unit)| format!("{}{name}", bytes / unit));
    texts.find(|text| values::size(text) == Ok(bytes)).unwrap_or_else(|| format!("{bytes}B"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::apply::{File, read::parse};

    proptest! {
        #[test]
        fn a_printed_retention_is_read_back_exactly(number: u64, shift in 0..64_u32, unit in 0..4_u32) {
            let number = (number >> shift).max(1).saturating_mul(1000_u64.pow(unit));
            let (age, size) = (duration_text(number), size_text(number));
            let text = format!("[collections.c]\nretention = ['{age}', '{size}']");
            let wanted = parse(&File::new("f".into(), text.as_bytes())).unwrap();
            let read = Settings::default().with(&wanted.collections[0].settings).retention;
            prop_assert_eq!(read, Retention { ms: Some(number), bytes: Some(number) });
        }
    }
}
