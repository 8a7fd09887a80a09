//! Begins the split or the move of a partition, and chooses the shards of movable partitions.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use prkdb_proto::v1::reshape_request::{Measure, Step};
use prkdb_storage::kv::{
    catalog::CollectionEntry,
    compaction::{CLIENT_PARTITIONER, Properties},
    layout::{Activity, Layout, RANGES_MAX, SPLIT_KEY_BYTES_MAX},
};
use prkdb_types::{CollectionName, ErrorCode, KeyIndex, command::PartitionPlace};
use tokio::time::timeout;

use super::{Turn, decide::numbers_gone, shards};
use crate::{
    Node,
    outcome::{Failure, Outcome},
    reshape::ask,
};

/// The level that adds ranges, splits and moves.
pub(super) const LEVEL_OF_LAYOUTS: u32 = 2;
/// The level that gives the child of a split an annex.
pub(super) const LEVEL_OF_ANNEXES: u32 = 3;
/// How long a stored split or move waits for its shards to learn of it. After that the mover tells them.
const UPDATE_TIME_MAX: Duration = Duration::from_secs(2);

fn refused(message: String) -> Failure {
    Failure::new(ErrorCode::AlterRefused, message)
}

fn check_split_key(key: &[u8]) -> Result<(), Failure> {
    if key.len() <= SPLIT_KEY_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "a split key of {} bytes, limit {SPLIT_KEY_BYTES_MAX} bytes (split-key-bytes)",
        key.len()
    );
    Err(Failure::new(ErrorCode::KeyTooLarge, message)
        .with_hint("split at the beginning of the key"))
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
            "collection '{name}': the partitioner client keeps all keys in one shard, so it excludes ranges and --movable"
        )));
    }
    if row.has_ranges() && row.layout.ranges.len() != row.partitions.len() {
        return Err(refused(format!(
            "collection '{name}' has ranges: it gets more partitions by splits"
        ))
        .with_hint("prkdb partition split --help"));
    }
    Ok(())
}

/// Runs a change in a task of its own: the catalogue's lock must be held while an entry is pending.
async fn to_the_end<T: Send + 'static>(
    change: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> Result<T, Failure> {
    let stopped = |_| Err(Failure::unknown("the node stopped before the catalogue was changed"));
    tokio::spawn(change).await.unwrap_or_else(stopped)
}

/// Returns the next version of a collection's row, and one of its partitions.
fn next_row(
    node: &Node,
    name: &CollectionName,
    number: u32,
) -> Result<(CollectionEntry, PartitionPlace), Failure> {
    let route = node.route(name.as_str())?;
    let row = &route.collection;
    Ok((CollectionEntry { version: row.version + 1, ..row.clone() }, route.place(number)?))
}

/// Returns the next number in frames. The caller has the catalogue's lock, and stores the number.
fn next_partition(node: &Node) -> Result<u32, Failure> {
    let catalog = node.catalog();
    catalog.check_partitions_left(1).map_err(numbers_gone)?;
    Ok(catalog.next_partition())
}

fn busy(row: &CollectionEntry, number: u32, doing: &str) -> Failure {
    refused(format!("partition {number} of collection '{}' is {doing}", row.name))
        .with_hint(format!("wait until its state is ok: prkdb collection describe {}", row.name))
}

/// Asks a question before anything is changed.
async fn ask_first(
    node: &Node,
    place: (u32, u32),
    step: Step,
) -> Result<prkdb_proto::v1::ReshapeReply, Failure> {
    ask(node, place, step)
        .await
        .map_err(|failure| Failure { outcome: Outcome::NotApplied, ..failure })
}

