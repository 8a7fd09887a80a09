//! The position of a group member in one partition: a pure state machine.
//!
//! Its inputs are the calls of the program, the outcomes of transactions, and the responses of the node. Its outputs are the offset
//! to read, the offset to commit, and whether a transaction may commit a set of batches. The offset to commit never passes a record that
//! the program has received and not confirmed.
//!
//! ```text
//! Rewinding <- a transaction has failed - Reading - seek -> Seeking - below the group's offset -> Storing
//!     '------ the group's offset ---------^  ^---- accepted ---'                                    |
//!                                            '------------------------ committed -------------------'
//! ```

#[cfg(test)]
mod model;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use tokio::time::Instant;

use super::ranges::Ranges;

/// Identifies a batch that was returned to the program. IDs increase, and a member never reuses an ID.
pub(super) type BatchId = u64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Reading,
    /// A transaction has failed, and the member is looking up the group's offset.
    Rewinding,
    /// The node has not confirmed yet that the sought offset exists. If `is_marked`, the offset is committed afterwards.
    Seeking { offset: u64, is_marked: bool },
    /// The sought offset must be committed before the next read, because the node refuses batches below the group's offset.
    Storing,
}

#[derive(Clone, Copy, Debug)]
struct Batch {
    from: u64,
    next: u64,
    /// The records from this offset on are returned again as part of another batch. At most `next`.
    end: u64,
    /// The number of rewinds before the batch was read.
    pass: u64,
}

#[derive(Debug, Default)]
pub(super) struct Position {
    phase: Phase,
    /// The next offset to read.
    next: u64,
    /// The end of the returned records. After a forward seek, it is below `next`.
    returned: u64,
    /// The program has confirmed the records before this offset.
    done: u64,
    /// The later offsets that are confirmed, or have no records.
    confirmed: Ranges,
    /// The offsets that the program has dropped without a confirmation.
    dropped: Ranges,
    /// `done` has still to be committed.
    is_dirty: bool,
    /// The number of rewinds.
    pass: u64,
    /// The batches that the program holds, unless a seek has made them obsolete.
    held: BTreeMap<BatchId, Batch>,
    /// The batches in an open transaction.
    open: BTreeMap<BatchId, Batch>,
    /// The batches whose last transaction did not commit.
    failed: BTreeMap<BatchId, Batch>,
    /// The batches whose transaction was sent, and may move the group's offset at any time.
    sent: BTreeSet<BatchId>,
    /// The uncommitted offsets that seeks have skipped. They are committed with a later record, and a rewind does not undo them.
    skipped: Ranges,
    pub(super) is_paused: bool,
    /// Since when another member has been waiting for the partition.
    pub(super) revoked: Option<Instant>,
}

impl Position {
    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the offset before which nothing will be read.
    pub(super) fn next(&self) -> u64 {
        match self.phase {
            Phase::Seeking { offset, .. } => self.next.min(offset),
            _ => self.next,
        }
    }

    /// Returns the offset from which to read, if the partition is to be read now.
    pub(super) fn to_read(&self) -> Option<u64> {
        (self.phase == Phase::Reading && !self.is_paused && self.revoked.is_none())
            .then_some(self.next)
    }

    /// Returns the offset to commit, if there is one.
    pub(super) fn to_commit(&self) -> Option<u64> {
        let is_withdrawn = match self.phase {
            Phase::Storing => false,
            Phase::Rewinding => true,
            Phase::Seeking { offset, .. } if offset < self.done => true,
            // A commit that arrives after a transaction would move the group back.
            Phase::Seeking { .. } | Phase::Reading => !self.sent.is_empty(),
        };
        (self.is_dirty && !is_withdrawn).then_some(self.done)
    }

    /// Returns whether [`Self::confirm_seeks`] would change something.
    pub(super) fn has_unconfirmed_seek(&self) -> bool {
        self.skipped.first().is_some()
            || matches!(self.phase, Phase::Seeking { is_marked: false, .. })
    }

    pub(super) fn has_unprocessed(&self) -> bool {
        self.done < self.returned
    }

    /// Returns whether the partition must start again at the group's offset. The program can still retry the failed batch of a
    /// paused partition.
    pub(super) fn must_rewind(&self) -> bool {
        self.is_current(&self.failed) && self.phase == Phase::Reading && !self.is_paused
    }

    /// Returns the first offset that the program has dropped, from which the partition must be read again.
    pub(super) fn to_repeat(&self) -> Option<u64> {
        self.dropped.first().filter(|_| self.phase == Phase::Reading)
    }

    /// Continues at the offset of [`Self::to_repeat`]. The later records that the program holds become obsolete.
    pub(super) fn repeat(&mut self) {
        if let Some(offset) = self.to_repeat() {
            self.discard_from(offset);
            self.next = self.next.min(offset);
        }
    }

    fn discard_from(&mut self, offset: u64) {
        for batches in [&mut self.held, &mut self.open, &mut self.failed] {
            batches.retain(|_, batch| {
                batch.end = batch.end.min(offset);
                batch.from < offset
            });
        }
        for ranges in [&mut self.confirmed, &mut self.dropped, &mut self.skipped] {
            ranges.truncate(offset);
        }
        self.returned = self.returned.min(offset);
    }

