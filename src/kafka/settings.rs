//! Kafka's topic settings, and the settings of a collection that they stand for.
//!
//! Every setting that a client names is stored as a property of the collection and shown again.

use std::fmt::Write as _;

use prkdb_node::{Node, router::Route};
use prkdb_types::{
    Cleanup, CollectionSettings, KeyIndex,
    topic::{
        self, CLEANUP_POLICY, EFFECTS, FORMAT_VERSION, KEY_INDEX, KNOWN, MAX_MESSAGE_BYTES,
        RETENTION_BYTES, RETENTION_MS, TIMESTAMP_TYPE, Values, has_policy,
    },
};

use super::errors::{Code, Error, Result};

pub(super) use prkdb_types::topic::Configs;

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
    topic::known(name).map_err(invalid)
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
    known(name)?.0.check(name, value).map_err(invalid)?;
    configs.insert(name.to_owned(), value.to_owned());
    Ok(())
}

/// Returns the settings of a collection with the cleanup that `configs` ask for.
pub(super) fn apply(configs: &Configs, settings: CollectionSettings) -> Result<CollectionSettings> {
    let has_index = settings.key_index == KeyIndex::On;
    if configs.get(KEY_INDEX).is_some_and(|wanted| (wanted == "true") != has_index) {
        return Err(invalid(format!("{KEY_INDEX} can only be chosen when a topic is created")));
    }
    Ok(topic::with_cleanup(configs, settings))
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
