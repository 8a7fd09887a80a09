//! Applies metadata records: changes of the catalogue, trims, and answers that left no record.

use prkdb_types::{
    DecompressLimit,
    command::{AnsweredWrite, CollectionProperties, PreferredLeader, Trim},
};

use super::{DECOMPRESSED_BYTES_MAX, PartitionStats, RetentionSet, State, index::Index};
use crate::{
    kv::{
        catalog::Hosting,
        window::{ProducerKey, Remembered},
    },
    log::entry::{Frame, LogId, Write},
};

impl State {
    fn remember_answered(&mut self, id: LogId, write: &Write, answered: &AnsweredWrite) {
        let key = ProducerKey { partition: answered.partition, producer: answered.producer };
        let remembered = Remembered::without_record(answered, id.index, write.append_time_ms);
        // The sequencer widened an epoch of 16 bits, so the conversion cannot fail.
        self.windows.push(key, i16::try_from(answered.epoch).unwrap_or_default(), remembered);
    }

    /// Applies a frame of the control partition that has no record of a transaction.
    pub(super) fn apply_commands(
        &mut self,
        id: LogId,
        write: &Write,
        frame: &Frame,
    ) -> Result<(), String> {
        let limit = DecompressLimit::new(DECOMPRESSED_BYTES_MAX);
        let records = frame.batch.records(limit).map_err(|error| error.to_string())?;
        for record in &records {
            let value = record.map_err(|error| error.to_string())?.value.unwrap_or_default();
            if let Some(answered) = AnsweredWrite::parse_record(value) {
                self.remember_answered(id, write, &answered);
                continue;
            }
            if let Some(leader) = PreferredLeader::parse_record(value) {
                self.catalog_is_changed = true;
                self.catalog.prefer(leader);
                continue;
            }
            if let Some(properties) = CollectionProperties::parse_record(value) {
                self.catalog_is_changed = true;
                self.catalog.set_properties(properties);
                continue;
            }
            self.catalog_is_changed = true;
            match self.catalog.apply_record(value).map_err(|error| error.to_string())? {
                Hosting::Unchanged => {}
                Hosting::Added { put, begins_compaction } => {
                    if begins_compaction && put.key_index {
                        self.effects.compacted.push(put.partition);
                    }
                    let collection = put.collection;
                    let empty = PartitionStats { collection, ..PartitionStats::default() };
                    let stats = self.partitions.entry(put.partition).or_insert(empty);
                    self.by_collection.insert((stats.collection, put.partition));
                    self.retentions.push(RetentionSet {
                        partition: put.partition,
                        has_retention: put.retention_ms > 0 || put.retention_bytes > 0,
                        time_ms: self.log_time_ms,
                    });
                    if put.key_index && !self.indexes.contains_key(&collection) {
                        self.add_index(collection, Index::default());
                    }
                }
                Hosting::Removed(partition) => {
                    let end = self.partitions.get(&partition).map_or(0, |it| it.next_offset);
                    self.catalog.set_dropped_end(partition, end);
                    self.remove_partition(partition);
                }
                Hosting::Trimmed(trim) => self.trim(trim),
            }
        }
        Ok(())
    }

    pub(super) fn remove_partition(&mut self, partition: u32) {
        self.abort_all(partition);
        let Some(gone) = self.partitions.remove(&partition) else { return };
        self.effects.removed.push(partition);
        self.by_collection.remove(&(gone.collection, partition));
        if !self.shares_index(gone.collection, partition)
            && let Some(index) = self.indexes.remove(&gone.collection)
        {
            self.index_bytes -= index.bytes();
            self.roots.remove(&gone.collection);
        }
    }

    pub(super) fn trim(&mut self, trim: Trim) {
        let Some(partition) = self.partitions.get_mut(&trim.partition) else { return };
        let log_start = trim.log_start.min(partition.next_offset);
        if log_start > partition.log_start {
            partition.log_start = log_start;
            partition.size_bytes = partition.size_bytes.saturating_sub(trim.bytes);
            self.effects.trimmed.push((trim.partition, log_start));
        }
    }
}
