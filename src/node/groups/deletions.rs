//! Finds the partitions in which compaction has removed a tombstone that a group had not read.

use prkdb_proto::v1::figures_request::Item;
use prkdb_types::Cleanup;

use super::{CommitKey, Group};
use crate::{Node, forward::figures, router::Route, watch::reader_age_max_ms};

/// Returns the numbers of those partitions of a collection.
///
/// A recent commit before a removed tombstone is harmless: the deleted value was removed a whole tombstone retention
/// earlier, so the group cannot have read it. Neither has a group that is still at offset 0.
pub(super) async fn missed(node: &Node, group: &Group, route: &Route) -> Vec<u32> {
    let row = &route.collection;
    if row.settings.cleanup != Cleanup::Compact {
        return Vec::new();
    }
    let recent_from_ms =
        node.clock().wall_ms().saturating_sub_unsigned(reader_age_max_ms(&node.catalog(), row));
    let old = row.partitions.iter().filter_map(|place| {
        let commit =
            group.commits.get(&CommitKey { collection: row.id, partition: place.number })?;
        (commit.offset > 0 && commit.committed_ms < recent_from_ms)
            .then_some((*place, commit.offset))
    });
    let old: Vec<_> = old.collect();
    let requests = old.iter().map(|(place, _)| {
        (
            place.shard,
            Item { partition: place.partition, with_removed_tombstones: true, ..Item::default() },
        )
    });
    let found = figures::look_up(node, requests.collect(), &mut 0).await;
    let has_missed = |partition, offset| {
        found.get(&partition).is_some_and(|it| offset < it.removed_tombstones_end)
    };
    old.into_iter()
        .filter(|(place, offset)| has_missed(place.partition, *offset))
        .map(|(place, _)| place.number)
        .collect()
}
