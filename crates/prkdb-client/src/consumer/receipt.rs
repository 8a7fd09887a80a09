//! Reports to a group member what happens to its batches: they are confirmed, dropped, or part of a transaction.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Range,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use tokio::time::Instant;

use super::{CollectionPartition, position::BatchId, progress::SharedProgress};

/// A batch, and the member that has read it. The clones of the batch, its records and its transactions share it.
pub(crate) struct Origin {
    pub(crate) group: String,
    pub(crate) member: String,
    pub(crate) collection_id: u32,
    pub(crate) of: CollectionPartition,
    pub(crate) from: u64,
    pub(crate) next: u64,
    pub(super) id: BatchId,
    pub(super) progress: SharedProgress,
    /// While the batch is read record by record, the end of the records that were confirmed in their order. The member collects
    /// it, so that these confirmations need no lock. Otherwise [`SEALED`].
    pub(super) in_order: AtomicU64,
    /// The number of further copies of each record that was cloned.
    pub(super) copies: Mutex<BTreeMap<u64, usize>>,
}

/// No record has this offset.
pub(super) const SEALED: u64 = u64::MAX;

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Origin")
            .field("group", &self.group)
            .field("of", &self.of)
            .finish_non_exhaustive()
    }
}

impl Origin {
    /// Returns the sequence number of the member's last commit. A transaction carries it, so that no earlier commit can undo it.
    pub(crate) fn sequence(&self) -> u64 {
        self.progress.lock().sequence
    }

    pub(super) fn confirm(&self, offsets: Range<u64>) {
        let Range { start, end } = offsets;
        if self.in_order.compare_exchange(start, end, Ordering::Relaxed, Ordering::Relaxed).is_err()
        {
            self.progress.report(&self.of, |position| _ = position.confirm(self.id, offsets));
        }
    }

    /// Stores the confirmations that needed no lock, and the offset of the next record to return.
    pub(super) fn collect(&self, next: u64) {
        let end = self.in_order.load(Ordering::Relaxed);
        self.progress.lock().update(&self.of, |position| {
            position.advance(next);
            position.confirm(self.id, self.from..end);
        });
    }

    /// Ends the reading of records before `next`. Later confirmations take the lock.
    pub(super) fn seal(&self, next: u64) {
        let end = self.in_order.swap(SEALED, Ordering::Relaxed);
        self.progress.lock().update(&self.of, |position| {
            position.shorten(self.id, next);
            position.confirm(self.id, self.from..end);
        });
    }
}

impl Drop for Origin {
    fn drop(&mut self) {
        self.progress.report(&self.of, |position| position.forget(self.id));
    }
}

/// The part of a record that confirms it. Dropping its last copy without a confirmation rewinds the partition.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) origin: Arc<Origin>,
    offset: u64,
    is_done: AtomicBool,
}

impl Claim {
    pub(super) fn new(origin: &Arc<Origin>, offset: u64) -> Self {
        Self { origin: Arc::clone(origin), offset, is_done: AtomicBool::new(false) }
    }

    pub(super) fn done(&self) {
        self.is_done.store(true, Ordering::Relaxed);
        self.origin.confirm(self.offset..self.offset + 1);
    }
}

impl Clone for Claim {
    fn clone(&self) -> Self {
        let is_done = self.is_done.load(Ordering::Relaxed);
        if !is_done {
            let mut copies = self.origin.copies.lock().unwrap_or_else(PoisonError::into_inner);
            *copies.entry(self.offset).or_default() += 1;
        }
        Self { origin: Arc::clone(&self.origin), offset: self.offset, is_done: is_done.into() }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if *self.is_done.get_mut() {
            return;
        }
        let Origin { copies, progress, of, id, .. } = &*self.origin;
        let mut copies = copies.lock().unwrap_or_else(PoisonError::into_inner);
        match copies.get_mut(&self.offset) {
            Some(others @ 1..) => *others -= 1,
            _ => {
                progress.report(of, |position| position.release(*id, self.offset..self.offset + 1));
            }
        }
    }
}

/// Confirms a record or a batch later, without keeping its data in memory. It is not part of the stable API.
#[derive(Debug)]
pub struct Confirmation(pub(super) Confirmed);

#[derive(Debug)]
pub(super) enum Confirmed {
    Record(Claim),
    /// The records of a batch before an offset.
    Batch(Arc<Origin>, u64),
}

impl Confirmation {
    /// Confirms the records. A caller that works through a batch gets more time before any partition is released, because the
    /// records of that partition may wait behind these records.
    pub fn done(self) {
        match self.0 {
            Confirmed::Record(claim) => claim.done(),
            Confirmed::Batch(origin, next) => {
                let mut progress = origin.progress.lock();
                if progress.update(&origin.of, |it| it.confirm(origin.id, origin.from..next))
                    == Some(true)
                {
                    progress.progressed = Some(Instant::now());
                }
            }
        }
    }
}

/// A batch that a transaction has processed. Dropping it reports how the transaction ended.
#[derive(Debug)]
pub(crate) struct Receipt {
    pub(crate) origin: Arc<Origin>,
    pub(crate) is_committed: bool,
}

impl Receipt {
    pub(crate) fn new(origin: &Arc<Origin>) -> Self {
        origin.progress.lock().update(&origin.of, |position| position.open(origin.id));
        Self { origin: Arc::clone(origin), is_committed: false }
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let Origin { progress, of, id, .. } = &*self.origin;
        progress.lock().has_failed_transaction |= !self.is_committed;
        progress.report(of, |position| position.close(*id, self.is_committed));
    }
}

/// Checks that a transaction may commit these batches of one member, and records that it is sent.
///
/// # Errors
/// The reason.
pub(crate) fn check_order(receipts: &[Receipt]) -> Result<(), String> {
    let Some(first) = receipts.first() else { return Ok(()) };
    let mut batches = BTreeMap::<_, BTreeSet<BatchId>>::new();
    for Receipt { origin, .. } in receipts {
        batches.entry(&origin.of).or_default().insert(origin.id);
    }
    let mut progress = first.origin.progress.lock();
    for (of, ids) in &batches {
        let CollectionPartition { collection, partition } = of;
        let lost = || format!("{collection}/{partition} is not assigned to this member");
        let checked = progress.get(of).ok_or_else(lost)?.check_order(ids);
        checked.map_err(|reason| format!("{collection}/{partition}: {reason}"))?;
    }
    for (of, ids) in &batches {
        progress.update(of, |position| position.send(ids));
    }
    Ok(())
}
