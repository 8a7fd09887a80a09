//! Finds the partitions in which compaction has removed a tombstone that a group had not read.

use std::{collections::BTreeSet, sync::Arc};

use prkdb_proto::v1::{GroupPartition, figures_reply, figures_request::Item};
use prkdb_storage::kv::catalog::CollectionEntry;
use prkdb_types::{Cleanup, ErrorCode};

use super::{CommitKey, Group, commits::committed_to, start::first_offset, store};
use crate::{Node, context::Context, forward::figures, outcome::Failure, router::Route};

/// Returns the figures of the last removal of tombstones from some partitions of a collection, by their numbers. The settings at
/// the removal decide, not the present ones.
pub(super) async fn removals(
    node: &Node,
    row: &CollectionEntry,
    is_asked: impl Fn(u32) -> bool,
) -> Vec<(u32, figures_reply::Item)> {
    if row.settings.cleanup != Cleanup::Compact && row.version == 0 {
        // It has never been compacted.
        return Vec::new();
    }
    let places: Vec<_> = row.partitions.iter().filter(|place| is_asked(place.number)).collect();
    let requests = places.iter().map(|place| {
        (
            place.shard,
            Item { partition: place.partition, with_removed_tombstones: true, ..Item::default() },
        )
    });
    let mut found = figures::look_up(node, requests.collect(), &mut 0).await;
    found.retain(|_, item| item.removed_tombstones_end > 0);
    places
        .iter()
        .filter_map(|place| Some((place.number, found.remove(&place.partition)?)))
        .collect()
}

/// Returns the numbers of the partitions of a collection in which a group has missed a deletion.
pub(super) async fn missed(node: &Node, group: &Group, route: &Route) -> Vec<u32> {
    let position = |number| position(group, &route.collection, number);
    let removals = removals(node, &route.collection, |number| position(number).is_some()).await;
    let missed = removals.into_iter().filter(|(number, removal)| {
        position(*number).is_some_and(|(offset, committed_ms)| {
            offset < removal.removed_tombstones_end && committed_ms <= removal.stale_until_ms
        })
    });
    missed.map(|(number, _)| number).collect()
}

/// Refuses to copy or shift the offsets of a group in some partitions if it has missed a deletion there. The commit has a new time, so
/// nobody would be told afterwards.
pub(super) async fn check_copy(
    context: &Context,
    name: &str,
    scopes: &[(Arc<Route>, u32)],
) -> Result<(), Failure> {
    let (node, shard) = (&context.node, store::shard_of(&context.node, name)?);
    let mut found = BTreeSet::new();
    if let Some(holder) = node.holder_elsewhere(shard)? {
        let described = context.describe_groups_at((&holder, shard), vec![name.to_owned()]).await?;
        let partitions = described.into_iter().flat_map(|group| group.partitions);
        found.extend(
            partitions
                .filter(GroupPartition::has_missed_deletion)
                .map(|it| (it.collection, it.partition)),
        );
    } else {
        let group = store::read(node, name).await?;
        for route in committed_to(node, &group)? {
            let numbers = missed(node, &group, &route).await;
            found.extend(
                numbers.into_iter().map(|it| (route.collection.name.as_str().to_owned(), it)),
            );
        }
    }
    let mut places =
        scopes.iter().map(|(route, number)| (route.collection.name.as_str().to_owned(), *number));
    let Some((collection, number)) = places.find(|it| found.contains(it)) else { return Ok(()) };
    let message = format!(
        "group '{name}' is out of range in {collection}/{number}: compaction has removed a deletion that it had not read; nothing was changed"
    );
    let hint = "discard your copy of the keys, and pass --to-earliest; to continue without that deletion, run prkdb consume with --skip-trimmed";
    Err(Failure::new(ErrorCode::ResetRefused, message).with_hint(hint))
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
