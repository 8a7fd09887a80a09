//! The names and values of Kafka's topic settings, as the command line and the node read them.

use std::collections::BTreeMap;

use crate::{Cleanup, CollectionSettings, KeyIndex, Partitioner, Placement, Retention};

/// The settings of a topic, by name.
pub type Configs = BTreeMap<String, String>;

/// Whether a topic is compacted, has a retention, or both.
pub const CLEANUP_POLICY: &str = "cleanup.policy";
/// The retention by age.
pub const RETENTION_MS: &str = "retention.ms";
/// The retention by size.
pub const RETENTION_BYTES: &str = "retention.bytes";
/// The largest batch of a Kafka client.
pub const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
/// PrkDB's own setting: whether a new topic gets a key index.
pub const KEY_INDEX: &str = "prkdb.key.index";
/// Whether records keep the producer's time, or get the node's.
pub const TIMESTAMP_TYPE: &str = "message.timestamp.type";
/// A setting that Kafka has removed, and older tools still send.
pub const FORMAT_VERSION: &str = "message.format.version";
/// The age below which records are not compacted.
pub const LAG_MS: &str = "min.compaction.lag.ms";
/// The least time for which compaction keeps a tombstone.
pub const TOMBSTONE_RETENTION_MS: &str = "delete.retention.ms";
/// The share of a partition that must be new before it is compacted again.
pub const DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";

const NEVER: &str = "9223372036854775807";
/// Length of a value.
const VALUE_BYTES_MAX: usize = 255;

/// The values that a setting takes.
#[derive(Clone, Copy, Debug)]
pub enum Values {
    /// Whole numbers from this one on.
    From(i64),
    /// A number from 0 to 1.
    Ratio,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// A list of these words.
    SomeOf(&'static [&'static str]),
    /// Any text.
    List,
}

const FLAG: Values = Values::OneOf(&["true", "false"]);

/// Name, values and default. An empty default of a number depends on the node.
pub const KNOWN: &[(&str, Values, &str)] = &[
    (CLEANUP_POLICY, Values::SomeOf(&["delete", "compact"]), "delete"),
    ("compression.gzip.level", Values::From(-1), "-1"),
    ("compression.lz4.level", Values::From(1), "9"),
    (
        "compression.type",
        Values::OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
        "producer",
    ),
    ("compression.zstd.level", Values::From(-131_072), "3"),
    (TOMBSTONE_RETENTION_MS, Values::From(0), "86400000"),
    ("errors.deadletterqueue.group.enable", FLAG, "false"),
    ("file.delete.delay.ms", Values::From(0), "60000"),
    ("flush.messages", Values::From(1), "1"),
    ("flush.ms", Values::From(0), "0"),
    ("follower.replication.throttled.replicas", Values::List, ""),
    ("index.interval.bytes", Values::From(0), "4096"),
    ("leader.replication.throttled.replicas", Values::List, ""),
    ("local.retention.bytes", Values::From(-2), "-2"),
    ("local.retention.ms", Values::From(-2), "-2"),
    ("max.compaction.lag.ms", Values::From(1), NEVER),
    (MAX_MESSAGE_BYTES, Values::From(0), ""),
    ("message.downconversion.enable", FLAG, "false"),
    (FORMAT_VERSION, Values::List, "3.0-IV1"),
    ("message.timestamp.after.max.ms", Values::From(0), NEVER),
    ("message.timestamp.before.max.ms", Values::From(0), NEVER),
    ("message.timestamp.difference.max.ms", Values::From(0), NEVER),
    (TIMESTAMP_TYPE, Values::OneOf(&["CreateTime", "LogAppendTime"]), "CreateTime"),
    (DIRTY_RATIO, Values::Ratio, "0.4"),
    (LAG_MS, Values::From(0), "0"),
    ("min.insync.replicas", Values::From(1), ""),
    ("preallocate", FLAG, "true"),
    (KEY_INDEX, FLAG, "false"),
    ("remote.copy.lag.bytes", Values::From(-1), "-1"),
    ("remote.copy.lag.ms", Values::From(-1), "0"),
    ("remote.log.copy.disable", FLAG, "false"),
    ("remote.log.delete.on.disable", FLAG, "false"),
    ("remote.storage.enable", Values::OneOf(&["false"]), "false"),
    (RETENTION_BYTES, Values::From(-1), "-1"),
    (RETENTION_MS, Values::From(-1), "-1"),
    ("segment.bytes", Values::From(1), ""),
    ("segment.index.bytes", Values::From(1), "10485760"),
    ("segment.jitter.ms", Values::From(0), "0"),
    ("segment.ms", Values::From(1), NEVER),
    ("unclean.leader.election.enable", FLAG, "false"),
];

