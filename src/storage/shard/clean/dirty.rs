//! Which segments a sweep rewrites, and when one is due.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{ControlFlow, Range},
};

use prkdb_types::{DecompressLimit, Records, batch::Batches};

use super::{Rewritten, Shard, choose::SMALL_PARTS, remaining::keeps_tombstones};
use crate::{
    StorageError,
    kv::{catalog::Catalog, lineage::is_annex, state::DECOMPRESSED_BYTES_MAX},
    stream::Removable,
};

/// One step of the search for a tombstone reads about so many bytes.
const SEARCHED_BYTES_MAX: usize = 16 << 20;

impl Shard {
    /// Returns a test for the compacted partitions of users. The replaced records of internal collections do not count, or
    /// committed offsets would make every segment dirty.
    fn compacted_by_users(&self, own: &Catalog) -> impl Fn(u32) -> bool {
        let metadata = self.metadata.load_full();
        move |partition| {
            own.partitions.get(&partition).filter(|put| put.compact).is_some_and(|put| {
                let row = metadata.as_ref().and_then(|it| it.collections.get(&put.collection));
                row.is_none_or(|row| !row.name.is_system())
            })
        }
    }

    fn removable_in(&self, segment: u64) -> Result<Removable, StorageError> {
        let catalog = self.catalog();
        let compacts = self.compacted_by_users(&catalog);
        let mut found = self.look_up(|stream| stream.removable_in(segment, &compacts))?;
        for (frame, log_start) in &found.first_batches {
            let records = self.records_at(segment, frame)?;
            let first = records.iter().next().transpose().map_err(|error| {
                StorageError::Discontinuous { index: frame.base_offset, reason: error.to_string() }
            })?;
            found.has_some |= first.is_some_and(|first| first.offset < *log_start);
        }
        Ok(found)
    }

    /// Returns those of some finished segments that have removable records, and an error if one cannot be examined.
    pub(super) fn dirty_among(&self, segments: &[u64]) -> (BTreeSet<u64>, Option<StorageError>) {
        let (mut dirty, mut failed) = (self.with_free_tombstones(segments), None);
        for segment in segments {
            let has_some = self.removable_in(*segment).map(|found| found.has_some);
            if has_some.map_err(|error| failed = Some(error)).unwrap_or(true) {
                dirty.insert(*segment);
            }
        }
        (dirty, failed)
    }

    /// Returns those of some segments from which a cleaning would remove a user's tombstones.
    fn with_free_tombstones(&self, segments: &[u64]) -> BTreeSet<u64> {
        let (catalog, now_ms) = (self.catalog(), self.log_time_ms());
        if keeps_tombstones(&catalog) {
            return BTreeSet::new();
        }
        let (retention_ms, compacts) =
            (self.tombstone_retentions(&catalog), self.compacted_by_users(&catalog));
        let is_old = |partition, last_ms: i64| {
            compacts(partition)
                && last_ms.saturating_add_unsigned(retention_ms(partition)) <= now_ms
        };
        let mut stream = self.stream();
        stream.age_spared(now_ms, &retention_ms);
        let free = stream.tombstones_in(&segments.iter().copied().collect(), is_old).free;
        free.into_keys().collect()
    }

    /// Returns whether a segment of at least this age has removable records, or records that a sweep may find removable.
    /// It reads from the disk. No cleaning may run meanwhile.
    pub fn is_sweep_due(&self, now_ms: i64, age_ms: u64) -> bool {
        self.follow_rules();
        let log_id = self.home().log_id;
        self.segments.written().into_iter().any(|(segment, _)| {
            let found = self.removable_in(segment.number).ok();
            // A clock that was wrong may have dated the segment in the future.
            found.is_none_or(|found| found.has_some || found.has_undecided)
                && segment.created_ms(log_id).abs_diff(now_ms) >= age_ms
        })
    }

    /// Returns the segments that a sweep of the whole log may rewrite. It reads from the disk. No cleaning may run meanwhile.
    pub fn sweep_estimate(&self) -> Rewritten {
        self.follow_rules();
        let mut estimate = Rewritten::default();
        for (segment, bytes) in self.segments.written() {
            let may_be_dirty = |found: Removable| {
                found.has_some || found.has_undecided || found.has_marked_partition
            };
            if segment.may_be_uncleaned(self.home().log_id)
                || bytes < self.segment_bytes_max / SMALL_PARTS
                || self.removable_in(segment.number).ok().is_none_or(may_be_dirty)
            {
                estimate.segments += 1;
                estimate.read_bytes += bytes;
            }
        }
        Rewritten { written_bytes: estimate.read_bytes, ..estimate }
    }

    /// Returns the collections with a key index and without compaction that have more records than keys.
    pub fn collections_with_history(&self) -> Vec<u32> {
        let mut records = BTreeMap::<u32, u64>::new();
        for put in self.catalog().partitions.values() {
            if put.key_index && !put.compact && !is_annex(put.partition) {
                *records.entry(put.collection).or_default() += self.records_from(put.partition, 0);
            }
        }
        records.retain(|collection, records| *records > self.live_keys(*collection));
        records.into_keys().collect()
    }

    /// Searches the committed records of a partition for a tombstone, from an offset on. After a limited amount of work, it returns
    /// the offset at which the search continues.
    ///
    /// # Errors
    /// As [`Shard::fetch`].
    pub fn find_tombstone(
        &self,
        partition: u32,
        offsets: Range<u64>,
    ) -> Result<ControlFlow<(), u64>, StorageError> {
        let from = offsets.start.max(self.stream_bounds(partition).log_start);
        let fetched = self.fetch(partition, from, SEARCHED_BYTES_MAX)?;
        let limit = DecompressLimit::new(DECOMPRESSED_BYTES_MAX);
        let has_tombstone = |records: Records| {
            let mut records = records.iter().flatten();
            records.any(|it| it.offset >= from && it.key.is_some() && it.value.is_none())
        };
        let batches = Batches::new(fetched.parts).flatten();
        if batches.filter_map(|batch| batch.records(limit).ok()).any(has_tombstone) {
            return Ok(ControlFlow::Break(()));
        }
        Ok(ControlFlow::Continue(if fetched.next_offset > from {
            fetched.next_offset
        } else {
            offsets.end
        }))
    }

    /// Returns the collections with a key that has expired at a time, and has no tombstone yet.
    pub fn collections_with_expired(&self, time_ms: i64) -> Vec<u32> {
        self.state().with_expired(time_ms)
    }
}
