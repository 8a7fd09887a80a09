//! What a replica will have once its whole log is applied. A recovery commits that log, and its plan must know the result.

use std::collections::BTreeMap;

use prkdb_types::{DecompressLimit, command::TransactionRecord};

use super::Shard;
use crate::{
    StorageError,
    kv::{
        catalog::{CONTROL_PARTITION, Catalog},
        state::{DECOMPRESSED_BYTES_MAX, transaction_record},
    },
    log::entry::{Frame, Payload},
};

/// The log is read in pieces of about this size.
const READ_BYTES: u64 = 4 << 20;

/// The collections, partitions and open transactions of a replica at some entry of its log.
#[derive(Clone, Debug)]
pub struct Projection {
    /// Its rows of collections and its hosted partitions. Properties are those of the applied state.
    pub catalog: Catalog,
    /// The offset that the next record gets, by hosted partition.
    pub log_ends: BTreeMap<u32, u64>,
    /// The id of each open Kafka transaction, by its producer.
    pub transactions: BTreeMap<i64, String>,
    next_index: u64,
}

impl Projection {
    fn add(&mut self, frame: &Frame) {
        if frame.partition != CONTROL_PARTITION {
            self.log_ends
                .insert(frame.partition, frame.base_offset + u64::from(frame.record_count));
            return;
        }
        match transaction_record(frame) {
            Some(TransactionRecord::Begin(begin)) => {
                self.transactions.insert(begin.producer, begin.id);
            }
            Some(TransactionRecord::End(end)) => {
                self.transactions.remove(&end.producer);
            }
            None => {
                let records = frame.batch.records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX));
                let Ok(records) = records else { return };
                for value in records.iter().filter_map(|record| record.ok()?.value) {
                    // Other metadata records change nothing here. Apply reports those that are invalid.
                    let _hosting = self.catalog.apply_record(value);
                }
            }
        }
    }
}

impl Shard {
    /// Returns the projection at the last applied entry.
    pub fn project_applied(&self) -> Projection {
        let state = self.state();
        let end = |partition: &u32| Some((*partition, state.partition(*partition)?.next_offset));
        let open = state.transactions().open.values().map(|open| &open.head.begin);
        Projection {
            catalog: Catalog::clone(state.catalog()),
            log_ends: state.catalog().partitions.keys().filter_map(end).collect(),
            transactions: open.map(|begin| (begin.producer, begin.id.clone())).collect(),
            next_index: state.applied().map_or(0, |id| id.index + 1),
        }
    }

    /// Returns the projection at the end of the log, with the entries that are not known to be committed.
    ///
    /// # Errors
    /// As [`Shard::read`].
    pub fn project_log(&self) -> Result<Projection, StorageError> {
        let mut projection = self.project_applied();
        let end = self.log_state().last.map_or(0, |last| last.index + 1);
        while projection.next_index < end {
            let entries = self.read(projection.next_index..end, READ_BYTES)?;
            let Some(last) = entries.last() else { break };
            projection.next_index = last.id.index + 1;
            for entry in entries.iter().filter(|entry| !entry.is_void) {
                if let Payload::Normal(write) = &entry.payload {
                    write.frames.iter().for_each(|frame| projection.add(frame));
                }
            }
        }
        Ok(projection)
    }
}
