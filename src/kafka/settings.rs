//! Kafka's topic settings, and the settings of a collection that they stand for.
//!
//! Every setting that a client names is stored as a property of the collection and shown again.

use std::{collections::BTreeMap, fmt::Write as _};

use prkdb_node::{Node, router::Route};
use prkdb_storage::kv::compaction::{DIRTY_RATIO, LAG_MS, TOMBSTONE_RETENTION_MS};
use prkdb_types::{Cleanup, CollectionSettings, KeyIndex, Retention};

use super::errors::{Code, Error, Result};

pub(super) type Configs = BTreeMap<String, String>;

const CLEANUP_POLICY: &str = "cleanup.policy";
const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";
const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
/// PrkDB's own setting: whether a new topic gets a key index.
const KEY_INDEX: &str = "prkdb.key.index";
const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const FORMAT_VERSION: &str = "message.format.version";
const NEVER: &str = "9223372036854775807";
/// Length of a value.
const VALUE_BYTES_MAX: usize = 255;

/// The values that a setting takes.
#[derive(Clone, Copy)]
pub(super) enum Values {
    /// Whole numbers from this one on.
    From(i64),
    Ratio,
    OneOf(&'static [&'static str]),
    /// A list of these words.
    SomeOf(&'static [&'static str]),
    List,
}

const FLAG: Values = Values::OneOf(&["true", "false"]);

/// Name, values and default. [`effective`] fills in the empty defaults of numbers.
const KNOWN: &[(&str, Values, &str)] = &[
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
const EFFECTS: &[(&str, &str)] = &[
    (CLEANUP_POLICY, "`delete` applies the retention, `compact` compacts each partition"),
    (TOMBSTONE_RETENTION_MS, "the least time for which compaction keeps a tombstone"),
    (MAX_MESSAGE_BYTES, "the largest batch of a Kafka client, up to `--max-message`"),
    (TIMESTAMP_TYPE, "`LogAppendTime` gives the records of Kafka clients the node's time"),
    (DIRTY_RATIO, "the share of a partition's bytes that must be new before it is compacted again"),
    (LAG_MS, "the age, since their append, below which records are not compacted"),
    (
        KEY_INDEX,
        "whether a new topic gets a key index; by default only with the policy `compact` alone",
    ),
    (RETENTION_BYTES, "the size of a partition beyond which its oldest records are removed"),
    (RETENTION_MS, "the age, since their append, at which records are removed"),
];

/// Returns the part of the reference page that lists the settings.
pub(super) fn reference() -> String {
    let mut page = "\n## Topic settings\n\nOther names are refused with `INVALID_CONFIG`, unless a request only resets them.\n\n\
                    | setting | effect |\n|---|---|\n"
        .to_owned();
    for (name, ..) in KNOWN {
        let effect = EFFECTS.iter().find(|(known, _)| known == name);
        // Writing to a string cannot fail.
        let _ = writeln!(
            page,
            "| `{name}` | {} |",
            effect.map_or("none: it is stored and shown", |(_, effect)| effect)
        );
    }
    page
}

pub(super) fn invalid(message: String) -> Error {
    Error::Kafka(Code::InvalidConfig, message)
}

/// Returns the values of a setting, and its default.
pub(super) fn known(name: &str) -> Result<(Values, &'static str)> {
    let found = KNOWN
        .iter()
        .find(|(known, ..)| *known == name)
        .map(|(_, values, default)| (*values, *default));
    found.ok_or_else(|| invalid(format!("unknown topic setting '{name}'")))
}

/// Checks a setting and adds it; without a value, removes it.
pub(super) fn set(configs: &mut Configs, name: &str, value: Option<&str>) -> Result<()> {
    let Some(value) = value.map(str::trim) else {
        // Each release of Kafka adds names, which MirrorMaker resets. The other properties are the node's own.
        if known(name).is_ok() {
            configs.remove(name);
        }
        return Ok(());
    };
    let (values, _) = known(name)?;
    let expected = match values {
        _ if value.len() > VALUE_BYTES_MAX => format!("at most {VALUE_BYTES_MAX} bytes"),
        Values::From(least) if !value.parse().is_ok_and(|number: i64| number >= least) => {
            format!("a whole number of at least {least}")
        }
        Values::Ratio if !value.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)) => {
            "a number from 0 to 1".to_owned()
        }
        Values::OneOf(choices) if !choices.contains(&value) => choices.join(" or "),
        Values::SomeOf(choices) if !items(value).all(|item| choices.contains(&item)) => {
            format!("a list of {}", choices.join(" and "))
        }
        _ => {
            configs.insert(name.to_owned(), value.to_owned());
            return Ok(());
        }
    };
    Err(invalid(format!("{name}: PrkDB takes {expected}, not '{value}'")))
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn has_policy(configs: &Configs, policy: &str) -> bool {
    items(configs.get(CLEANUP_POLICY).map_or("delete", String::as_str)).any(|item| item == policy)
}

