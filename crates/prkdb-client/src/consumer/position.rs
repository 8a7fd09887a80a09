//! The position of a group member in one partition: a pure state machine.
//!
//! Its inputs are the calls of the program, the outcomes of transactions, and the responses of the node. Its outputs are the offset
//! to read, the offset to commit, and whether a transaction may commit a set of batches.
//!
//! ```text
//! Rewinding <- a transaction has failed - Reading - seek -> Seeking - below the group's offset -> Storing
//!     '------ the group's offset ---------^  ^---- accepted ---'                                    |
//!                                            '------------------------ committed -------------------'
//! ```

#[cfg(test)]
mod model;

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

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
    /// The program has marked or committed the records before this offset.
    done: u64,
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
    /// The starts and ends of the uncommitted ranges that seeks have skipped, so that a rewind does not undo a seek.
    skipped: BTreeMap<u64, u64>,
    /// Uncommitted batches were dropped together with an abandoned transaction.
    is_abandoned: bool,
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
        let is_withdrawn =
            matches!(self.phase, Phase::Seeking { offset, .. } if offset < self.done);
        (self.is_dirty && !is_withdrawn).then_some(self.done)
    }

    /// Returns whether [`Self::mark_done`] would change something.
    pub(super) fn has_unmarked(&self) -> bool {
        match self.phase {
            Phase::Seeking { is_marked, .. } => !is_marked,
            _ => self.done < self.next,
        }
    }

    pub(super) fn has_unprocessed(&self) -> bool {
        self.done < self.returned
    }

    /// Returns whether the partition must start again at the group's offset. The program can still retry the failed batch of a
    /// paused partition.
    pub(super) fn must_rewind(&self) -> bool {
        let has_failed = self.is_abandoned || self.is_current(&self.failed);
        has_failed && self.phase == Phase::Reading && !self.is_paused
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
        for (start, end) in std::mem::take(&mut self.skipped) {
            if (start..end).contains(&self.next) {
                self.skip_to(end);
            }
        }
        self.phase = Phase::Reading;
        self.is_abandoned = false;
        self.pass += 1;
        // A failed batch blocks the later batches of its pass, as long as the program holds any.
        let passes: BTreeSet<u64> = self.held.values().map(|batch| batch.pass).collect();
        self.failed.retain(|_, batch| passes.contains(&batch.pass));
    }

    fn skip_to(&mut self, offset: u64) {
        if self.next < offset {
            self.skipped.insert(self.next, offset);
        }
        self.next = offset;
    }

    /// Records that the records before `next` were returned to the program.
    pub(super) fn advance(&mut self, next: u64) {
        debug_assert_eq!(self.phase, Phase::Reading);
        (self.next, self.returned) = (next, next);
    }

    /// Marks the offsets up to the reader's cursor as processed, if all earlier records are. They have no readable records.
    pub(super) fn pass_vacant(&mut self, cursor: u64) {
        if self.phase == Phase::Reading && self.done == self.next && self.next < cursor {
            self.advance(cursor);
            self.mark_done();
        }
    }

    /// As [`Self::pass_vacant`], if the earlier records are committed too. Returns the group's offset, from which the caller commits
    /// `cursor` conditionally.
    pub(super) fn pass_vacant_alone(&mut self, cursor: u64) -> Option<u64> {
        let stored = (!self.is_dirty).then_some(self.done)?;
        self.pass_vacant(cursor);
        std::mem::take(&mut self.is_dirty).then_some(stored)
    }

    /// Records that the program has received a batch that a transaction can commit.
    pub(super) fn hold(&mut self, id: BatchId, from: u64, next: u64) {
        self.held.insert(id, Batch { from, next, pass: self.pass });
    }

    /// Records that the program has dropped a batch.
    pub(super) fn forget(&mut self, id: BatchId) {
        self.held.remove(&id);
    }

    /// Marks the position as processed.
    pub(super) fn mark_done(&mut self) {
        match &mut self.phase {
            Phase::Seeking { is_marked, .. } => *is_marked = true,
            _ => _ = self.mark_done_before(self.next),
        }
    }

    /// Marks the records before an offset as processed. Returns whether that changes anything.
    pub(super) fn mark_done_before(&mut self, offset: u64) -> bool {
        let is_progress = self.done < offset && offset <= self.next;
        if is_progress {
            (self.done, self.is_dirty) = (offset, true);
            self.skipped.retain(|_, end| *end > offset);
        }
        is_progress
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
            self.skipped.insert(batch.from, batch.next);
        }
        self.is_abandoned = false;
        self.phase = Phase::Seeking { offset, is_marked: false };
        true
    }

    /// Completes a seek. `offset` is the sought offset, or the log start if removed records are skipped. `stored` is the
    /// group's offset, which a transaction with an unknown outcome may have moved.
    pub(super) fn accept(&mut self, offset: u64, stored: u64) {
        let Phase::Seeking { is_marked, .. } = self.phase else { return };
        // Only now, because the batches stay valid if the seek is refused or replaced.
        for batches in [&mut self.held, &mut self.open, &mut self.failed] {
            batches.retain(|_, batch| batch.from < offset);
        }
        self.skipped.retain(|start, end| {
            *end = offset.min(*end);
            start < end
        });
        self.returned = self.returned.min(offset);
        self.skip_to(offset);
        self.phase = Phase::Reading;
        if offset < self.done.max(stored) {
            (self.done, self.is_dirty) = (offset, true);
            self.phase = Phase::Storing;
        } else if is_marked {
            self.mark_done();
        }
    }

    /// Records that a batch was added to a transaction.
    pub(super) fn open(&mut self, id: BatchId) {
        self.open.extend(self.held.get(&id).map(|batch| (id, *batch)));
    }

    /// Checks that a transaction with these batches neither repeats records, nor skips the batch of another transaction.
    ///
    /// # Errors
    /// The reason.
    pub(super) fn check_order(&self, ids: &BTreeSet<BatchId>) -> Result<(), String> {
        let is_kept = |batch: &&Batch| !matches!(self.phase, Phase::Seeking { offset, .. } if offset <= batch.from);
        let mut last: Option<(BatchId, Batch)> = None;
        for id in ids {
            let batch = self
                .held
                .get(id)
                .filter(is_kept)
                .ok_or("a batch was read before a seek or a rebalance")?;
            if last.is_some_and(|(_, last)| last.pass != batch.pass || last.next > batch.from) {
                return Err("the partition was rewound between two batches".to_owned());
            }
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

    /// Records the end of a batch's transaction. An unknown outcome counts as not committed.
    pub(super) fn close(&mut self, id: BatchId, is_committed: bool) {
        self.open.remove(&id);
        let Some(batch) = self.held.get(&id).copied() else { return };
        if !is_committed {
            self.failed.insert(id, batch);
            return;
        }
        self.failed.remove(&id);
        if self.mark_done_before(batch.next) {
            self.is_dirty = false;
        }
    }

    /// Records that a transaction of the member was dropped before its commit. The program may have failed before it added the
    /// batches of this partition, so they are repeated unless it still holds some.
    pub(super) fn abandon(&mut self) {
        self.is_abandoned |=
            self.phase == Phase::Reading && self.has_unprocessed() && !self.is_current(&self.held);
    }
}
