//! Questions about the Kafka transactions of a shard.

use std::ops::Range;

use bytes::Bytes;
use prkdb_types::batch::Batches;

use super::Shard;
use crate::{
    StorageError,
    kv::{transactions::OpenTransaction, window::Remembered},
    sequencer::is_gap,
};

impl Shard {
    /// Returns the offset that the next record of a partition gets. Readers stop before it while a transaction is open.
    pub fn log_end(&self, partition: u32) -> u64 {
        self.stream().all_bounds(partition).high_watermark
    }

    /// Returns how many offsets of a partition, from one on, have records that are or may become committed.
    pub fn records_from(&self, partition: u32, offset: u64) -> u64 {
        let bounds = self.stream().all_bounds(partition);
        let offsets = bounds.high_watermark.saturating_sub(offset.max(bounds.log_start));
        offsets.saturating_sub(self.vacant_from(partition, offset, &mut 0))
    }

    /// Returns where the aborted offsets or the gap just before `end` begin; `end` if there are none.
    pub fn start_of_hidden(&self, partition: u32, end: u64) -> u64 {
        let runs = self.stream().visibility.runs(partition, (end.saturating_sub(1), end));
        runs.first().map_or(end, |(from, _)| *from)
    }

    /// Returns the gaps that a partition has in its offsets, in ascending order.
    pub fn gaps(&self, partition: u32) -> Vec<Range<u64>> {
        let runs = self.stream().visibility.runs(partition, (0, u64::MAX));
        runs.into_iter().map(|(from, to)| from..to).filter(|run| is_gap(run.clone())).collect()
    }

    /// Returns the end of a partition that this shard has, or has dropped.
    pub fn last_end(&self, partition: u32) -> u64 {
        let state = self.state();
        state
            .partition(partition)
            .map_or_else(|| state.catalog().dropped_end(partition), |it| it.next_offset)
    }

    /// Returns the offsets that can be read, and how many follow them behind an open transaction.
    pub fn held_bounds(&self, partition: u32) -> (crate::Bounds, u64) {
        let stream = self.stream();
        let bounds = stream.bounds(partition);
        (bounds, stream.all_bounds(partition).high_watermark.saturating_sub(bounds.high_watermark))
    }

    /// Returns the leader epoch for a batch that a reader gets just before the end of what it can read: no batch before
    /// that offset has a higher one, and no later batch a lower one. `None` if the end has moved on.
    ///
    /// # Errors
    /// As [`Shard::fetch`].
    pub fn epoch_before(&self, partition: u32, end: u64) -> Result<Option<i32>, StorageError> {
        {
            let state = self.state();
            if state.partition(partition).is_some_and(|stats| stats.next_offset == end) {
                // Not the replica's present term: entries of earlier terms may still be applied.
                let term = state.applied().map_or(0, |id| id.term);
                return Ok(Some(state.catalog().leader_epoch(partition, term)));
            }
        }
        let next = Batches::new(self.fetch_uncommitted(partition, end, 1)?.parts).next();
        let next = next.and_then(Result::ok).filter(|batch| batch.base_offset() == end);
        Ok(next.map(|batch| batch.header().leader_epoch))
    }

    /// Returns the open transactions, once for each of their partitions.
    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        self.state().transactions().open.values().map(|open| open.head.clone()).collect()
    }

    /// Returns the number of a producer's last transaction that has ended here; 0 if none is remembered.
    pub fn last_ended(&self, producer: i64) -> u64 {
        self.state().transactions().last_ended(producer)
    }

    /// Returns the keys with a prefix that have a record of an open transaction.
    pub fn pending_keys(&self, collection: u32, prefix: &[u8]) -> Vec<Bytes> {
        self.state().pending_keys(collection, prefix)
    }

    /// Returns the producers of a partition, each with its epoch and its last batch.
    pub fn producers(&self, partition: u32) -> Vec<(i64, i16, Remembered)> {
        self.state().windows().of_partition(partition)
    }
}

#[cfg(test)]
impl Shard {
    /// Returns how many aborted runs a partition keeps in memory.
    pub(crate) fn aborted_runs(&self, partition: u32) -> usize {
        self.stream().visibility.runs(partition, (0, u64::MAX)).len()
    }
}