/// Returns whether a new topic gets a key index. By default only a table does: a topic that is compacted and no more.
pub(super) fn wants_key_index(configs: &Configs) -> bool {
    let is_table = has_policy(configs, "compact") && !has_policy(configs, "delete");
    configs.get(KEY_INDEX).map_or(is_table, |wanted| wanted == "true")
}

/// Returns the settings of a collection with the cleanup that `configs` ask for.
pub(super) fn apply(configs: &Configs, settings: CollectionSettings) -> Result<CollectionSettings> {
    let has_index = settings.key_index == KeyIndex::On;
    if configs.get(KEY_INDEX).is_some_and(|wanted| (wanted == "true") != has_index) {
        return Err(invalid(format!("{KEY_INDEX} can only be chosen when a topic is created")));
    }
    let deletes = has_policy(configs, "delete");
    let limit =
        |name| configs.get(name).filter(|_| deletes)?.parse().ok().map(|limit: u64| limit.max(1));
    let retention = Retention { ms: limit(RETENTION_MS), bytes: limit(RETENTION_BYTES) };
    let cleanup = match has_policy(configs, "compact") {
        true => Cleanup::Compact,
        false if retention.is_none() => Cleanup::Keep,
        false => Cleanup::Expire,
    };
    Ok(CollectionSettings { cleanup, retention, ..settings })
}

/// Returns the properties of a topic, corrected for what `prkdb collection alter` has changed since they were stored.
pub(super) fn explicit(route: &Route) -> Configs {
    let (mut configs, settings) = (route.properties.clone(), route.collection.settings);
    if apply(&configs, settings).is_ok_and(|stored| stored == settings) {
        return configs;
    }
    let policy = if settings.retention.is_none() { "compact" } else { "compact,delete" };
    for (name, value) in [
        (CLEANUP_POLICY, (settings.cleanup == Cleanup::Compact).then(|| policy.to_owned())),
        (RETENTION_MS, settings.retention.ms.map(|ms| ms.to_string())),
        (RETENTION_BYTES, settings.retention.bytes.map(|bytes| bytes.to_string())),
    ] {
        configs.remove(name);
        configs.extend(value.map(|value| (name.to_owned(), value)));
    }
    configs
}

/// Kafka's numbers for where a value comes from.
pub(super) mod source {
    pub(crate) const TOPIC: i8 = 1;
    pub(crate) const BROKER: i8 = 4;
    pub(crate) const DEFAULT: i8 = 5;
}

/// Returns name, value and source of every setting of a topic.
pub(super) fn effective(node: &Node, configs: &Configs) -> Vec<(&'static str, String, i8)> {
    let default = |name, fixed: &str| match name {
        MAX_MESSAGE_BYTES => node.config().max_message.to_string(),

        "segment.bytes" => node.config().segment_bytes.to_string(),
        "min.insync.replicas" => (node.replication_factor() / 2 + 1).to_string(),
        _ => fixed.to_owned(),
    };
    // Tools copy these settings to Kafka, which would refuse our own and one that it has removed.
    let is_shown =
        |name: &str| name != KEY_INDEX && (name != FORMAT_VERSION || configs.contains_key(name));
    let all =
        KNOWN.iter().filter(|(name, ..)| is_shown(name)).map(|&(name, _, fixed)| {
            match configs.get(name) {
                Some(value) => (name, value.clone(), source::TOPIC),
                None => (name, default(name, fixed), source::DEFAULT),
            }
        });
    all.collect()
}

pub(super) fn batch_bytes_max(node: &Node, route: &Route) -> usize {
    let own = route.properties.get(MAX_MESSAGE_BYTES).and_then(|limit| limit.parse().ok());
    node.config().max_message.min(own.unwrap_or(usize::MAX))
}

/// Returns whether the cleanup policy of a topic lets clients delete its oldest records.
pub(super) fn allows_deletion(route: &Route) -> bool {
    !route.is_compacted() || has_policy(&explicit(route), "delete")
}

/// Returns whether the records of a topic get the node's time.
pub(super) fn has_append_time(route: &Route) -> bool {
    route.properties.get(TIMESTAMP_TYPE).is_some_and(|kind| kind == "LogAppendTime")
}
