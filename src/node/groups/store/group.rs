//! A stored group, and the changes that can be made to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::groups::{
    roster::Roster,
    rows::{CommitKey, ResetRow},
};

/// A group as it was when it was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Version of its own row; `None`: the group does not exist.
    pub version: Option<u64>,
    /// Time of creation, in milliseconds since 1970.
    pub created_ms: i64,
    /// Number of offset resets so far.
    pub(super) resets: u64,
    /// Until this time, a commit without a member ID may come from a Kafka consumer that a reset has removed.
    pub(in crate::groups) dismissed_until_ms: i64,
    /// Number of partitions that each collection had when the group began to read it, by collection id.
    pub partitions_at_start: BTreeMap<u32, u32>,
    /// Members and their partitions.
    pub roster: Arc<Roster>,
    /// Number of members that have rows of their own; `None` if the group was last written before level 4.
    pub(super) member_rows: Option<u32>,
    /// Committed offsets, as far as they were read.
    pub commits: BTreeMap<CommitKey, Commit>,
    /// Partitions with an offset in an open Kafka transaction, if all offsets were read.
    pub pending: BTreeSet<CommitKey>,
}

/// The committed offset of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The next offset to read.
    pub offset: u64,
    /// Time of the commit, in milliseconds since 1970.
    pub committed_ms: i64,
    /// Id of the member that committed, and the sequence number of the commit.
    pub by: (String, u64),
    /// The note that a Kafka client stored with it.
    pub note: CommitNote,
    /// Version of its row.
    pub(super) version: u64,
}

/// A Kafka client's note on an offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitNote {
    /// Any text.
    pub metadata: String,
    /// Leader epoch of the last record that it has read.
    pub leader_epoch: Option<u32>,
    /// The client has committed "the beginning", and expects that back in place of the offset.
    pub is_earliest: bool,
    /// The client has committed "no offset", and expects that back, so that it applies its own policy.
    pub is_unset: bool,
    /// No client has committed the offset here: a mirror has copied it, and may replace it.
    pub is_mirrored: bool,
}

impl CommitNote {
    /// Returns whether Kafka clients get a negative number in place of the offset.
    pub(in crate::groups) fn is_symbolic(&self) -> bool {
        self.is_earliest || self.is_unset
    }
}

/// Change of a committed offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// The partition.
    pub key: CommitKey,
    /// The next offset to read; `None` removes the committed offset.
    pub offset: Option<u64>,
}

/// Change of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edit {
    /// Committed offsets to change; the others stay.
    pub commits: Vec<Change>,
    /// Notes for some of these offsets.
    pub notes: BTreeMap<CommitKey, CommitNote>,
    /// Id of the member that commits, and the sequence number of the commit.
    pub by: (String, u64),
    /// Change of the group's own row.
    pub row: RowEdit,
    /// Entry for the history of resets.
    pub reset: Option<ResetRow>,
    /// Collections that the group reads as if for the first time from now on.
    pub forgotten: BTreeSet<u32>,
    /// Collections that the group begins to read, although the edit has no offset for them.
    pub begun: BTreeSet<u32>,
}

impl Group {
    /// Returns the committed offset of a partition.
    pub(in crate::groups) fn committed(&self, key: CommitKey) -> Option<u64> {
        self.commits.get(&key).map(|commit| commit.offset)
    }

    /// Returns whether a partition was added after the group began to read the collection. That needs an offset in the
    /// collection, because a consumer that never commits would read the added partitions again at every start.
    pub(in crate::groups) fn is_added(&self, key: CommitKey) -> bool {
        let all = CommitKey { partition: 0, ..key }..=CommitKey { partition: u32::MAX, ..key };
        self.is_later(key) && self.commits.range(all).next().is_some()
    }

    /// As [`Group::is_added`], whether or not the group has an offset in the collection.
    pub(in crate::groups) fn is_later(&self, key: CommitKey) -> bool {
        self.partitions_at_start.get(&key.collection).is_some_and(|count| key.partition >= *count)
    }

    /// Returns whether a commit must store the partition count of a collection. Usually a join has done that.
    pub(in crate::groups) fn begins_with_commit(&self, collection: u32) -> bool {
        !self.partitions_at_start.contains_key(&collection)
    }

    /// Returns the collections whose last offsets some changes remove. All offsets must have been read.
    pub(in crate::groups) fn emptied_by(&self, changes: &[Change]) -> BTreeSet<u32> {
        let mut is_set: BTreeMap<_, _> = self.commits.keys().map(|key| (*key, true)).collect();
        is_set.extend(changes.iter().map(|change| (change.key, change.offset.is_some())));
        let kept: BTreeSet<u32> = is_set
            .into_iter()
            .filter_map(|(key, is_set)| is_set.then_some(key.collection))
            .collect();
        changes.iter().map(|change| change.key.collection).filter(|id| !kept.contains(id)).collect()
    }

    /// Returns the sequence number of a member's last commit in a partition, whose offset must have been read.
    pub(in crate::groups) fn last_sequence(&self, member: &str, key: CommitKey) -> Option<u64> {
        let released = self.roster.members.get(member)?.released.get(&key).copied();
        let own = self.commits.get(&key).filter(|commit| commit.by.0 == member);
        released.max(own.map(|commit| commit.by.1))
    }
}

/// Change of a group's own row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RowEdit {
    /// No change; the group is created if it does not exist.
    #[default]
    Keep,
    /// New members, or new owners of partitions.
    Roster(Arc<Roster>),
    /// Remove all members, which are still running.
    Dismiss,
    /// Remove the group.
    Remove,
}