    /// Returns whether some of the batches were read after the last rewind.
    fn is_current(&self, batches: &BTreeMap<BatchId, Batch>) -> bool {
        batches.last_key_value().is_some_and(|(_, batch)| batch.pass == self.pass)
    }

    /// Stops reading until [`Self::begin`].
    pub(super) fn rewind(&mut self) {
        self.phase = Phase::Rewinding;
        (self.next, self.returned, self.is_dirty) = (self.done, self.done, false);
    }

    /// Starts at the group's offset, after an assignment or a rewind.
    pub(super) fn begin(&mut self, offset: u64) {
        (self.next, self.returned, self.done) = (offset, offset, offset);
        let end = std::mem::take(&mut self.skipped).pass(offset);
        self.skip_to(end);
        (self.phase, self.is_dirty) = (Phase::Reading, false);
        (self.confirmed, self.dropped) = (Ranges::default(), Ranges::default());
        self.sent.clear();
        self.pass += 1;
        // A failed batch blocks the later batches of its pass, as long as the program holds any.
        let passes: BTreeSet<u64> = self.held.values().map(|batch| batch.pass).collect();
        self.failed.retain(|_, batch| passes.contains(&batch.pass));
    }

    fn skip_to(&mut self, offset: u64) {
        self.skipped.insert(self.next..offset);
        self.next = offset;
    }

    /// Records that the records before `next` were returned to the program.
    pub(super) fn advance(&mut self, next: u64) {
        debug_assert_eq!(self.phase, Phase::Reading);
        (self.next, self.returned) = (next, next);
    }

    /// Confirms the offsets up to the reader's cursor, if all earlier records are confirmed. They have no readable records.
    pub(super) fn pass_vacant(&mut self, cursor: u64) {
        if self.phase == Phase::Reading && self.done == self.next && self.next < cursor {
            self.mark(self.next..cursor);
            self.advance(cursor);
        }
    }

    /// Records that the program is about to receive a batch, as a whole or record by record.
    pub(super) fn hold(&mut self, id: BatchId, from: u64, next: u64) {
        // The offsets before the batch have no records.
        self.mark(self.next..from);
        self.held.insert(id, Batch { from, next, end: next, pass: self.pass });
    }

    /// Records that the program will not receive the records of a batch from `next` on.
    pub(super) fn shorten(&mut self, id: BatchId, next: u64) {
        if let Some(batch) = self.held.get_mut(&id) {
            batch.end = batch.end.min(next);
        }
    }

    /// Records that the program has processed these offsets of a batch. Returns whether the offset to commit has moved.
    pub(super) fn confirm(&mut self, id: BatchId, offsets: Range<u64>) -> bool {
        let Some(batch) = self.held.get(&id).copied() else { return false };
        let before = self.done;
        self.mark(offsets.start.max(batch.from)..offsets.end.min(batch.end));
        if self.failed.contains_key(&id) && self.is_confirmed(batch) {
            // The program skips a batch whose transaction has failed.
            self.failed.remove(&id);
            self.sent.remove(&id);
        }
        self.done > before
    }

    fn mark(&mut self, offsets: Range<u64>) {
        self.confirmed.insert(offsets);
        let mut at = self.done;
        loop {
            let confirmed = self.confirmed.pass(at);
            if confirmed > at {
                (self.done, self.is_dirty) = (confirmed, true);
            }
            at = self.skipped.pass(confirmed);
            if at == confirmed {
                break;
            }
        }
        self.confirmed.forget_before(self.done);
        self.skipped.forget_before(self.done);
    }

    /// Returns the first offset from `offset` on that is neither confirmed nor skipped.
    fn unconfirmed_from(&self, offset: u64) -> u64 {
        let mut at = offset.max(self.done);
        loop {
            let next = self.skipped.pass(self.confirmed.pass(at));
            if next == at {
                return at;
            }
            at = next;
        }
    }

    fn is_confirmed(&self, batch: Batch) -> bool {
        self.confirmed.pass(batch.from.max(self.done)) >= batch.end
    }

    /// Records that the program no longer has these offsets of a batch. Those that it has not confirmed are read again.
    pub(super) fn release(&mut self, id: BatchId, offsets: Range<u64>) {
        // A rewind repeats a failed batch, and has repeated the batches of earlier passes.
        let is_live = |batch: &&Batch| batch.pass == self.pass && !self.failed.contains_key(&id);
        if let Some(batch) = self.held.get(&id).filter(is_live) {
            let first = self.unconfirmed_from(offsets.start.max(batch.from));
            self.dropped.insert(first..offsets.end.min(batch.end));
        }
    }

    /// Records that the program has dropped all of a batch.
    pub(super) fn forget(&mut self, id: BatchId) {
        self.release(id, 0..u64::MAX);
        self.held.remove(&id);
    }

