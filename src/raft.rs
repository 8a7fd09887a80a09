//! Sharding strategies: which partition a key belongs to.
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let key = b"user:42";
//! use prkdb::raft::{ConsistentHashRing, RangePartitioner, PartitionStrategy};
//!
//! // Consistent hashing (default) - Minimal data movement on rebalance
//! let ring = ConsistentHashRing::new(3, 150); // 3 partitions, 150 virtual nodes
//! let partition = ring.get_partition(key);
//! # assert!(partition < 3);
//!
//! // Range partitioning - For ordered access patterns
//! let mut partitioner = RangePartitioner::new(3);
//! let partition = partitioner.get_partition(key);
//! # assert_eq!(partition, 0);
//!
//! // Split hotspots
//! partitioner.split_partition(0, b"middle_key")?;
//! # assert_eq!(partitioner.get_partition(key), 1);
//! # assert_eq!(partitioner.get_partition(b"a"), 0);
//! # Ok(())
//! # }
//! ```
//!
//! These are pure functions. The collections of a node and of a database choose their partitioner by their settings, and
//! a [`ConsistentHashRing`] with 150 virtual nodes gives the same answers as the partitioner `ring` there.

use std::{collections::BTreeMap, ops::Bound};

use prkdb_types::PartitionTable;

/// Options of reads.
pub mod rpc {
    pub use prkdb_types::ReadMode;
}

/// Maps keys to partitions.
pub trait PartitionStrategy {
    /// Returns the number of the partition that a key belongs to.
    fn get_partition(&self, key: &[u8]) -> u32;
}

/// Maps keys to partitions by consistent hashing: with one partition more, only the keys move that the new partition
/// gets.
#[derive(Debug)]
pub struct ConsistentHashRing(PartitionTable);

impl ConsistentHashRing {
    /// Returns a ring. More virtual nodes give the partitions more even shares, and take more memory.
    ///
    /// A ring has from 1 to 1,024 partitions, and from 1 to 1,000 virtual nodes for each: numbers outside are taken as
    /// the nearest inside.
    pub fn new(partitions: u32, virtual_nodes: u32) -> Self {
        Self(PartitionTable::ring(partitions, virtual_nodes))
    }
}

impl PartitionStrategy for ConsistentHashRing {
    fn get_partition(&self, key: &[u8]) -> u32 {
        self.0.partition(key)
    }
}

/// Maps ranges of keys to partitions, so that neighbouring keys lie together.
///
/// At first all keys belong to partition 0. Each split gives a part of them to another partition.
#[derive(Clone, Debug)]
pub struct RangePartitioner {
    partitions: u32,
    /// The partitions by the first keys of their ranges. The first range begins with the empty key.
    ranges: BTreeMap<Vec<u8>, u32>,
}

/// A split that is not possible.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SplitError {
    /// The partition has no keys, or does not exist.
    #[error("partition {0} has no range that could be split")]
    NoRange(u32),
    /// The key is not inside of the range of the partition.
    #[error(
        "partition {partition} cannot be split at \"{}\": the key is not inside of its range, and belongs to partition {owner}",
        .key.escape_ascii()
    )]
    Outside {
        /// The partition.
        partition: u32,
        /// The key.
        key: Vec<u8>,
        /// The partition that the key belongs to.
        owner: u32,
    },
}

impl RangePartitioner {
    /// Returns a partitioner for this many partitions, at least 1.
    pub fn new(partitions: u32) -> Self {
        Self { partitions: partitions.max(1), ranges: [(Vec::new(), 0)].into() }
    }

    /// Returns how many partitions there are.
    pub fn partitions(&self) -> u32 {
        self.partitions
    }

    /// Splits the range of a partition: the keys from `at` on go to the first partition without keys, or to a new one if
    /// all have some. Returns its number.
    ///
    /// # Errors
    /// [`SplitError`] if the partition has no keys, or `at` is not inside of its range.
    pub fn split_partition(&mut self, partition: u32, at: &[u8]) -> Result<u32, SplitError> {
        if !self.ranges.values().any(|owner| *owner == partition) {
            return Err(SplitError::NoRange(partition));
        }
        let owner = self.get_partition(at);
        if owner != partition || self.ranges.contains_key(at) {
            return Err(SplitError::Outside { partition, key: at.to_vec(), owner });
        }
        // Each split gives a range to the next partition, so that the first one without keys has this number.
        let next = u32::try_from(self.ranges.len()).unwrap_or(u32::MAX);
        self.partitions = self.partitions.max(next.saturating_add(1));
        self.ranges.insert(at.to_vec(), next);
        Ok(next)
    }
}

impl PartitionStrategy for RangePartitioner {
    fn get_partition(&self, key: &[u8]) -> u32 {
        let ranges = self.ranges.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        ranges.last().map_or(0, |(_, partition)| *partition)
    }
}

#[cfg(test)]
mod tests {
    use prkdb_types::Partitioner;

    use super::*;

    #[test]
    fn a_ring_answers_like_the_collections() {
        let ring = ConsistentHashRing::new(12, 150);
        let table = PartitionTable::shared(Partitioner::Ring, 12);
        for number in 0..1000 {
            let key = format!("key {number}");
            assert_eq!(ring.get_partition(key.as_bytes()), table.partition(key.as_bytes()));
        }
        assert_eq!(ConsistentHashRing::new(0, 0).get_partition(b"key"), 0);
    }

    #[test]
    fn one_partition_more_moves_only_keys_that_it_gets() {
        let (three, four) = (ConsistentHashRing::new(3, 150), ConsistentHashRing::new(4, 150));
        let mut moved = 0;
        for number in 0..1000 {
            let key = format!("key {number}");
            let (before, after) =
                (three.get_partition(key.as_bytes()), four.get_partition(key.as_bytes()));
            assert!(before == after || after == 3);
            moved += usize::from(before != after);
        }
        assert!((150..350).contains(&moved), "{moved} of 1000 moved");
    }

    #[test]
    fn a_range_is_split_where_it_is() {
        let mut ranges = RangePartitioner::new(2);
        assert_eq!(ranges.split_partition(0, b"m"), Ok(1));
        assert_eq!(ranges.split_partition(0, b"c"), Ok(2), "both have keys: a third comes");
        assert_eq!(ranges.partitions(), 3);
        let owners = [b"a", b"c", b"l", b"m", b"z"].map(|key| ranges.get_partition(key));
        assert_eq!(owners, [0, 2, 2, 1, 1]);
        assert_eq!(ranges.split_partition(7, b"a"), Err(SplitError::NoRange(7)));
        for (partition, key) in [(0, b"x"), (1, b"m"), (0, b"c")] {
            assert!(matches!(
                ranges.split_partition(partition, key),
                Err(SplitError::Outside { .. })
            ));
        }
        assert!(ranges.split_partition(0, b"").is_err(), "nothing would be left");
    }
}
