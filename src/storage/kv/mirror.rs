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