/// The settings that have an effect, and which.
pub const EFFECTS: &[(&str, &str)] = &[
    (CLEANUP_POLICY, "`delete` applies the retention, `compact` compacts each partition"),
    (TOMBSTONE_RETENTION_MS, "the minimum time for which compaction keeps a tombstone"),
    (MAX_MESSAGE_BYTES, "the largest batch of a Kafka client, up to `--max-message`"),
    (TIMESTAMP_TYPE, "`LogAppendTime` gives the records of Kafka clients the node's time"),
    (DIRTY_RATIO, "the share of a partition's bytes that must be new before it is compacted again"),
    (LAG_MS, "the minimum time between the append of a record and its removal by compaction"),
    (
        KEY_INDEX,
        "whether a new topic gets a key index; by default it does only if its policy is exactly `compact`",
    ),
    (RETENTION_BYTES, "the size of a partition beyond which its oldest records are removed"),
    (RETENTION_MS, "the age, since their append, at which records are removed"),
];

/// The settings that a collection has under a name of its own, with that name.
const NATIVE: &[(&str, &str)] = &[
    (CLEANUP_POLICY, "cleanup"),
    (TOMBSTONE_RETENTION_MS, "tombstone_retention"),
    (LAG_MS, "compaction_lag"),
    (KEY_INDEX, "no_index"),
    (RETENTION_BYTES, "retention"),
    (RETENTION_MS, "retention"),
];

impl Values {
    /// Checks a value of the setting `name`.
    ///
    /// # Errors
    /// A message that names the setting and its values.
    pub fn check(self, name: &str, value: &str) -> Result<(), String> {
        let expected = match self {
            _ if value.len() > VALUE_BYTES_MAX => format!("at most {VALUE_BYTES_MAX} bytes"),
            Self::From(least) if !value.parse().is_ok_and(|number: i64| number >= least) => {
                format!("a whole number of at least {least}")
            }
            Self::Ratio if !value.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)) => {
                "a number from 0 to 1".to_owned()
            }
            Self::OneOf(choices) if !choices.contains(&value) => choices.join(" or "),
            Self::SomeOf(choices) if !items(value).all(|item| choices.contains(&item)) => {
                format!("a list of {}", choices.join(" and "))
            }
            _ => return Ok(()),
        };
        Err(format!("{name}: PrkDB takes {expected}, not '{value}'"))
    }
}

/// Returns the items of a value that is a list.
pub fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Returns whether the cleanup policy of a topic includes `compact` or `delete`.
pub fn has_policy(configs: &Configs, policy: &str) -> bool {
    items(configs.get(CLEANUP_POLICY).map_or("delete", String::as_str)).any(|item| item == policy)
}

/// Returns the settings of a new topic, without its cleanup. By default, only a table gets a key index: a topic that is
/// compacted, and has no retention.
pub fn new_settings(configs: &Configs, partitions: u32) -> CollectionSettings {
    let is_table = has_policy(configs, "compact") && !has_policy(configs, "delete");
    let is_keyed = configs.get(KEY_INDEX).map_or(is_table, |wanted| wanted == "true");
    CollectionSettings {
        partitioner: Partitioner::Kafka,
        key_index: if is_keyed { KeyIndex::On } else { KeyIndex::Off },
        placement: if is_keyed { Placement::Colocated } else { Placement::Spread },
        ..CollectionSettings::with_partitions(partitions)
    }
}

/// Returns the settings of a collection with the cleanup that `configs` specify.
pub fn with_cleanup(configs: &Configs, settings: CollectionSettings) -> CollectionSettings {
    let deletes = has_policy(configs, "delete");
    let limit =
        |name| configs.get(name).filter(|_| deletes)?.parse().ok().map(|limit: u64| limit.max(1));
    let retention = Retention { ms: limit(RETENTION_MS), bytes: limit(RETENTION_BYTES) };
    let cleanup = match has_policy(configs, "compact") {
        true => Cleanup::Compact,
        false if retention.is_none() => Cleanup::Keep,
        false => Cleanup::Expire,
    };
    CollectionSettings { cleanup, retention, ..settings }
}

/// Returns the values of a setting, and its default.
///
/// # Errors
/// A message for an unknown setting.
pub fn known(name: &str) -> Result<(Values, &'static str), String> {
    let found = KNOWN.iter().find(|(known, ..)| *known == name);
    let found = found.map(|(_, values, default)| (*values, *default));
    found.ok_or_else(|| format!("unknown topic setting '{name}'"))
}

/// Returns the values of a setting that a collection has only under Kafka's name.
///
/// # Errors
/// A message for an unknown setting, and for one that has a name of its own.
pub fn kafka_only(name: &str) -> Result<Values, String> {
    if let Some((_, own)) = NATIVE.iter().find(|(native, _)| *native == name) {
        return Err(format!("topic setting '{name}': set {own} instead"));
    }
    Ok(known(name)?.0)
}
