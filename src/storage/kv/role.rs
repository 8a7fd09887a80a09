//! What a shard knows about the range, the split or the move of one of its partitions.
//!
//! The role follows from the collection's row, and arrives with the partition's command. Most partitions have none.

use bytes::Bytes;
use prost::Message;

/// What may be done with a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Phase {
    /// Everything.
    Serving = 0,
    /// It is read and written, and is the source or the new half of a copy: it is not trimmed, and keeps its tombstones.
    Held = 1,
    /// It is about to be served by another shard: only the copy reads it, and nothing is appended.
    Sealed = 2,
    /// Another shard serves it: only the copy appends to it, and nothing reads it.
    Arriving = 3,
    /// It has left, or its move was cancelled. It is removed when the key index has forgotten its keys.
    Gone = 4,
}

impl Phase {
    /// Returns whether clients may read and write.
    pub fn is_served(self) -> bool {
        matches!(self, Self::Serving | Self::Held)
    }
}

/// The role of a partition in its shard. Field numbers are format.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Role {
    /// What may be done with it.
    #[prost(enumeration = "Phase", tag = "1")]
    pub phase: i32,
    /// The first key of its range.
    #[prost(bytes = "bytes", tag = "2")]
    pub from: Bytes,
    /// The first key after its range; empty if there is none.
    #[prost(bytes = "bytes", tag = "3")]
    pub to: Bytes,
    /// The number in frames of the partition whose keys it is inheriting.
    #[prost(uint32, optional, tag = "4")]
    pub parent: Option<u32>,
    /// Added to the shard's term, it gives the leader epoch that Kafka clients see.
    #[prost(uint32, tag = "5")]
    pub epoch_base: u32,
    /// The keys that children without an annex have inherited from it.
    #[prost(message, optional, tag = "6")]
    pub given: Option<Given>,
    /// Whether it has an [annex](super::lineage), or one of its children has.
    #[prost(bool, tag = "7")]
    pub is_split: bool,
    /// The offset at which its own records begin, if it is a child that has inherited all its keys.
    #[prost(uint64, tag = "8")]
    pub first_offset: u64,
    /// Its records of the keys that its children have are before this offset, once the splits have ended.
    #[prost(uint64, tag = "9")]
    pub last_split: u64,
    /// Whether only the appends of a [mirror](super::mirror) write to it. This field and the next need level 10.
    #[prost(bool, tag = "10")]
    pub is_mirror: bool,
    /// It skips the offsets below this one, when it stops being a mirror or gets a name that was used before.
    #[prost(uint64, tag = "11")]
    pub resumes_at: u64,
}

/// Keys that a partition has given to others by splits of level 2, which wrote each key into the child again.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Given {
    /// The first of the keys.
    #[prost(bytes = "bytes", tag = "1")]
    pub from: Bytes,
    /// Their records are before this offset.
    #[prost(uint64, tag = "2")]
    pub before: u64,
    /// When the last of these splits began, in milliseconds since 1970.
    #[prost(int64, tag = "3")]
    pub split_ms: i64,
}

impl Role {
    /// Returns whether a key is in the partition's range. Without ranges, every key is.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.from <= *key && (self.to.is_empty() || *key < *self.to)
    }

    /// Returns whether some keys are outside the partition's range.
    pub fn is_bounded(&self) -> bool {
        !self.from.is_empty() || !self.to.is_empty()
    }
}
