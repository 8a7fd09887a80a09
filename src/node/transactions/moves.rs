//! Lets the end of a transaction follow a partition that moves.
//!
//! A move copies open transactions, and the ends that reach its source before the seal. A later end may be missing from
//! the copy. So the coordinator, which also writes the seal, waits for the outcome of the move and sends the end again.

use std::time::Duration;

use prkdb_storage::kv::catalog::{Catalog, CollectionEntry};
use prkdb_types::command::PartitionPlace;

use super::{Partition, Row};
use crate::Node;

/// Interval of the checks for the end of a seal.
const INTERVAL: Duration = Duration::from_millis(10);

/// Returns the collection and the number of each partition of a transaction, without those that are dropped.
fn partitions<'a>(
    catalog: &'a Catalog,
    row: &'a Row,
) -> impl Iterator<Item = (&'a CollectionEntry, u32)> {
    row.partitions.iter().filter_map(|Partition { collection, number }| {
        Some((catalog.collections.get(collection).filter(|it| !it.is_dropped)?, *number))
    })
}

/// Returns where the partitions of a transaction are served.
pub(super) fn places(catalog: &Catalog, row: &Row) -> Vec<PartitionPlace> {
    partitions(catalog, row).filter_map(|(collection, number)| collection.place(number)).collect()
}

/// As [`places`], as soon as none of them is sealed.
pub(super) async fn settled_places(node: &Node, row: &Row) -> Vec<PartitionPlace> {
    let is_sealed = |(collection, number): (&CollectionEntry, u32)| {
        collection.layout.moves.get(&number).is_some_and(|under_way| under_way.is_sealed)
    };
    loop {
        let catalog = node.catalog();
        if !partitions(&catalog, row).any(is_sealed) {
            return places(&catalog, row);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
