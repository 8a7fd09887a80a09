//! The offsets of records, and the changes that are defined by offsets.
//!
//! The model cannot compute an offset, because the node writes records too. It learns each offset from the acknowledgement
//! or from the first reader, and all later readers must agree.

use std::{collections::BTreeMap, sync::Arc};

use super::{Batch, Id, Model, Reading, Stored, Verdict};

/// The partition of the records that a copy does not have.
const NOWHERE: u32 = u32::MAX;

impl Stored {
    pub(super) fn check_offset(&self, id: &Id, offset: u64) -> Verdict {
        match *self.offset.get_or_init(|| offset) {
            known if known == offset => Ok(()),
            known => Err(format!("{id:?} has offset {offset}, instead of {known}")),
        }
    }

    /// A record without a known offset was removed before anybody read it.
    fn is_before(&self, offset: u64) -> bool {
        self.offset.get().is_none_or(|own| *own < offset)
    }
}

impl Model {
    /// Notes the offset with which a record was acknowledged.
    pub fn acknowledge(&mut self, id: &Id, offset: u64) {
        self.records.get(id).unwrap().check_offset(id, offset).unwrap();
    }

    pub(super) fn partition_of(&self, record: &Stored) -> u32 {
        self.batches.get(record.batch).unwrap().partition
    }

    /// Begins a reader at an offset in each partition, or else at its start. The whole log must just have been read.
    pub fn reading_at(&self, starts: &BTreeMap<u32, u64>) -> Reading {
        let mut reading = self.reading(0);
        for (id, record) in &self.records {
            if starts.get(&self.partition_of(record)).is_some_and(|start| record.is_before(*start))
            {
                reading.skipped.insert(id.clone());
            }
        }
        reading
    }

    /// Removes the records of a partition that precede both an offset and a timestamp. The whole log must just have been read.
    pub fn truncate_at(&mut self, partition: u32, offset: u64, before: i64) {
        for (_, record) in self.records.range_mut(..(before, String::new())) {
            let written_to = self.batches.get(record.batch).unwrap().partition;
            record.is_truncated |= written_to == partition && record.is_before(offset);
        }
        self.release();
    }

    /// Checks that a search for a timestamp has not skipped a record with that timestamp or a later one.
    ///
    /// # Errors
    /// The first skipped record.
    pub fn check_search(&self, stamp: i64, partition: u32, found: u64) -> Verdict {
        let mut later = self.records.range((stamp, String::new())..);
        let skipped = later.find(|(_, it)| {
            it.must_be_read() && self.partition_of(it) == partition && it.is_before(found)
        });
        skipped.map_or(Ok(()), |(id, _)| Err(format!("a search for {stamp} has skipped {id:?}")))
    }

    /// Expects a restored copy of the collection, in which offsets are new and every header has a value. `partition_of`
    /// gets a key and its partition in the original.
    pub fn begin_copy(&mut self, now: u64, partition_of: impl Fn(&str, u32) -> u32) {
        let originals = std::mem::take(&mut self.batches);
        for ((_, key), record) in &mut self.records {
            let partition = match originals.get(record.batch).unwrap().partition {
                NOWHERE => NOWHERE,
                _ if record.is_truncated => NOWHERE,
                original => partition_of(key, original),
            };
            record.batch = self.batches.len();
            record.offset = Arc::default();
            for (_, value) in &mut record.headers {
                value.get_or_insert_default();
            }
            // Ages count from the restore. The caller adds the sizes, because records are batched anew.
            self.batches.push(Batch { partition, appended: now, bytes: 0..=0 });
        }
        self.homes.values_mut().for_each(std::collections::BTreeSet::clear);
        // A key of the copy expires when its original does.
        self.pass_to(now);
    }
}
