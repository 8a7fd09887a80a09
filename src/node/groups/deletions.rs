//! Finds the partitions in which compaction has removed a tombstone that a group had not read.

use prkdb_proto::v1::figures_request::Item;
use prkdb_storage::kv::catalog::CollectionEntry;
use prkdb_types::Cleanup;

use super::{CommitKey, Group, start::first_offset};
use crate::{Node, forward::figures, router::Route, watch::reader_age_max_ms};

/// Returns the numbers of those partitions of a collection.
///
/// A recent commit before a removed tombstone is harmless: the deleted value was removed a whole tombstone retention
/// earlier, so the group cannot have read it.
pub(super) async fn missed(node: &Node, group: &Group, route: &Route) -> Vec<u32> {
    let row = &route.collection;
    if row.settings.cleanup != Cleanup::Compact {
        return Vec::new();
    }
    let recent_from_ms =
        node.clock().wall_ms().saturating_sub_unsigned(reader_age_max_ms(&node.catalog(), row));
    let old = row.partitions.iter().filter_map(|place| {
        let (offset, committed_ms) = position(group, row, place.number)?;
        (committed_ms < recent_from_ms).then_some((*place, offset))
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

/// Returns the offset of a group in a partition, and the time of its commit; `None` if the group cannot have read a value of the
/// partition's keys. Until its first commit in the child of a split, it is at the child's start, as of its commit in the parent.
fn position(group: &Group, row: &CollectionEntry, number: u32) -> Option<(u64, i64)> {
    let commit = |partition| group.commits.get(&CommitKey { collection: row.id, partition });
    let lineage = || std::iter::once(number).chain(row.layout.ancestors(number));
    let has_read =
        |it| commit(it).zip(first_offset(row, it)).is_some_and(|(at, first)| at.offset > first);
    let offset = commit(number).map(|it| it.offset).or_else(|| first_offset(row, number))?;
    lineage().any(has_read).then_some((offset, lineage().find_map(commit)?.committed_ms))
}
