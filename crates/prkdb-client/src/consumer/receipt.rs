//! Connects the batches of a group member with the transactions that commit their offsets.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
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

/// The batches of a partition between two rewinds of the consumer.
#[derive(Debug, Default)]
pub(super) struct Pass(Mutex<PassState>);

#[derive(Debug, Default)]
struct PassState {
    /// The first offsets of the batches whose transaction is open or has failed.
    uncommitted: BTreeSet<u64>,
    /// Those of the batches whose last transaction has failed.
    failed: BTreeSet<u64>,
    /// The consumer has continued elsewhere, so these batches no longer move it.
    has_ended: bool,
    /// The offset of the seek that has ended the pass.
    sought: Option<u64>,
}

impl Pass {
    fn state(&self) -> MutexGuard<'_, PassState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the last transaction of the batch at an offset has failed.
    pub(super) fn has_failed(&self, offset: u64) -> bool {
        self.state().failed.contains(&offset)
    }

    pub(super) fn end(&self, sought: Option<u64>) {
        let mut state = self.state();
        state.has_ended = true;
        state.sought = sought;
    }
}

/// The end of the last transaction for each partition, until the consumer takes it: the offset that was committed, or
/// `None` if the transaction failed or was dropped.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    partitions: Mutex<BTreeMap<CollectionPartition, Option<u64>>>,
    has_abandoned: AtomicBool,
}

impl Outcomes {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<CollectionPartition, Option<u64>>> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a batch was given up before its commit, since the last call.
    pub(super) fn take_abandoned(&self) -> bool {
        self.has_abandoned.swap(false, Ordering::Relaxed)
    }
}

/// A batch that a transaction has processed. Dropping it tells the consumer how the transaction ended.
#[derive(Debug)]
pub(crate) struct Receipt {
    pub(crate) origin: Origin,
    pub(crate) of: CollectionPartition,
    pub(crate) from: u64,
    pub(crate) next: u64,
    /// The caller has tried to commit the transaction.
    pub(crate) is_submitted: bool,
    pub(crate) is_committed: bool,
}

/// Checks that a transaction with these receipts neither repeats a batch nor skips a batch of another transaction.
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
        let pass = pass.state();
        if pass.sought.is_some_and(|sought| batches.last() >= Some(&sought)) {
            return Err(format!("a batch of {collection}/{partition} was read before a seek"));
        }
        if let Some(from) =
            pass.uncommitted.difference(&batches).find(|it| Some(*it) < batches.last())
        {
            return Err(format!(
                "the earlier batch at offset {from} of {collection}/{partition} is not committed"
            ));
        }
    }
    Ok(())
}

impl Receipt {
    pub(crate) fn new(origin: Origin, of: CollectionPartition, from: u64, next: u64) -> Self {
        origin.pass.state().uncommitted.insert(from);
        Self { origin, of, from, next, is_submitted: false, is_committed: false }
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        if !self.is_submitted {
            self.origin.outcomes.has_abandoned.store(true, Ordering::Relaxed);
        }
        let mut pass = self.origin.pass.state();
        if self.is_committed {
            pass.uncommitted.remove(&self.from);
            pass.failed.remove(&self.from);
        } else {
            pass.failed.insert(self.from);
        }
        if !pass.has_ended {
            let mut outcomes = self.origin.outcomes.lock();
            let outcome = outcomes.entry(self.of.clone()).or_default();
            *outcome = pass.failed.is_empty().then(|| self.next.max(outcome.unwrap_or(0)));
        }
    }
}
