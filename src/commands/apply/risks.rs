//! Finds the changes of a collection that remove data, refuse writes, or cannot be undone.

use prkdb_storage::TOMBSTONE_GRACE_MS;

use super::settings::Settings;
use crate::collection::settings::CleanupArg;

/// Returns the consequence of each change that needs a confirmation.
pub(crate) fn between(before: &Settings, after: &Settings) -> Vec<String> {
    let shrinks = |limit: fn(&Settings) -> Option<u64>, default: u64| {
        limit(after).unwrap_or(default) < limit(before).unwrap_or(default)
    };
    let begins = |is_set: fn(&Settings) -> bool| is_set(after) && !is_set(before);
    let is_compacted = |settings: &Settings| settings.cleanup == Some(CleanupArg::Compact);
    let all = [
        (
            shrinks(|it| it.retention.ms, u64::MAX) || shrinks(|it| it.retention.bytes, u64::MAX),
            "a shorter retention removes records",
        ),
        (
            is_compacted(before) && !is_compacted(after) && after.retention.bytes.is_some(),
            "without compaction, the retention by size counts batches instead of segments, and removes more records",
        ),
        (
            shrinks(|it| it.kafka.get("max.message.bytes")?.parse().ok(), u64::MAX),
            "a lower max.message.bytes refuses larger batches",
        ),
        (shrinks(|it| it.ttl_ms, u64::MAX), "a shorter time to live removes new values earlier"),
        (begins(is_compacted), "compaction removes the older records of each key"),
        (
            is_compacted(after) && shrinks(|it| it.compaction_lag_ms, 0),
            "a shorter compaction lag removes replaced records earlier",
        ),
        (
            is_compacted(after) && shrinks(|it| it.tombstone_retention_ms, TOMBSTONE_GRACE_MS),
            "a shorter tombstone retention removes tombstones earlier",
        ),
        (
            after.partitions > before.partitions,
            "more partitions change the partition of most keys, and cannot be undone",
        ),
        (
            begins(|it| it.movable),
            "movable prevents transactions over keys of different shards, and cannot be undone",
        ),
        (begins(|it| it.colocate), "colocate cannot be undone"),
        (begins(|it| it.has_client_partitioner), "the partitioner client cannot be undone"),
    ];
    all.into_iter().filter(|(applies, _)| *applies).map(|(_, risk)| risk.to_owned()).collect()
}
