//! After a split, gives the records that a partition has refused or not got to the lanes of their keys.

use std::sync::Arc;

use prkdb_client::{BatchFailed, ErrorCode, Partitions};
use prkdb_documents::failure::Result;
use tokio::time::Instant;

use super::{lane::Lane, link::Link, pipeline::Pipeline};

impl Pipeline<'_> {
    /// Returns whether a batch has failed because its partition was split.
    pub(super) fn is_split(&self, failed: &BatchFailed) -> bool {
        failed.error.code() == ErrorCode::WrongPartition
            && self.after_split(failed.partition).is_some()
    }

    fn after_split(&self, partition: u32) -> Option<Partitions> {
        let Link::Batches { writer, partitions, .. } = &self.link else { return None };
        partitions.with_splits_of(partition, &*writer.ranges_after_split()?)
    }

    /// Follows the split of a partition whose batches are all answered, and whose records are waiting again.
    ///
    /// # Errors
    /// 13.
    pub(super) fn regroup(&mut self, parent: u32) -> Result {
        let Some(now) = self.after_split(parent) else { return Ok(()) };
        self.lanes.resize_with(self.lanes.len().max(now.count() as usize), Lane::default);
        let (cut, lane) = (self.options.cut, self.lane(parent as usize));
        lane.close();
        let (batches, done_to) = (std::mem::take(&mut lane.waiting), lane.done_to);
        for (first_key, child) in now.range_starts() {
            if self.link.lane(first_key) == parent {
                self.lane(child as usize).done_to = done_to;
            }
        }
        for batch in batches {
            let sticky = batch.start().map_or(self.sticky, |(_, sticky)| sticky);
            for entry in batch.entries {
                let key = entry
                    .record
                    .key
                    .as_deref()
                    .filter(|key| !key.is_empty() && entry.record.partition.is_none());
                self.lane(key.map_or(parent, |key| now.of(key)) as usize).push(entry, cut, sticky);
            }
        }
        if self.is_read {
            self.lanes.iter_mut().for_each(Lane::close);
        }
        if let Link::Batches { partitions, .. } = &mut self.link {
            *partitions = Arc::new(now);
        }
        self.open_since = self.options.linger.map(|_| Instant::now());
        self.has_regrouped = true;
        // A later run must make the same batches as this one sends from now on.
        self.checkpoint()
    }
}
