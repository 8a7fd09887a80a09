//! Counts the offsets of a partition that have no record, so that a lag counts records.

use prkdb_types::{
    DecompressLimit,
    batch::{Batch, Batches},
};

use super::Shard;
use crate::kv::state::DECOMPRESSED_BYTES_MAX;

/// About so many bytes of one partition are read to count its records.
const COUNTED_BYTES_MAX: usize = 1 << 20;

impl Shard {
    /// Returns how many offsets from `offset` on are aborted, or have lost their records to cleaning.
    ///
    /// Only the batches of a cleaned partition tell how many records they have. Reading them is taken from
    /// `bytes_left`, and offsets beyond the bytes that were read count as records.
    pub fn vacant_from(&self, partition: u32, offset: u64, bytes_left: &mut usize) -> u64 {
        let mut from = offset.max(self.stream_bounds(partition).log_start);
        let withdrawn_end = self.withdrawn(partition).map_or(0, |withdrawn| withdrawn.before);
        let cleaned_end = self.stream().cleaned_end(partition).max(withdrawn_end);
        let (mut vacant, mut read) = (0, 0);
        let bytes_max = COUNTED_BYTES_MAX.min(*bytes_left);
        while from < cleaned_end && read < bytes_max {
            let fetched = self.fetch(partition, from, bytes_max - read).ok();
            let Some(fetched) = fetched.filter(|it| it.next_offset > from) else { break };
            let batches = Batches::new(fetched.parts).map_while(Result::ok);
            let records: u64 = batches.map(|batch| records_from(&batch, from)).sum();
            vacant += (fetched.next_offset - from).saturating_sub(records);
            (from, read) = (fetched.next_offset, read + fetched.bytes);
        }
        *bytes_left = bytes_left.saturating_sub(read);
        vacant + self.stream().visibility.aborted_since(partition, from)
    }
}

fn records_from(batch: &Batch, offset: u64) -> u64 {
    let all = batch.header().record_count().into();
    if batch.base_offset() >= offset {
        return all;
    }
    batch.records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX)).map_or(all, |records| {
        records.iter().map_while(Result::ok).filter(|record| record.offset >= offset).count() as u64
    })
}
