//! Decides which removed records a consumer group has not read, for the node and for its clients.

use std::collections::BTreeMap;

use crate::v1::{GroupDescription, GroupPartition};

impl GroupPartition {
    /// Returns whether the group is out of range only because compaction has removed a deletion that it had not read.
    pub fn has_missed_deletion(&self) -> bool {
        let is_within = |offset| (self.log_start..=self.log_end).contains(&offset);
        self.out_of_range && self.committed.is_none_or(is_within)
    }
}

/// The offsets that a truncation removes from a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The number of the partition.
    pub partition: u32,
    /// The first offset that is removed.
    pub start: u64,
    /// The first offset that stays.
    pub end: u64,
}

/// A group that has an offset in a collection, or a member that reads it.
#[derive(Debug)]
pub struct Reader {
    /// The name of the group.
    pub name: String,
    partitions: BTreeMap<u32, GroupPartition>,
}

impl Reader {
    /// Returns the reader of a group; `None` if the group does not read the collection.
    pub fn of(group: GroupDescription, collection: &str) -> Option<Self> {
        let is_read = |name: &String| name.eq_ignore_ascii_case(collection);
        let own = group.partitions.into_iter().filter(|it| is_read(&it.collection));
        let partitions: BTreeMap<_, _> = own.map(|it| (it.partition, it)).collect();
        // The node also describes the partitions that Kafka members own.
        let counts = !partitions.is_empty()
            || group.members.iter().any(|it| it.collections.iter().any(is_read));
        counts.then(|| Self { name: group.group.unwrap_or_default().name, partitions })
    }

    /// Returns the group's offset in a partition, if it is valid.
    fn offset(&self, partition: u32) -> Option<u64> {
        self.partitions
            .get(&partition)
            .filter(|it| !it.out_of_range && !it.missing_offset)?
            .committed
    }

    /// Returns the first offset of a cut that the group has not committed, or the end of the cut.
    pub fn first_uncommitted(&self, cut: &Cut) -> u64 {
        self.offset(cut.partition).unwrap_or(0).clamp(cut.start, cut.end)
    }

    /// Returns the part of a cut that the group has not read, unless that part is known to contain no record.
    pub fn unread(&self, cut: &Cut) -> Option<Cut> {
        let has_no_record = self.partitions.get(&cut.partition).is_some_and(|it| {
            let has_no_lag = it.lag == Some(0) && self.offset(cut.partition).is_some();
            (it.is_empty || has_no_lag) && cut.end <= it.log_end
        });
        let start = self.first_uncommitted(cut);
        (start < cut.end && !has_no_record).then_some(Cut { start, ..*cut })
    }
}
