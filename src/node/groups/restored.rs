//! Lowers the committed offsets that are beyond the end of their partitions after a restore or a recovery. The group would
//! otherwise skip the next records. That happens if a shard was lost, or its last writes were.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_types::command::PartitionPlace;
use tracing::warn;

use super::{Change, Edit, ResetOffset, ResetRow, commits, store};
use crate::{Node, forward::figures::resolve_all, outcome::Failure, read::Position};

/// Lowers them in every group, after an event such as "a restore".
///
/// # Errors
/// The errors of reading and writing groups.
pub(crate) async fn lower_offsets(node: &Arc<Node>, event: &str) -> Result<(), Failure> {
    lower(node, store::names(node).await?, event).await.map(drop)
}

/// Lowers them in the groups of a shard that this node leads, after a recovery. Returns a line for each.
///
/// # Errors
/// As [`lower_offsets`].
pub(crate) async fn lower_offsets_in(node: &Arc<Node>, shard: u32) -> Result<Vec<String>, Failure> {
    node.check_leads(shard)?;
    node.catch_up_catalog().await?;
    lower(node, store::names_in(node, shard).await?, "a recovery").await
}

/// Names each lowered offset in the log, in the group's history of resets, and in the result.
async fn lower(node: &Arc<Node>, names: Vec<String>, event: &str) -> Result<Vec<String>, Failure> {
    let (catalog, mut ends, mut lines) = (node.catalog(), BTreeMap::new(), Vec::new());
    for name in names {
        let group = store::read(node, &name).await?;
        let (mut commits, mut offsets) = (Vec::new(), Vec::new());
        for (key, offset) in group.commits.iter().map(|(key, commit)| (*key, commit.offset)) {
            let (collection, partition) = (key.collection, key.partition);
            let row = catalog.collections.get(&collection).filter(|row| !row.is_dropped);
            let Some((row, place)) = row.and_then(|row| Some((row, row.place(partition)?))) else {
                continue;
            };
            let end = match ends.get(&place.partition) {
                Some(end) if *end >= offset => continue,
                // A recovery cancels the moves that it concerns, and the source of another one may be sealed.
                _ if node.is_recovering() && row.target(partition).is_some() => continue,
                _ => end_of(node, place).await?,
            };
            ends.insert(place.partition, end);
            if offset > end {
                warn!(group = name, collection = %row.name, partition, offset, end, "a committed offset is beyond the end of its partition: it is set to the end");
                lines.push(format!(
                    "group '{name}' is moved back from offset {offset} to {end} in {}:{partition}",
                    row.name
                ));
                commits.push(Change { key, offset: Some(end) });
                offsets.push(ResetOffset {
                    collection,
                    partition,
                    before: Some(offset),
                    after: Some(end),
                });
            }
        }
        if !commits.is_empty() {
            let reason = format!("beyond the end after {event}");
            let reset = Some(ResetRow { time_ms: node.clock().wall_ms(), reason, offsets });
            // A mirror raises its commits again when it has copied the lost records.
            let mirrored = group.commits.iter().filter(|(_, commit)| commit.note.is_mirrored);
            let notes = mirrored.map(|(key, commit)| (*key, commit.note.clone())).collect();
            commits::write(
                node,
                &name,
                (&group, &[]),
                Edit { commits, notes, reset, ..Edit::default() },
            )
            .await?;
        }
    }
    Ok(lines)
}

/// Returns the end of a partition, with the records of open transactions.
async fn end_of(node: &Node, place: PartitionPlace) -> Result<u64, Failure> {
    if let Some(handle) = node.shards().get(place.shard) {
        handle.read_barrier().await?;
        return Ok(handle.shard.log_end(place.partition));
    }
    let found = resolve_all(node, &[(place, Position::Latest)]).await?;
    Ok(found.iter().map(|found| found.offset + found.held).sum())
}
