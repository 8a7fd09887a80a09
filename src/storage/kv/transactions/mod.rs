//! The Kafka transactions of a shard: those that are open, those that have ended, and the offsets that readers skip.
//!
//! Partitions have no markers. A transaction begins and ends with a record of the control partition, and its batches
//! in between are *pending*: readers stop before the first of them, and their keys are not in the key index.

mod saved;
mod visibility;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prkdb_types::command::BeginTransaction;

pub(crate) use self::visibility::Visibility;

/// How long the end of a transaction is remembered: twice the longest timeout.
const ENDED_KEPT_MS: i64 = 2 * 60 * 60 * 1000;

/// Stands in [`Open::held`] for all offsets: a move does not copy which records were replaced.
pub(crate) const ALL_OFFSETS: u64 = u64::MAX;

/// A transaction that is open in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    /// Its first record.
    pub begin: BeginTransaction,
    /// The log's time then.
    pub began_ms: i64,
    /// Its first offset.
    pub first: u64,
}

/// An open transaction with its records.
#[derive(Debug)]
pub(crate) struct Open {
    pub(crate) head: OpenTransaction,
    /// The first offset of each run of its batches, and the one after the last.
    pub(super) ranges: Vec<(u64, u64)>,
    /// The keys of its pending records.
    pub(super) keys: Vec<Bytes>,
    /// Offsets before its first whose records were replaced since it began. Readers do not see their successors yet,
    /// so compaction keeps them.
    pub(crate) held: BTreeSet<u64>,
}

/// The transactions of a shard.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    /// By partition and producer.
    pub(crate) open: BTreeMap<(u32, i64), Open>,
    /// The same keys, by producer.
    by_producer: BTreeSet<(i64, u32)>,
    /// The highest number that has ended, and when, by producer.
    ended: BTreeMap<i64, (u64, i64)>,
    /// The producers of `ended`, by that time.
    by_end: BTreeSet<(i64, i64)>,
    pub(crate) visibility: Visibility,
}

impl Transactions {
    /// Returns the number of a producer's last transaction that has ended; 0 if none is remembered.
    pub(crate) fn last_ended(&self, producer: i64) -> u64 {
        self.ended.get(&producer).map_or(0, |(number, _)| *number)
    }

    /// Returns the open transactions of a producer.
    pub(crate) fn of_producer(&self, producer: i64) -> impl Iterator<Item = &BeginTransaction> {
        let partitions = self.by_producer.range((producer, 0)..=(producer, u32::MAX));
        partitions.filter_map(move |(_, partition)| {
            Some(&self.open.get(&(*partition, producer))?.head.begin)
        })
    }

    /// Returns the open transactions of a partition.
    pub(crate) fn of_partition(&self, partition: u32) -> impl Iterator<Item = &Open> {
        self.open.range((partition, i64::MIN)..=(partition, i64::MAX)).map(|(_, open)| open)
    }

    /// Returns the open transaction that has an offset.
    pub(crate) fn open_at(&self, partition: u32, offset: u64) -> Option<&Open> {
        self.of_partition(partition).find(|open| {
            let at = open.ranges.partition_point(|(_, end)| *end <= offset);
            open.ranges.get(at).is_some_and(|(from, _)| *from <= offset)
        })
    }

    pub(super) fn begin(&mut self, head: OpenTransaction) {
        let BeginTransaction { producer, partition, .. } = head.begin;
        self.visibility.open(partition, head.first);
        self.by_producer.insert((producer, partition));
        let open = Open { head, ranges: Vec::new(), keys: Vec::new(), held: BTreeSet::new() };
        let before = self.open.insert((partition, producer), open);
        assert!(before.is_none(), "a producer has one open transaction in a partition");
    }

    /// Removes an open transaction, and lets readers pass it.
    pub(super) fn close(&mut self, partition: u32, producer: i64, is_commit: bool) -> Option<Open> {
        let open = self.open.remove(&(partition, producer))?;
        self.by_producer.remove(&(producer, partition));
        self.visibility.close(
            partition,
            open.head.first,
            if is_commit { &[] } else { &open.ranges },
        );
        Some(open)
    }

    /// Notes offsets of replaced records for the transactions that readers cannot pass yet.
    pub(super) fn hold(&mut self, partition: u32, replaced: &[u64]) {
        for (_, open) in self.open.range_mut((partition, i64::MIN)..=(partition, i64::MAX)) {
            let first = open.head.first;
            open.held.extend(replaced.iter().filter(|offset| **offset < first));
        }
    }

    pub(super) fn note_end(&mut self, producer: i64, number: u64, now_ms: i64) {
        let number = number.max(self.last_ended(producer));
        if let Some((_, before_ms)) = self.ended.insert(producer, (number, now_ms)) {
            self.by_end.remove(&(before_ms, producer));
        }
        self.by_end.insert((now_ms, producer));
        while let Some(&(at_ms, oldest)) = self.by_end.first()
            && now_ms.saturating_sub(at_ms) > ENDED_KEPT_MS
        {
            self.by_end.pop_first();
            self.ended.remove(&oldest);
        }
    }
}

impl Open {
    pub(super) fn add(&mut self, from: u64, to: u64) {
        assert!(from >= self.head.first, "a batch follows the beginning of its transaction");
        match self.ranges.last_mut() {
            Some((_, end)) if *end == from => *end = to,
            _ => self.ranges.push((from, to)),
        }
    }
}
