//! Keeps the offsets and leader epochs under a collection's name from falling when the name is used again.
//!
//! A drop or a rename stores which collection had the name. The next collection with that name continues after the ends of
//! its partitions, which the data shards know. Before the catalogue forgets a dropped collection, it stores those ends itself.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::try_join_all;
use prkdb_storage::{
    bug::bug,
    kv::catalog::{CollectionEntry, UsedName},
    sequencer::GAP_MIN,
};
use prkdb_types::{CollectionName, ErrorCode, quota::final_name};

use super::{levels::all_have_current_level, shards};
use crate::{Node, fence, forward::figures, outcome::Failure};

/// So many names are kept (`used-names`).
const USED_NAMES_MAX: usize = 10_000;

/// Returns the records that accompany a new version of a row: its new name is in use, and its previous name is free.
pub(super) fn records(node: &Node, row: &CollectionEntry, reuses_offsets: bool) -> Vec<Bytes> {
    let catalog = node.catalog();
    let taken = catalog.used_name(&row.name).filter(|_| !row.is_dropped);
    let mut records = Vec::from_iter(taken.map(UsedName::removal));
    let previous = catalog.collections.get(&row.id).map(|known| known.name.folded());
    let freed = previous.filter(|name| row.is_dropped || *name != row.name.folded());
    if let Some(name) = freed.filter(|_| !reuses_offsets && all_have_current_level(node)) {
        if catalog.used_names().nth(USED_NAMES_MAX - 1).is_some() {
            records
                .extend(catalog.used_names().min_by_key(|it| it.freed_ms).map(UsedName::removal));
        }
        let (collection, freed_ms) = (Some(row.id), node.log_wall_ms());
        let next_collection = catalog.next_collection();
        let used = UsedName { name, collection, freed_ms, next_collection, ..UsedName::default() };
        records.push(used.into_record());
    }
    records
}

/// Raises the first offset and the leader epochs of a row that takes a used name. Returns whether it has changed the row.
///
/// # Errors
/// A shard of the name's previous collection has no leader; or that collection is newer than the restore that takes its name.
pub(super) async fn continue_offsets(
    node: &Node,
    row: &mut CollectionEntry,
) -> Result<bool, Failure> {
    let catalog = node.catalog();
    // A mirror has the offsets of its source, and a collection that gets its name back has kept its own.
    // The partial copy of a restore gets its records before it gets its final name.
    let name = CollectionName::parse(final_name(row.name.as_str()));
    let used = catalog.used_name(name.as_ref().unwrap_or(&row.name));
    let used = used.filter(|it| it.collection != Some(row.id));
    let Some(used) = used.filter(|_| !row.is_dropped && !row.is_mirror()) else { return Ok(false) };
    let UsedName { end, epoch, .. } = resolved(node, used).await?;
    if end == 0 || bug!(UsedNameForgotten) {
        return Ok(false);
    }
    let before = catalog.collections.get(&row.id).map(|known| known.name.as_str());
    let is_restored =
        before.is_some_and(|it| final_name(it).eq_ignore_ascii_case(row.name.as_str()));
    let is_freed_since = row.id < used.next_collection;
    if is_restored && is_freed_since && end > row.layout.continues_at {
        let message = format!(
            "another collection has had the name '{}' since the restore began, and its readers would skip restored records",
            row.name
        );
        return Err(Failure::new(ErrorCode::AlterRefused, message)
            .with_hint("run the restore again, or rename the copy to an unused name"));
    }
    let layout = &mut row.layout;
    layout.continues_at = layout.continues_at.max(end).max(GAP_MIN);
    layout.min_epoch = layout.min_epoch.max(epoch);
    Ok(true)
}

/// Returns the records that keep the names of some dropped collections after the catalogue has forgotten their rows.
pub(super) async fn before_forgetting(
    node: &Node,
    ids: &BTreeSet<u32>,
) -> Result<Vec<Bytes>, Failure> {
    let (catalog, mut records) = (node.catalog(), Vec::new());
    for used in catalog.used_names().filter(|it| it.collection.is_some_and(|id| ids.contains(&id)))
    {
        records.push(resolved(node, used).await?.into_record());
    }
    Ok(records)
}

/// Returns a name with the end and the epoch of its collection.
async fn resolved(node: &Node, used: &UsedName) -> Result<UsedName, Failure> {
    let (catalog, mut found) = (node.catalog(), UsedName { collection: None, ..used.clone() });
    let Some(row) = used.collection.and_then(|id| catalog.collections.get(&id)) else {
        return Ok(found);
    };
    // From then on, no shard accepts a record under the name.
    shards::update(node, row, row.all_shards()).await?;
    let mut by_shard = BTreeMap::<u32, Vec<u32>>::new();
    row.partitions.iter().for_each(|it| by_shard.entry(it.shard).or_default().push(it.partition));
    let loss = node.last_loss(|shard| by_shard.contains_key(&shard));
    let ends = by_shard.into_iter().map(|(shard, all)| figures::highest_end(node, shard, all));
    let base = row.partitions.iter().map(|it| row.epoch_base(it.number)).fold(0, u32::max);
    for (end, term) in try_join_all(ends).await? {
        found.end = found.end.max(end);
        found.epoch = found.epoch.max(base.saturating_add(u32::try_from(term).unwrap_or(u32::MAX)));
    }
    // A recovery leaves no gap in a dropped partition, although it may have lost the last records.
    found.end = found.end.max(fence::offset_after(loss));
    found.epoch = found.epoch.max(fence::min_epoch(loss));
    Ok(found)
}
