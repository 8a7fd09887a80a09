//! Events, and rows of the node such as a group's offsets, that are appended in the entry of a transaction.
//!
//! The rows have no producer, because their bytes may differ between attempts. The transaction's other batches show
//! whether it is a repeat, and that is checked before the versions of the rows: the first attempt has changed those.

use std::collections::BTreeMap;

use prkdb_types::{ErrorCode, batch::CheckedBatch, limits::PRODUCER_WINDOW_BATCHES};

use super::{KeyChange, KeyVersion, Part, Transaction, batches};
use crate::{
    kv::state::State,
    sequencer::{Sequencer, Verdict, refused},
};

/// The parts of a transaction besides its keys.
#[derive(Clone, Debug, Default)]
pub struct Attached {
    /// Batches of events. In each partition they follow the transaction's keys, also in their sequences.
    pub events: Vec<Events>,
    /// Changes of an internal collection.
    pub rows: Vec<KeyChange>,
    /// The versions that rows must have.
    pub versions: Vec<KeyVersion>,
    /// Whether a full disk takes the transaction too.
    pub on_full_disk: OnFullDisk,
}

/// What a full disk does with a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnFullDisk {
    /// Refuses it.
    #[default]
    Refused,
    /// Takes it while [`crate::Shard::has_spare_room`]: it is small, but any number of them may come.
    TakenIfSpare,
    /// Takes it: it frees space or removes something, so their number is limited.
    Taken,
}

/// A batch of events.
#[derive(Clone, Debug)]
pub struct Events {
    /// The partition.
    pub partition: u32,
    /// The collection it belongs to.
    pub collection: u32,
    /// The batch.
    pub batch: CheckedBatch,
    /// Whether any of its records has a key.
    pub has_keys: bool,
}

impl Transaction {
    pub(in crate::sequencer) fn changes_and_rows(&self) -> impl Iterator<Item = &KeyChange> {
        self.changes.iter().chain(self.attached.iter().flat_map(|attached| &attached.rows))
    }

    pub(in crate::sequencer) fn events(&self) -> impl Iterator<Item = &Events> {
        self.attached.iter().flat_map(|attached| &attached.events)
    }
}

/// Adds the batches of the events and of the rows to those of the keys.
pub(super) fn add_batches(transaction: &Transaction, parts: &mut Vec<Part>) -> Result<(), Verdict> {
    let Some(attached) = &transaction.attached else { return Ok(()) };
    let mut all: BTreeMap<_, _> = parts.drain(..).collect();
    for Events { partition, batch, .. } in &attached.events {
        let own = all.entry(*partition).or_default();
        // The clone counts a reference.
        own.push((batch.batch().clone(), *batch.header()));
        // A repeat is recognised only while the producer's window has all its batches.
        if own.len() > PRODUCER_WINDOW_BATCHES {
            let message = format!(
                "the transaction has more than {PRODUCER_WINDOW_BATCHES} batches for one partition"
            );
            return Err(refused(ErrorCode::MessageTooLarge, message));
        }
    }
    parts.extend(all);
    parts.extend(batches(&attached.rows, &BTreeMap::new(), transaction.timestamp_ms)?);
    Ok(())
}

impl Sequencer {
    pub(super) fn check_attached(
        &self,
        state: &State,
        transaction: &Transaction,
    ) -> Result<(), Verdict> {
        let Some(attached) = &transaction.attached else { return Ok(()) };
        self.check_versions(state, &attached.versions)?;
        let mut with_keys = attached.events.iter().filter(|events| events.has_keys);
        with_keys
            .try_for_each(|it| self.check_index_memory_of(state, it.collection, it.batch.batch()))
    }

    /// Notes that the keys of the events are unknown until the entry is applied.
    pub(super) fn note_events(&mut self, state: &State, transaction: &Transaction) {
        for events in
            transaction.events().filter(|it| it.has_keys && state.has_index(it.collection))
        {
            self.overlay.write_opaque(self.gathering, events.partition);
            if events.batch.has_keys_of_any_partition() {
                self.overlay.write_opaque_anywhere(self.gathering, events.collection);
            }
        }
    }
}
