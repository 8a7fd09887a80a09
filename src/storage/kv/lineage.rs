//! What the parent and the child of a split keep for each other.
//!
//! A record stays in the partition to which it was written, and readers find it only there. The child must serve its
//! keys from any shard, so it has an *annex*: a hidden partition with a copy of the latest record of each inherited key,
//! at its original offset. Only the key index reads an annex.
//!
//! Two rules keep the keys and the streams in agreement:
//! - When an ancestor trims a record, the child trims its copy, which deletes the key.
//! - Before a child loses a record that replaces an original, the ancestors *withdraw* that original.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_types::RecordView;
use prost::Message;

/// Set in the number of an annex. No other number in frames is that large.
const ANNEX_BIT: u32 = 1 << 31;

/// Returns the number in frames of a child's annex.
pub fn annex_of(partition: u32) -> u32 {
    partition | ANNEX_BIT
}

/// Returns whether a number in frames is that of an annex.
pub fn is_annex(partition: u32) -> bool {
    partition & ANNEX_BIT != 0
}

/// Returns the child that an annex belongs to, and any other partition as it is.
pub fn owner_of(partition: u32) -> u32 {
    partition & !ANNEX_BIT
}

/// Hides an ancestor's records of some keys that a child has. Field numbers are format.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Withdrawal {
    /// The first of the keys.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) from: Bytes,
    /// The first key after them; empty if there is none.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) to: Bytes,
    /// The offsets of the values that stay, in order.
    #[prost(uint64, repeated, tag = "3")]
    pub(crate) kept: Vec<u64>,
    /// The child's end when these values were the latest of their keys; `u64::MAX` if tombstones are hidden too.
    #[prost(uint64, tag = "4")]
    pub(crate) child_end: u64,
}

impl Withdrawal {
    /// Returns the withdrawal of every record of a range of keys.
    pub fn of_all(from: Bytes, to: Bytes) -> Self {
        Self { from, to, kept: Vec::new(), child_end: u64::MAX }
    }

    fn hides(&self, record: &RecordView<'_>) -> bool {
        record.key.is_some_and(|key| *self.from <= *key && (self.to.is_empty() || *key < *self.to))
            && (record.value.is_some() || self.child_end == u64::MAX)
            && self.kept.binary_search(&record.offset).is_err()
    }

    /// Returns whether this hides everything that another one hides. A value that was replaced stays so.
    fn covers(&self, other: &Self) -> bool {
        self.from <= other.from
            && (self.to.is_empty() || (!other.to.is_empty() && other.to <= self.to))
            && other.child_end <= self.child_end
    }
}

/// How far the ancestors of a compacted child have withdrawn the values that it replaces. Field numbers are format.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Settled {
    /// No record of the child before this offset replaces a value that an ancestor still shows.
    #[prost(uint64, tag = "1")]
    pub before: u64,
    /// The time of the log at which that was found.
    #[prost(int64, tag = "2")]
    pub at_ms: i64,
    /// The number of inherited keys that were unchanged.
    #[prost(uint64, tag = "3")]
    pub unchanged: u64,
}

/// The values of its ancestors that a child had replaced at some time.
#[derive(Debug)]
pub struct Settlement {
    /// That time, by the log.
    pub found_ms: i64,
    /// What hides these values.
    pub withdrawals: Vec<Withdrawal>,
    /// What holds once all ancestors hide them.
    pub settled: Settled,
}

/// The state of one partition as a parent and as a child, or a change of it. Field numbers are format.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Lineage {
    /// The records that it hides.
    #[prost(message, repeated, tag = "1")]
    pub withdrawals: Vec<Withdrawal>,
    /// What its ancestors hide.
    #[prost(message, optional, tag = "2")]
    pub settled: Option<Settled>,
}

impl Lineage {
    /// Returns whether readers must not see a record.
    pub(crate) fn hides(&self, record: &RecordView<'_>) -> bool {
        self.withdrawals.iter().any(|withdrawal| withdrawal.hides(record))
    }

    /// Returns a number that changes when more records are hidden.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.withdrawals.iter().fold(0, |sum, it| sum.rotate_left(7).wrapping_add(it.child_end))
    }

    /// Applies a change. Changes may be repeated, and arrive in any order.
    pub(crate) fn merge(this: &mut Arc<Self>, change: Self) {
        let own = Arc::make_mut(this);
        own.settled = own.settled.into_iter().chain(change.settled).max_by_key(|it| it.before);
        for new in change.withdrawals {
            if !own.withdrawals.iter().any(|known| known.covers(&new)) {
                own.withdrawals.retain(|known| !new.covers(known));
                own.withdrawals.push(new);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_withdrawal_brings_no_record_back() {
        let of = |from: &'static str, to: &'static str, kept: &[u64], child_end| Withdrawal {
            from: from.into(),
            to: to.into(),
            kept: kept.to_vec(),
            child_end,
        };
        let (old, new, other) =
            (of("m", "p", &[1, 2], 7), of("m", "", &[2], 9), of("c", "m", &[], 3));
        for withdrawals in [[&other, &old, &new, &new], [&other, &new, &old, &other]] {
            let (mut lineage, withdrawals) = (Arc::default(), withdrawals.map(Clone::clone).into());
            Lineage::merge(&mut lineage, Lineage { withdrawals, settled: None });
            assert_eq!(lineage.withdrawals, [other.clone(), new.clone()]);
        }
    }
}
