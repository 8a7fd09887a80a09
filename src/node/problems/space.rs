//! The hint for a full disk: which collections take the space, and which command frees it.

use std::cmp::Reverse;

use prkdb_storage::kv::{catalog::CollectionEntry, lineage::annex_of};
use prkdb_types::shell;

use super::MaySee;
use crate::Node;

/// Collections in the hint.
const NAMES_MAX: usize = 3;
pub(super) const FREE_SPACE: &str = "free space on the disk of the data directory";

/// Returns how to free the disk of this node.
pub(super) fn hint(node: &Node, may_see: MaySee<'_>) -> String {
    let catalog = node.catalog();
    let rows = catalog.live().filter(|row| !row.name.is_system() && may_see(row.name.as_str()));
    describe(node, rows.map(|row| (row, bytes_here(node, row))).collect())
}

/// Returns about how many bytes a collection has in the shards of this node.
fn bytes_here(node: &Node, row: &CollectionEntry) -> u64 {
    // A deletion does not reach a replica that waits for a new copy.
    let shards =
        row.all_shards().into_iter().filter(|shard| node.cluster().repairs.of(*shard).is_none());
    let handles = shards.filter_map(|shard| node.shards().get(shard));
    let in_shards = handles.map(|handle| {
        let places = row.all_places().filter(|place| place.shard == handle.number);
        let partitions = places.flat_map(|place| [place.partition, annex_of(place.partition)]);
        let states = partitions.filter_map(|partition| handle.shard.partition_state(partition));
        // The size of a compacted partition counts records that cleaning has removed.
        states.map(|state| state.size_bytes).sum::<u64>().min(handle.shard.stats().log_bytes)
    });
    in_shards.sum()
}

fn describe(node: &Node, mut sizes: Vec<(&CollectionEntry, u64)>) -> String {
    sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let largest = sizes.iter().take(NAMES_MAX).filter(|(_, bytes)| *bytes >= 1 << 20);
    let remedies = largest.map(|(row, bytes)| {
        let (name, mib) = (row.name.as_str(), bytes >> 20);
        // Retention and truncation would have to write a tombstone for each key first.
        if node.shards().local().any(|handle| handle.shard.keys(row.id) > 0) {
            let command = format!("prkdb collection drop {}", shell::name_with(name, ""));
            format!("{name} has {mib} MiB and a key index, so only dropping it frees space now: {command}")
        } else {
            let arguments = shell::name_with(name, "--drop-unread --before @TIME");
            format!("{name} has {mib} MiB: prkdb collection truncate {arguments}")
        }
    });
    let remedies: Vec<_> = remedies.collect();
    if remedies.is_empty() {
        return FREE_SPACE.to_owned();
    }
    format!("{FREE_SPACE}, or delete records. {}", remedies.join("; "))
}