/// Splits a partition at a key, or at its middle key. Returns the stored row, whose last partition is the new one.
///
/// # Errors
/// [`ErrorCode::NotLeader`] unless this node leads the metadata shard; [`ErrorCode::AlterRefused`] for a split that is
/// not possible; the errors of a write.
pub async fn split_partition(
    node: &Arc<Node>,
    name: CollectionName,
    number: u32,
    at: Option<Bytes>,
) -> Result<CollectionEntry, Failure> {
    let node = Arc::clone(node);
    to_the_end(async move {
        let turn = Turn::take(&node).await?;
        let (mut row, place) = next_row(&node, &name, number)?;
        let Some(range) = row.layout.range(number) else {
            return Err(refused(format!("collection '{name}' hashes its keys: only a range is split"))
                .with_hint("create a collection with --partitioner range, and copy"));
        };
        match row.activity(number) {
            Activity::Idle if row.partitions.len() < RANGES_MAX => {}
            Activity::Idle => return Err(refused(format!("collection '{name}' has {RANGES_MAX} ranges, which is the limit (ranges)"))),
            Activity::Splitting => return Err(busy(&row, number, "being split")),
            Activity::Moving { .. } => return Err(busy(&row, number, "moving")),
        }
        let at = match at {
            Some(at) => at,
            None => {
                let measured = ask_first(&node, (place.shard, place.partition), Step::Measure(Measure {})).await?;
                Some(measured.middle_key).filter(|key| !key.is_empty()).ok_or_else(|| {
                    refused(format!("partition {number} of collection '{name}' has fewer than two keys, and so no middle")).with_hint("name a key with --at")
                })?
            }
        };
        check_split_key(&at)?;
        if at <= range.from || (!range.to.is_empty() && at >= range.to) {
            let message = format!("partition {number} of collection '{name}' cannot be split at \"{}\": the key is not strictly inside its range", at.escape_ascii());
            return Err(refused(message).with_hint(format!("prkdb collection describe {name}")));
        }
        row.begin_split(place, at, next_partition(&node)?, node.clock().wall_ms());
        turn.write_row(&row, None).await?;
        let _or_later = timeout(UPDATE_TIME_MAX, shards::update_one(&node, &row, place.shard)).await;
        Ok(row)
    })
    .await
}

/// Begins to move a partition to a shard, in place of any other move; to its present shard, that only cancels. Returns
/// the stored row, and whether this call changed it.
///
/// # Errors
/// [`ErrorCode::NotLeader`] unless this node leads the metadata shard; [`ErrorCode::AlterRefused`] for a move that is not
/// possible; [`ErrorCode::DiskFull`] and [`ErrorCode::IndexMemory`] for a target without room; the errors of a write.
pub async fn move_partition(
    node: &Arc<Node>,
    name: CollectionName,
    number: u32,
    to_shard: u32,
) -> Result<(CollectionEntry, bool), Failure> {
    let node = Arc::clone(node);
    to_the_end(async move {
        let turn = Turn::take(&node).await?;
        let (mut row, place) = next_row(&node, &name, number)?;
        if !row.is_movable() {
            return Err(refused(format!(
                "collection '{name}' is not movable: its keys may share transactions"
            ))
            .with_hint(format!("prkdb collection alter {name} --movable")));
        }
        let bound_for = match row.activity(number) {
            Activity::Idle => place.shard,
            Activity::Moving { to_shard } => to_shard,
            Activity::Splitting => return Err(busy(&row, number, "being split")),
        };
        if bound_for == to_shard {
            return Ok((CollectionEntry { version: row.version - 1, ..row }, false));
        }
        row.cancel_move(number);
        if to_shard != place.shard {
            begin_move(&node, &mut row, place, to_shard).await?;
        }
        turn.write_row(&row, None).await?;
        let _or_later =
            timeout(UPDATE_TIME_MAX, shards::update_one(&node, &row, place.shard)).await;
        Ok((row, true))
    })
    .await
}

/// Adds the move of an idle partition to a row, if the shard has room. The caller has the catalogue's lock.
pub(super) async fn begin_move(
    node: &Node,
    row: &mut CollectionEntry,
    source: PartitionPlace,
    shard: u32,
) -> Result<(), Failure> {
    if !node.working_shards().contains(&shard) {
        let message = format!("there is no shard {shard} that takes partitions");
        return Err(
            Failure::new(ErrorCode::PartitionNotFound, message).with_hint("prkdb shard list")
        );
    }
    let measured =
        ask_first(node, (source.shard, source.partition), Step::Measure(Measure {})).await?;
    ask_first(node, (shard, 0), Step::Room(measured.size.unwrap_or_default())).await?;
    let target = PartitionPlace { partition: next_partition(node)?, number: source.number, shard };
    row.begin_move(target, node.cluster_id());
    Ok(())
}

/// Chooses shards for partitions of a movable collection: the one with the fewest of them, and of several such, the one
/// whose nodes have the fewest.
pub(super) struct ShardChoice {
    /// The nodes of each working shard, and the number of its partitions.
    shards: BTreeMap<u32, (Vec<u64>, usize)>,
    of_nodes: BTreeMap<u64, usize>,
}

impl ShardChoice {
    /// Begins with the partitions that are placed already.
    pub(super) fn new(node: &Node, places: &[PartitionPlace]) -> Self {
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
    pub(super) fn take(&mut self, present: Option<u32>) -> u32 {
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
