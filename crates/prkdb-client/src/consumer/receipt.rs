//! Connects the batches of a group member with the transactions that commit their offsets.

use std::{
    collections::{BTreeMap, BTreeSet},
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
    pub(super) pass: Arc<Pass>,
}

/// The batches of a partition between two rewinds of the consumer. It holds the first offsets of those whose last
/// transaction did not commit.
#[derive(Debug, Default)]
pub(super) struct Pass(Mutex<BTreeSet<u64>>);

impl Pass {
    fn failed(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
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

/// Checks that a transaction with these receipts neither repeats a batch nor skips a batch that has failed.
///
/// # Errors
/// The reason.
pub(crate) fn check_order(receipts: &[Receipt]) -> Result<(), String> {
    let mut partitions = BTreeMap::<_, (&Arc<Pass>, BTreeSet<u64>)>::new();
    for Receipt { origin, of, from, .. } in receipts {
        let (pass, batches) = partitions.entry(of).or_insert((&origin.pass, BTreeSet::new()));
        if !Arc::ptr_eq(pass, &origin.pass) {
            let CollectionPartition { collection, partition } = of;
            return Err(format!("{collection}/{partition} was rewound between two batches"));
        }
        batches.insert(*from);
    }
    for (CollectionPartition { collection, partition }, (pass, batches)) in partitions {
        if let Some(from) = pass.failed().difference(&batches).find(|it| Some(*it) < batches.last())
        {
            return Err(format!(
                "the earlier batch at offset {from} of {collection}/{partition} has failed"
            ));
        }
    }
    Ok(())
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let mut failed = self.origin.pass.failed();
        if self.is_committed {
            failed.remove(&self.from);
        } else {
            failed.insert(self.from);
        }
        let mut outcomes = self.origin.outcomes.lock();
        let outcome = outcomes.entry(self.of.clone()).or_default();
        *outcome = failed.is_empty().then(|| self.next.max(outcome.unwrap_or(0)));
    }
}
