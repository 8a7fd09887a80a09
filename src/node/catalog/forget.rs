//! Forgets dropped collections, once they take room and every shard has removed their partitions.
//!
//! The data shards learn it first. If this is interrupted, the rows are still there, and the next round repeats it.

use std::collections::BTreeSet;

use prkdb_storage::kv::catalog::{Catalog, CollectionEntry};

use super::{Turn, names, shards};
use crate::{Node, outcome::Failure};

/// So many dropped rows are kept, and so many partitions in them.
const DROPPED_ROWS_MAX: usize = 100;
const DROPPED_PARTITIONS_MAX: usize = 10_000;

/// Returns the rows that are due to be forgotten.
fn due(catalog: &Catalog) -> Vec<&CollectionEntry> {
    let mut rows: Vec<_> = catalog.collections.values().filter(|row| row.is_dropped).collect();
    // A catalogue without a row is that of a new cluster.
    if catalog.live().next().is_none() {
        rows.pop();
    }
    let partitions: usize = rows.iter().map(|row| row.partitions.len()).sum();
    if rows.len() <= DROPPED_ROWS_MAX && partitions <= DROPPED_PARTITIONS_MAX {
        rows.clear();
    }
    rows
}

/// Forgets the dropped collections if they are many.
pub(super) async fn forget_dropped(node: &Node, turn: &Turn<'_>) -> Result<(), Failure> {
    let catalog = node.catalog();
    let rows = due(&catalog);
    if rows.is_empty() {
        return Ok(());
    }
    let (mut ids, mut hosts) = (BTreeSet::new(), BTreeSet::new());
    'rows: for row in rows {
        let all = row.all_shards();
        for shard in &all {
            // The target of a move may be gone for good. Its row stays, and delays no other.
            if node.leader_of_shard(*shard).is_none() {
                continue 'rows;
            }
            shards::update_one(node, row, *shard).await?;
        }
        ids.insert(row.id);
        hosts.extend(all);
    }
    if ids.is_empty() {
        return Ok(());
    }
    // The shards forget the ends of the partitions too.
    turn.write(names::before_forgetting(node, &ids).await?).await?;
    let record = catalog.forgetting(&ids).into_record();
    for shard in hosts.into_iter().filter(|shard| *shard != 0) {
        shards::send(node, shard, vec![record.clone()]).await?;
    }
    turn.write(vec![record]).await?;
    tracing::info!(collections = ids.len(), "forgot dropped collections");
    Ok(())
}
