//! Settings of a collection as options, as text and in JSON.

use std::time::Duration;

use prkdb_client::{
    Ttl, wire,
    wire::{Compaction, CreateCollectionRequest, SplitKeys},
};
use prkdb_documents::{
    cell::{readable_duration, readable_size},
    collections::{RetentionArg, retention, ttl},
    failure::{self, Failure},
    values,
};

use super::CreateArgs;
use crate::support::input;

/// Refuses two ages, two sizes, or `none` with another value, instead of silently using the last one.
///
/// # Errors
/// 2.
pub(crate) fn check_retention(given: &[RetentionArg]) -> failure::Result {
    let count = |is_it: fn(&RetentionArg) -> bool| given.iter().filter(|arg| is_it(arg)).count();
    let has_two = count(|arg| matches!(arg, RetentionArg::Age(_))) > 1
        || count(|arg| matches!(arg, RetentionArg::Size(_))) > 1;
    if has_two || (given.len() > 1 && count(|arg| matches!(arg, RetentionArg::None)) > 0) {
        return Err(
            Failure::usage("--retention: expected at most one age and one size, or none").into()
        );
    }
    Ok(())
}

/// Describes the retention of a collection, as the end of a confirmation. `500m` looks like a size, but is an age.
pub(super) fn retention_text(settings: &wire::CollectionSettings) -> String {
    let age = readable_duration(settings.retention_ms);
    let size = readable_size(settings.retention_bytes);
    match (settings.retention_ms, settings.retention_bytes) {
        (0, 0) => ", no retention".to_owned(),
        (_, 0) => format!(", retention by age {age}"),
        (0, _) => format!(", retention by size {size}"),
        _ => format!(", retention by age {age} and by size {size}"),
    }
}

/// Parses an age, a size, or `none`.
pub(crate) fn retention_or_none(text: &str) -> Result<RetentionArg, String> {
    if text == "none" { Ok(RetentionArg::None) } else { retention(text) }
}

/// Parses a time to live, or `none`.
pub(crate) fn ttl_or_none(text: &str) -> Result<Ttl, String> {
    if matches!(text, "none" | "never") { Ok(Ttl::Never) } else { ttl(text) }
}

/// Partitioner: how a key is mapped to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PartitionerArg {
    /// Consistent hashing.
    Ring,
    /// Same as Kafka's default partitioner.
    Kafka,
}

/// The partitioner of a new collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum MappingArg {
    /// Consistent hashing.
    Ring,
    /// Same as Kafka's default partitioner.
    Kafka,
    /// Ranges of keys, which can be split.
    Range,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum DurabilityArg {
    /// The write is synced to disk on a majority of the replicas.
    Sync,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum CleanupArg {
    /// Keep all records.
    Keep,
    /// Keep the latest record of each key in each partition, within --retention if that is given.
    Compact,
    /// Remove records beyond --retention.
    Expire,
}

/// When compaction may remove records.
#[derive(Debug, clap::Args)]
pub(crate) struct CompactionArgs {
    /// Minimum age of records before they are compacted, such as 1h [default: 0]
    #[arg(long, value_name = "DUR", value_parser = values::duration)]
    pub(crate) compaction_lag: Option<Duration>,
    /// How long compaction keeps a tombstone after it has removed the deleted values [default: 1d]
    #[arg(long, value_name = "DUR", value_parser = values::duration)]
    pub(crate) tombstone_retention: Option<Duration>,
}

impl CompactionArgs {
    /// Returns the times that were given; `None` if there are none.
    pub(super) fn given(&self) -> Option<Compaction> {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let given = Compaction {
            lag_ms: self.compaction_lag.map(ms),
            tombstone_retention_ms: self.tombstone_retention.map(ms),
        };
        (given != Compaction::default()).then_some(given)
    }
}

impl From<CleanupArg> for prkdb_types::Cleanup {
    fn from(cleanup: CleanupArg) -> Self {
        match cleanup {
            CleanupArg::Keep => Self::Keep,
            CleanupArg::Compact => Self::Compact,
            CleanupArg::Expire => Self::Expire,
        }
    }
}

impl From<CleanupArg> for wire::Cleanup {
    fn from(cleanup: CleanupArg) -> Self {
        match cleanup {
            CleanupArg::Keep => Self::Keep,
            CleanupArg::Compact => Self::Compact,
            CleanupArg::Expire => Self::Expire,
        }
    }
}

/// Returns the request that creates a collection.
///
/// # Errors
/// 2 for options that contradict each other.
pub(crate) fn request(args: &CreateArgs) -> failure::Result<CreateCollectionRequest> {
    let has_ranges = args.partitioner == Some(MappingArg::Range);
    if has_ranges && (args.partitions.is_some() || args.no_index) {
        let failure =
            Failure::usage("--partitioner range cannot be used with --partitions or --no-index");
        return Err(failure
            .hint("specify the first key of each additional partition: --split-keys g,p")
            .into());
    }
    if !has_ranges && !args.split_keys.is_empty() {
        return Err(Failure::usage("--split-keys needs --partitioner range").into());
    }
    let keys = args
        .split_keys
        .iter()
        .map(|key| input::key(key, args.key_encoding.unwrap_or_default()).map(Into::into));
    let keys = keys.collect::<failure::Result<_>>()?;
    Ok(CreateCollectionRequest {
        name: args.name.clone(),
        settings: Some(settings(args)),
        compaction: args.compaction.given(),
        ranges: has_ranges.then_some(SplitKeys { keys }),
        movable: args.movable,
    })
}

fn settings(args: &CreateArgs) -> wire::CollectionSettings {
    let mut settings =
        wire::CollectionSettings { partitions: args.partitions.unwrap_or(3), ..Default::default() };
    if let Some(partitioner) = args.partitioner {
        settings.set_partitioner(match partitioner {
            MappingArg::Ring => wire::Partitioner::Ring,
            MappingArg::Kafka => wire::Partitioner::Kafka,
            MappingArg::Range => wire::Partitioner::Unspecified,
        });
    }
    let DurabilityArg::Sync = args.durability;
    settings.set_durability(wire::Durability::Sync);
    if let Some(cleanup) = args.cleanup {
        settings.set_cleanup(cleanup.into());
    }
    for retention in &args.retention {
        match retention {
            RetentionArg::Age(ms) => settings.retention_ms = *ms,
            RetentionArg::Size(bytes) => settings.retention_bytes = *bytes,
            RetentionArg::None => {}
        }
    }
    settings.set_placement(if args.colocate {
        wire::Placement::Colocated
    } else {
        wire::Placement::Spread
    });
    if let Some(Ttl::Ms(ttl_ms)) = args.ttl {
        settings.ttl_ms = ttl_ms;
    }
    settings.set_key_index(if args.no_index { wire::KeyIndex::Off } else { wire::KeyIndex::On });
    settings
}
