//! Finds where a mirror's partition ends, which of its records may follow the source's log start, and when its keys expire.

use std::sync::Arc;

use prkdb_types::batch::{Batches, mirrored};

use super::{Shard, TrimPoint, reshape::unreadable};
use crate::{
    StorageError,
    sequencer::{MirrorAppend, MirrorStep, WriteRequest},
};

impl Shard {
    /// Returns the offset and the [digest](mirrored::digest) of a partition's last record before `end`, which must be the
    /// end of an append.
    ///
    /// # Errors
    /// As [`Shard::fetch`].
    pub fn last_record(
        &self,
        partition: u32,
        end: u64,
    ) -> Result<Option<(u64, u32)>, StorageError> {
        let Some(offset) = self.end_of_batches_before(partition, end)?.checked_sub(1) else {
            return Ok(None);
        };
        let (fetched, unreadable) =
            (self.fetch(partition, offset, 1)?, unreadable(partition, offset));
        let Some(batch) = Batches::new(fetched.parts).next() else { return Ok(None) };
        let records = batch.and_then(|batch| batch.records(mirrored::LIMIT)).map_err(unreadable)?;
        let last = records.iter().last().transpose().map_err(unreadable)?;
        let last = last.filter(|record| (fetched.bounds.log_start..end).contains(&record.offset));
        Ok(last.map(|record| (record.offset, mirrored::digest(&record))))
    }

    /// Returns an empty append that advances the log's time, if that would make a key of a mirror expire.
    pub fn append_for_mirror_expiry(&self, time_ms: i64) -> Option<WriteRequest> {
        let state = self.state();
        let partition = state.expiring_mirror(time_ms)?;
        let stats = state.partition(partition)?;
        let step = Arc::new(MirrorStep::Append(MirrorAppend::empty(stats.next_offset)));
        Some(WriteRequest::Mirror { partition, collection: stats.collection, step })
    }

    /// Returns whether a key of a collection has a time to live.
    pub fn has_expiring_keys(&self, collection: u32) -> bool {
        self.state().has_expiring(collection)
    }

    /// Searches for a key whose current value is before a trim point. Each step is short, and returns whether it has found one.
    pub fn keys_before(&self, place: (u32, u32), point: TrimPoint) -> impl Iterator<Item = bool> {
        self.trimmed_keys(place, point).map(|sweep| sweep.is_some())
    }
}
