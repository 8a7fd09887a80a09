//! Finds the partitions in which a group misses an offset, so that its unread records there are not part of its lag.
//!
//! A Kafka consumer commits in a partition only after it has read a record there. If it hangs or stops before that, nothing
//! records where it began, and `auto.offset.reset` decides at its next start.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_driver::signal::lock;
use prkdb_proto::v1::figures_request;
use prkdb_types::command::PartitionPlace;

use super::{start::standings, store};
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

/// Returns the candidates of the groups that this node coordinates.
fn candidates(node: &Node) -> Vec<Candidate> {
    let (catalog, mut candidates) = (node.catalog(), Vec::new());
    for (name, group) in store::coordinated(node) {
        candidates.extend(standings(&group, &catalog).filter_map(|(_, place, standing)| {
            let since_ms = standing.without_offset_since_ms()?;
            Some(Candidate { group: name.clone(), since_ms, place })
        }));
    }
    candidates
}