    /// Confirms the offsets that seeks have skipped.
    pub(super) fn confirm_seeks(&mut self) {
        if let Phase::Seeking { is_marked, .. } = &mut self.phase {
            *is_marked = true;
        } else {
            self.confirmed.append(&mut self.skipped);
            self.mark(0..0);
        }
    }

    /// Records that the node has stored an offset from [`Self::to_commit`]. Returns whether the partition has waited for that.
    pub(super) fn committed(&mut self, offset: u64) -> bool {
        self.is_dirty &= offset != self.done;
        let is_stored = self.phase == Phase::Storing && !self.is_dirty;
        if is_stored {
            self.phase = Phase::Reading;
        }
        is_stored
    }

    /// Requests another position. Returns false for the offset of a failed batch, because the rewind repeats that batch unless
    /// its transaction was committed after all.
    pub(super) fn seek(&mut self, offset: u64) -> bool {
        let pass = self.pass;
        if matches!(self.phase, Phase::Reading | Phase::Rewinding)
            && self.failed.values().any(|batch| (batch.pass, batch.from) == (pass, offset))
        {
            return false;
        }
        // The seek replaces the rewind: it skips the failed batches before the offset, and repeats the others.
        for (id, batch) in self.failed.extract_if(.., |_, batch| batch.pass == pass) {
            self.held.remove(&id);
            self.open.remove(&id);
            self.skipped.insert(batch.from..batch.next);
        }
        if offset >= self.next {
            self.skipped.append(&mut self.dropped);
        }
        self.phase = Phase::Seeking { offset, is_marked: false };
        true
    }

    /// Completes a seek. `offset` is the sought offset, or the log start if removed records are skipped. `stored` is the
    /// group's offset, which a transaction with an unknown outcome may have moved.
    pub(super) fn accept(&mut self, offset: u64, stored: u64) {
        let Phase::Seeking { is_marked, .. } = self.phase else { return };
        // Only now, because the batches stay valid if the seek is refused or replaced.
        self.discard_from(offset);
        self.sent.clear();
        self.skip_to(offset);
        self.phase = Phase::Reading;
        if offset < self.done.max(stored) {
            (self.done, self.is_dirty) = (offset, true);
            self.dropped = Ranges::default();
            self.phase = Phase::Storing;
        } else if is_marked {
            self.confirm_seeks();
        }
    }

    /// Records that a batch was added to a transaction.
    pub(super) fn open(&mut self, id: BatchId) {
        self.open.extend(self.held.get(&id).map(|batch| (id, *batch)));
    }

    /// Checks that a transaction with these batches neither repeats records, nor passes a record that is not confirmed.
    ///
    /// # Errors
    /// The reason.
    pub(super) fn check_order(&self, ids: &BTreeSet<BatchId>) -> Result<(), String> {
        let is_kept = |batch: &&Batch| !matches!(self.phase, Phase::Seeking { offset, .. } if offset <= batch.from);
        let mut last: Option<(BatchId, Batch)> = None;
        let mut unconfirmed = self.unconfirmed_from(0);
        for id in ids {
            let batch = self
                .held
                .get(id)
                .filter(is_kept)
                .ok_or("a batch was read before a seek, a rewind or a rebalance")?;
            if last.is_some_and(|(_, last)| last.pass != batch.pass || last.next > batch.from) {
                return Err("the partition was rewound between two batches".to_owned());
            }
            if unconfirmed < batch.from {
                return Err(format!(
                    "the earlier record at offset {unconfirmed} is not confirmed; commit the batches of a partition in their order, or call done() to skip one"
                ));
            }
            unconfirmed = self.unconfirmed_from(unconfirmed.max(batch.next));
            last = Some((*id, *batch));
        }
        let Some((last, Batch { pass, .. })) = last else { return Ok(()) };
        let mut earlier = self.open.range(..last).chain(self.failed.range(..last));
        match earlier.find(|(id, batch)| batch.pass == pass && !ids.contains(id)) {
            Some((_, batch)) => {
                Err(format!("the earlier batch at offset {} is not committed", batch.from))
            }
            None => Ok(()),
        }
    }

    /// Records that the transaction of these batches is about to be sent.
    pub(super) fn send(&mut self, ids: &BTreeSet<BatchId>) {
        self.sent.extend(ids);
    }

    /// Records the end of a batch's transaction. An unknown outcome counts as not committed.
    pub(super) fn close(&mut self, id: BatchId, is_committed: bool) {
        self.open.remove(&id);
        let batch = self.held.get(&id).copied();
        if let Some(batch) = batch.filter(|batch| !is_committed && !self.is_confirmed(*batch)) {
            self.failed.insert(id, batch);
            if batch.pass != self.pass {
                // No rewind follows, which would end the doubt.
                self.sent.remove(&id);
            }
            return;
        }
        self.sent.remove(&id);
        self.failed.remove(&id);
        if let Some(batch) = batch.filter(|batch| is_committed && self.done < batch.next) {
            self.mark(self.done..batch.next);
            self.is_dirty = self.done > batch.next || self.phase == Phase::Storing;
        }
    }
}
