//! Reports to a group member what happens to its batches: they are dropped, or are part of a transaction.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{CollectionPartition, position::BatchId, progress::SharedProgress};

/// A batch, and the member that has read it. The clones of the batch and its transactions share it.
#[derive(Debug)]
pub(crate) struct Origin {
    pub(crate) group: String,
    pub(crate) member: String,
    /// The sequence number of the member's last commit.
    pub(crate) sequence: u64,
    pub(crate) collection_id: u32,
    pub(crate) of: CollectionPartition,
    pub(crate) from: u64,
    pub(crate) next: u64,
    pub(super) id: BatchId,
    pub(super) progress: SharedProgress,
}

impl Drop for Origin {
    fn drop(&mut self) {
        self.progress.lock().update(&self.of, |position| position.forget(self.id));
    }
}

/// A batch that a transaction has processed. Dropping it reports how the transaction ended.
#[derive(Debug)]
pub(crate) struct Receipt {
    pub(crate) origin: Arc<Origin>,
    /// The caller has tried to commit the transaction.
    pub(crate) is_submitted: bool,
    pub(crate) is_committed: bool,
}

impl Receipt {
    pub(crate) fn new(origin: &Arc<Origin>) -> Self {
        origin.progress.lock().update(&origin.of, |position| position.open(origin.id));
        Self { origin: Arc::clone(origin), is_submitted: false, is_committed: false }
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let mut progress = self.origin.progress.lock();
        progress.has_abandoned |= !self.is_submitted;
        progress
            .update(&self.origin.of, |position| position.close(self.origin.id, self.is_committed));
    }
}

/// Checks that a transaction may commit these batches of one member.
///
/// # Errors
/// The reason.
pub(crate) fn check_order(receipts: &[Receipt]) -> Result<(), String> {
    let Some(first) = receipts.first() else { return Ok(()) };
    let mut batches = BTreeMap::<_, BTreeSet<BatchId>>::new();
    for Receipt { origin, .. } in receipts {
        batches.entry(&origin.of).or_default().insert(origin.id);
    }
    let progress = first.origin.progress.lock();
    for (of, ids) in batches {
        let CollectionPartition { collection, partition } = of;
        let lost = || format!("{collection}/{partition} is not assigned to this member");
        let checked = progress.get(of).ok_or_else(lost)?.check_order(&ids);
        checked.map_err(|reason| format!("{collection}/{partition}: {reason}"))?;
    }
    Ok(())
}
