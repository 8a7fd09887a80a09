//! What the row of a collection stores about its source, if the collection is a mirror or was one.
//!
//! A mirror has only its source's committed records, each at the source's offset. Its position is the end of each partition.

use prost::Message;

use super::catalog::{Catalog, CollectionEntry};
use crate::bug::bug;

/// The source of a mirror, and its promotion. Field numbers are format, and need level 10.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Mirror {
    /// The ID of the source's cluster.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// The ID of the topic or collection in that cluster.
    #[prost(string, tag = "2")]
    pub topic_id: String,
    /// Present once clients may write to the collection.
    #[prost(message, optional, tag = "3")]
    pub promotion: Option<Promotion>,
    /// The compactions that have ended or were relaxed, oldest first. Each kept its tombstones longer than the one before it.
    #[prost(message, repeated, tag = "4")]
    pub former_compactions: Vec<FormerCompaction>,
}

/// A compaction that may have left holes in the records that a mirror has yet to copy.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct FormerCompaction {
    /// How long it kept a tombstone.
    #[prost(uint64, tag = "1")]
    pub tombstone_retention_ms: u64,
    /// When the mirror got other settings, in milliseconds since 1970.
    #[prost(int64, tag = "2")]
    pub until_ms: i64,
}

impl Mirror {
    /// Notes a change of the tombstone retention, which is `None` without compaction.
    pub fn note_compaction(&mut self, before: Option<u64>, after: Option<u64>, until_ms: i64) {
        let Some(tombstone_retention_ms) =
            before.filter(|ms| after.is_none_or(|after| after > *ms))
        else {
            return;
        };
        self.former_compactions.retain(|it| it.tombstone_retention_ms < tombstone_retention_ms);
        self.former_compactions.push(FormerCompaction { tombstone_retention_ms, until_ms });
    }
}

/// The end of a mirror.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Promotion {
    /// The offset up to which each partition was copied, by number.
    #[prost(uint64, repeated, tag = "1")]
    pub final_ends: Vec<u64>,
    /// The lowest offset of a new record, if readers may hold offsets that were not copied; otherwise 0.
    #[prost(uint64, tag = "2")]
    pub resumes_at: u64,
}

impl CollectionEntry {
    /// Returns whether the collection is a mirror that is not promoted.
    pub fn is_mirror(&self) -> bool {
        self.layout.mirror.as_ref().is_some_and(|mirror| mirror.promotion.is_none())
    }

    /// Returns whether a restore or a recovery leaves a gap in its partitions. A mirror copies its lost records again.
    pub fn gets_gaps(&self) -> bool {
        !self.name.is_system() && (!self.is_mirror() || bug!(MirrorGetsGap))
    }
}

impl Catalog {
    /// Returns whether a partition of this shard belongs to a mirror that is not promoted.
    pub fn is_mirror(&self, partition: u32) -> bool {
        self.role(partition).is_some_and(|role| role.is_mirror)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirror_keeps_the_last_use_of_each_shorter_tombstone_retention() {
        let (mut mirror, mut before) = (Mirror::default(), None);
        for (now_ms, after, wanted) in [
            (1, Some(20), vec![]),
            (2, Some(20), vec![]),
            (3, Some(10), vec![]),
            (4, Some(30), vec![(10, 4)]),
            (5, None, vec![(10, 4), (30, 5)]),
            (6, Some(10), vec![(10, 4), (30, 5)]),
            (7, None, vec![(10, 7)]),
        ] {
            mirror.note_compaction(std::mem::replace(&mut before, after), after, now_ms);
            let former = mirror.former_compactions.iter();
            let found: Vec<_> = former.map(|it| (it.tombstone_retention_ms, it.until_ms)).collect();
            assert_eq!(found, wanted, "at {now_ms}");
        }
    }
}
