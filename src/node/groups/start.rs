//! Decides where a group continues in a partition.

use std::collections::BTreeMap;

use prkdb_storage::{Bounds, kv::catalog::CollectionEntry};

use super::{CommitKey, Group};
use crate::{Node, forward::figures::resolve_all, outcome::Failure, read::Position, router::Route};

/// Where a reader continues in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At this offset, even if the partition does not have it any more.
    Offset(u64),
    /// At the first record of a partition that is still being created, so that its first offset is not known yet.
    Earliest,
}

impl Start {
    /// Returns the committed offset, or else the first offset that an added partition ever had. Otherwise, the reader's own
    /// settings decide.
    pub fn of(
        row: &CollectionEntry,
        partition: u32,
        committed: Option<u64>,
        is_added: bool,
    ) -> Option<Self> {
        let first = || first_offset(row, partition).map_or(Self::Earliest, Self::Offset);
        committed.map(Self::Offset).or_else(|| is_added.then(first))
    }

    /// As [`Start::of`], for a group whose offsets were all read.
    pub(super) fn of_group(group: &Group, row: &CollectionEntry, partition: u32) -> Option<Self> {
        let key = CommitKey { collection: row.id, partition };
        Self::of(row, partition, group.committed(key), group.is_added(key))
    }

    /// Returns the offset in a partition with these bounds.
    pub fn offset(self, bounds: Bounds) -> u64 {
        match self {
            Self::Offset(offset) => offset,
            Self::Earliest => bounds.log_start,
        }
    }
}

/// Returns the offset at which a partition began; `None` if this node does not know that yet.
pub fn first_offset(row: &CollectionEntry, partition: u32) -> Option<u64> {
    row.partitions.get(partition as usize)?;
    match row.layout.ranges.get(partition as usize) {
        Some(range) => (!range.is_inheriting).then_some(range.first_offset),
        None => Some(0),
    }
}

/// Returns the offsets at which a group continues in some partitions of a collection.
///
/// # Errors
/// [`prkdb_types::ErrorCode::NoLeader`].
pub async fn offsets(
    node: &Node,
    route: &Route,
    group: &Group,
    is_asked: impl Fn(u32) -> bool,
) -> Result<BTreeMap<u32, u64>, Failure> {
    let mut offsets = BTreeMap::new();
    let mut unknown = Vec::new();
    for place in route.collection.partitions.iter().filter(|place| is_asked(place.number)) {
        match Start::of_group(group, &route.collection, place.number) {
            Some(Start::Offset(offset)) => offsets.extend([(place.number, offset)]),
            Some(Start::Earliest) => unknown.push((*place, Position::Earliest)),
            None => {}
        }
    }
    let found = Box::pin(resolve_all(node, &unknown)).await?;
    offsets
        .extend(unknown.iter().zip(found).map(|((place, _), found)| (place.number, found.offset)));
    Ok(offsets)
}
