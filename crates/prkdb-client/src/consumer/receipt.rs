//! Connects the batches of a group member with the transactions that commit their offsets.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::CollectionPartition;

/// The member that has read a batch.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    pub(crate) group: String,
    pub(crate) member: String,
    /// The sequence number of the member's last commit.
    pub(crate) sequence: u64,
    pub(crate) collection_id: u32,
    pub(super) outcomes: Arc<Outcomes>,
}

/// The end of the last transaction for each partition, until the consumer takes it: the offset that was committed, or
/// `None` if the transaction failed or was dropped.
#[derive(Debug, Default)]
pub(super) struct Outcomes(Mutex<BTreeMap<CollectionPartition, Option<u64>>>);

impl Outcomes {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<CollectionPartition, Option<u64>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A batch that a transaction has processed. Dropping it tells the consumer how the transaction ended.
#[derive(Debug)]
pub(crate) struct Receipt {
    pub(crate) origin: Origin,
    pub(crate) of: CollectionPartition,
    pub(crate) from: u64,
    pub(crate) next: u64,
    pub(crate) is_committed: bool,
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let mut outcomes = self.origin.outcomes.lock();
        let outcome = outcomes.entry(self.of.clone()).or_default();
        *outcome = self.is_committed.then(|| self.next.max(outcome.unwrap_or(0)));
    }
}
