//! Checks the ranges of a collection, and chooses the shards of movable partitions.

use std::collections::BTreeMap;

use bytes::Bytes;
use prkdb_storage::kv::{
    catalog::CollectionEntry,
    compaction::{CLIENT_PARTITIONER, Properties},
    layout::{Layout, RANGES_MAX, SPLIT_KEY_BYTES_MAX},
};
use prkdb_types::{ErrorCode, KeyIndex, command::PartitionPlace};

use super::decide::numbers_gone;
use crate::{Node, outcome::Failure};

pub(crate) fn refused(message: String) -> Failure {
    Failure::new(ErrorCode::AlterRefused, message)
}

pub(crate) fn check_split_key(key: &[u8]) -> Result<(), Failure> {
    if key.len() <= SPLIT_KEY_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "a split key of {} bytes, limit {SPLIT_KEY_BYTES_MAX} bytes (split-key-bytes)",
        key.len()
    );
    Err(Failure::new(ErrorCode::KeyTooLarge, message)
        .with_hint("split at a shorter prefix of the key"))
}

/// Returns the layout of a new collection whose ranges begin at some keys, in any order.
///
/// # Errors
/// [`ErrorCode::InvalidArgument`] and [`ErrorCode::KeyTooLarge`].
pub fn range_layout(mut keys: Vec<Bytes>) -> Result<Layout, Failure> {
    keys.sort_unstable();
    keys.iter().try_for_each(|key| check_split_key(key))?;
    let message = if keys.len() >= RANGES_MAX {
        format!("{} ranges, limit {RANGES_MAX} (ranges)", keys.len() + 1)
    } else if keys.first().is_some_and(Bytes::is_empty) {
        "a split key is empty".to_owned()
    } else if let Some([key, _]) = keys.windows(2).find(|pair| pair.first() == pair.last()) {
        format!("split key \"{}\" is given twice", key.escape_ascii())
    } else {
        return Ok(Layout::with_split_keys(&keys));
    };
    Err(Failure::new(ErrorCode::InvalidArgument, message))
}

/// Refuses a row whose ranges or mark do not fit its settings, or the properties that it gets or has.
pub(super) fn check_layout(
    node: &Node,
    row: &CollectionEntry,
    properties: Option<&Properties>,
) -> Result<(), Failure> {
    let (name, is_keyed, catalog) =
        (&row.name, row.settings.key_index == KeyIndex::On, node.catalog());
    if row.has_ranges() && !is_keyed {
        let message = format!("collection '{name}': ranges need a key index");
        return Err(Failure::new(ErrorCode::InvalidArgument, message));
    }
    let properties = properties.or_else(|| catalog.properties.get(&row.id));
    if is_keyed
        && row.can_reshape()
        && properties.is_some_and(|all| all.contains_key(CLIENT_PARTITIONER.0))
    {
        return Err(refused(format!(
            "collection '{name}': the partitioner 'client' keeps all keys in one shard, so it cannot be combined with ranges or --movable"
        )));
    }
    if row.has_ranges() && row.layout.ranges.len() != row.partitions.len() {
        return Err(refused(format!(
            "collection '{name}' is partitioned by range: to add a partition, split an existing one"
        ))
        .with_hint("prkdb partition split --help"));
    }
    Ok(())
}

/// Returns the next number in frames. The caller has the catalogue's lock, and stores the number.
pub(crate) fn next_partition(node: &Node) -> Result<u32, Failure> {
    let catalog = node.catalog();
    catalog.check_partitions_left(1).map_err(numbers_gone)?;
    Ok(catalog.next_partition())
}

/// Chooses shards for partitions of a movable collection: the one with the fewest of them, and of several such, the one
/// whose nodes have the fewest.
pub(crate) struct ShardChoice {
    /// The nodes of each working shard, and the number of its partitions.
    shards: BTreeMap<u32, (Vec<u64>, usize)>,
    of_nodes: BTreeMap<u64, usize>,
}

impl ShardChoice {
    /// Begins with the partitions that are placed already.
    pub(crate) fn new(node: &Node, places: &[PartitionPlace]) -> Self {
        let empty = |shard| (shard, (node.nodes_of_shard(shard).into_iter().collect(), 0));
        let mut choice = Self {
            shards: node.working_shards().into_iter().map(empty).collect(),
            of_nodes: BTreeMap::new(),
        };
        places.iter().for_each(|place| choice.count(place.shard));
        choice
    }

    fn count(&mut self, shard: u32) {
        if let Some((nodes, count)) = self.shards.get_mut(&shard) {
            *count += 1;
            nodes.iter().for_each(|node| *self.of_nodes.entry(*node).or_default() += 1);
        }
    }

    /// Returns the shard for one more partition. One that is in a shard already leaves it only for an emptier one.
    pub(crate) fn take(&mut self, present: Option<u32>) -> u32 {
        let rank = |(shard, (nodes, count)): &(&u32, &(Vec<u64>, usize))| {
            let of_nodes: usize = nodes.iter().filter_map(|node| self.of_nodes.get(node)).sum();
            (*count, Some(**shard) != present, of_nodes)
        };
        let shard =
            self.shards.iter().min_by_key(rank).map_or(present.unwrap_or(1), |(shard, _)| *shard);
        self.count(shard);
        shard
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_goes_to_the_emptiest_shard_and_then_to_the_emptiest_nodes() {
        let shards = [(1, vec![1, 2, 3]), (2, vec![2, 3, 4]), (3, vec![4, 5, 6])];
        let shards = shards.into_iter().map(|(shard, nodes)| (shard, (nodes, 0))).collect();
        let mut choice = ShardChoice { shards, of_nodes: BTreeMap::new() };
        assert_eq!(
            [None, None, None, Some(2), Some(2)].map(|present| choice.take(present)),
            [1, 3, 2, 2, 3]
        );
    }

    #[test]
    fn split_keys_are_sorted_and_wrong_ones_refused() {
        let layout = |keys: &[&str]| {
            range_layout(keys.iter().map(|key| Bytes::from(key.to_string())).collect())
        };
        assert_eq!(layout(&["p", "g"]).unwrap().ranges[1].to, "p");
        for wrong in [&["g", ""][..], &["g", "p", "g"], &[&"x".repeat(257)]] {
            assert!(layout(wrong).is_err(), "{wrong:?}");
        }
    }
}
