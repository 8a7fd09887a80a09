//! Finds the partitions in which a group misses an offset, so that its unread records there are not part of its lag.
//!
//! A Kafka consumer commits in a partition only after it has read a record there. If it hangs or stops before that, nothing
//! records where it began, and `auto.offset.reset` decides at its next start.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_driver::signal::lock;
use prkdb_proto::v1::figures_request;
use prkdb_types::command::PartitionPlace;
use prost::Message as _;

use super::{
    COLLECTION, CommitKey,
    rows::{self, CommitRow, GroupRow},
};
use crate::{Node, forward::figures};

/// Returns whether a partition without an offset has received records that its group should have read. Older records do
/// not count, because a consumer that starts at the end skips them on purpose.
pub(super) fn is_missing(since_ms: i64, newest_ms: Option<i64>) -> bool {
    newest_ms.is_some_and(|newest_ms| newest_ms >= since_ms)
}

/// A partition without an offset, in a collection in which its group has offsets.
struct Candidate {
    group: String,
    /// When the group was created, or when it committed "no offset" there.
    since_ms: i64,
    place: PartitionPlace,
}

/// Returns the number of partitions in which each group that this node coordinates misses an offset.
pub(super) fn count_by_group(node: &Node) -> BTreeMap<String, u64> {
    let mut newest = BTreeMap::new();
    let mut counts = BTreeMap::new();
    for Candidate { group, since_ms, place } in candidates(node) {
        let newest_ms =
            newest.entry(place.partition).or_insert_with(|| match node.shards().get(place.shard) {
                Some(handle) => figures::newest_ms(&handle.shard, place.partition),
                None => lock(&node.remote_times.newest).get(&place.partition).copied(),
            });
        if is_missing(since_ms, *newest_ms) {
            *counts.entry(group).or_default() += 1;
        }
    }
    counts
}

/// Requests the times that [`count_by_group`] needs from other nodes.
pub(super) async fn ask_for_remote_newest(node: &Node) -> BTreeMap<u32, i64> {
    let places = candidates(node).into_iter().map(|it| (it.place.shard, it.place.partition));
    let remote: BTreeSet<_> =
        places.filter(|(shard, _)| node.shards().get(*shard).is_none()).collect();
    let request = |(shard, partition)| {
        (shard, figures_request::Item { partition, with_newest: true, ..Default::default() })
    };
    let found = figures::look_up(node, remote.into_iter().map(request).collect(), &mut 0).await;
    found.into_iter().filter_map(|(partition, item)| Some((partition, item.newest_ms?))).collect()
}

/// Returns the candidates of the groups that this node coordinates. Unreadable rows are skipped.
fn candidates(node: &Node) -> Vec<Candidate> {
    let Ok(route) = node.route(COLLECTION) else { return Vec::new() };
    let (catalog, mut candidates) = (node.catalog(), Vec::new());
    let handles = route.shards().into_iter().filter_map(|number| node.shard(number).ok());
    for handle in handles.filter(|handle| handle.is_leading()) {
        let snapshot = handle.shard.snapshot();
        let mut committed = BTreeMap::<String, BTreeSet<CommitKey>>::new();
        for (key, _) in rows::all_commits(&snapshot, route.collection.id) {
            let Some((group, key)) = rows::group_and_commit(&key) else { continue };
            committed.entry(group).or_default().insert(key);
        }
        let mut values = snapshot.values();
        for (group, keys) in committed {
            let leaf = snapshot.leaf(route.collection.id, &rows::group_key(&group));
            let found = leaf.and_then(|leaf| values.read(leaf).ok());
            let Some(row) = found.and_then(|it| GroupRow::decode(it.value).ok()) else { continue };
            let ids: BTreeSet<u32> = keys.iter().map(|key| key.collection).collect();
            let collections = ids.iter().filter_map(|id| catalog.collections.get(id));
            for collection in collections.filter(|collection| !collection.is_dropped) {
                // The group reads an added partition from its first offset, so it has a lag there.
                let first_added = row.partitions_at_start.get(&collection.id).unwrap_or(&u32::MAX);
                for &place in &collection.partitions {
                    let key = CommitKey { collection: collection.id, partition: place.number };
                    let since_ms = match (place.number >= *first_added, keys.contains(&key)) {
                        (false, false) => Some(row.created_ms),
                        (true, true) => snapshot
                            .leaf(route.collection.id, &rows::commit_key(&group, key))
                            .and_then(|leaf| CommitRow::decode(values.read(leaf).ok()?.value).ok())
                            .and_then(|commit| commit.is_unset.then_some(commit.committed_ms)),
                        _ => None,
                    };
                    candidates.extend(since_ms.map(|since_ms| Candidate {
                        group: group.clone(),
                        since_ms,
                        place,
                    }));
                }
            }
        }
    }
    candidates
}
