//! Decides where a group continues in a partition.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_storage::{
    Bounds,
    kv::catalog::{Catalog, CollectionEntry},
};
use prkdb_types::command::PartitionPlace;

use super::{CommitKey, Group};
use crate::{Node, forward::figures::resolve_all, outcome::Failure, read::Position, router::Route};

/// What the rows of a group store about its position in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// The group has committed this offset.
    Committed(u64),
    /// A Kafka client has committed "earliest", when the partition began at this offset.
    Earliest(u64),
    /// A Kafka client has committed "no offset" at a time, when the partition ended at `offset`.
    Unset { offset: u64, since_ms: i64 },
    /// The partition was added after the group began to read the collection, so the group reads all of it.
    Added,
    /// The group has had no offset since it was created, so the reader's own settings decide.
    None { since_ms: i64 },
}

impl Standing {
    /// Returns the standing of a group whose offsets were all read.
    pub(super) fn of(group: &Group, key: CommitKey) -> Self {
        match group.commits.get(&key) {
            Some(commit) if commit.note.is_unset => {
                Self::Unset { offset: commit.offset, since_ms: commit.committed_ms }
            }
            Some(commit) if commit.note.is_earliest => Self::Earliest(commit.offset),
            Some(commit) => Self::Committed(commit.offset),
            None if group.is_added(key) => Self::Added,
            None => Self::None { since_ms: group.created_ms },
        }
    }

    /// Returns where the group's lag begins; `None` if it has no lag.
    pub(super) fn start(self, row: &CollectionEntry, partition: u32) -> Option<Start> {
        match self {
            Self::Committed(offset) | Self::Earliest(offset) | Self::Unset { offset, .. } => {
                Some(Start::Offset(offset))
            }
            Self::Added => Start::of(row, partition, None, true),
            Self::None { .. } => None,
        }
    }

    /// Returns since when a Kafka consumer would apply `auto.offset.reset`; `None` if the group has a position.
    pub(super) fn without_offset_since_ms(self) -> Option<i64> {
        match self {
            Self::Unset { since_ms, .. } | Self::None { since_ms } => Some(since_ms),
            Self::Committed(_) | Self::Earliest(_) | Self::Added => None,
        }
    }
}

/// Returns a group's standing in each partition of the collections in which it has an offset.
pub(super) fn standings<'c>(
    group: &Group,
    catalog: &'c Catalog,
) -> impl Iterator<Item = (&'c CollectionEntry, PartitionPlace, Standing)> {
    let ids: BTreeSet<u32> = group.commits.keys().map(|key| key.collection).collect();
    let rows = ids.into_iter().filter_map(|id| catalog.collections.get(&id));
    rows.filter(|row| !row.is_dropped).flat_map(move |row| {
        row.partitions.iter().map(move |place| {
            let key = CommitKey { collection: row.id, partition: place.number };
            (row, *place, Standing::of(group, key))
        })
    })
}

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
        Standing::of(group, CommitKey { collection: row.id, partition }).start(row, partition)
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
