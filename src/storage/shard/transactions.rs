//! Questions about the Kafka transactions of a shard.

use bytes::Bytes;

use super::Shard;
use crate::kv::{transactions::OpenTransaction, window::Remembered};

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

    /// Returns the offsets that can be read, and how many follow them behind an open transaction.
    pub fn held_bounds(&self, partition: u32) -> (crate::Bounds, u64) {
        let stream = self.stream();
        let bounds = stream.bounds(partition);
        (bounds, stream.all_bounds(partition).high_watermark.saturating_sub(bounds.high_watermark))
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
