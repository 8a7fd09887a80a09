//! Carries out a plan while other clients keep writing.
//!
//! Every write is conditional on the newest record that the plan knows. Before each group of writes, after a failed condition and
//! at the end, the new records of the log are added to the plan, which then decides their keys again.

use std::cell::Cell;

use bytes::Bytes;
use prkdb_client::{Change, Condition};
use prkdb_documents::failure::{Failure, Result};

use super::{
    history::{Action, NO_VALUE},
    plan::{Plan, changed, readable_state},
    review::KeptKeys,
    store::Store,
};
use crate::support::{
    conditional::{GROUP_BYTES, GROUP_WRITES, write_all},
    log::Entry,
    writer::Writer,
};

/// The number of requests in flight. A revert has 256 producer IDs, and the others replace those that an outage retires.
const CONCURRENCY: usize = 64;

/// What a revert has written so far. It outlives the revert if a signal stops that.
#[derive(Debug, Default)]
pub(super) struct Written {
    /// A write was sent.
    pub(super) has_begun: Cell<bool>,
    /// A write has succeeded, and the command that reverts it was printed.
    pub(super) is_announced: Cell<bool>,
    pub(super) restored: Cell<u64>,
    pub(super) deleted: Cell<u64>,
}

struct Write {
    index: usize,
    change: Change,
    /// The offset of the key's newest record when the condition has failed.
    failed_at: Option<u64>,
}

pub(super) struct Execution<'a, S> {
    pub(super) store: &'a S,
    pub(super) plan: &'a mut Plan,
    pub(super) writer: Writer,
    pub(super) kept: &'a mut KeptKeys,
    pub(super) written: &'a Written,
    /// Called once, when the first write has succeeded.
    pub(super) announce: &'a dyn Fn(),
}

impl<S: Store> Execution<'_, S> {
    /// Writes every key that still needs it. Afterwards, the counts of the plan are the result.
    ///
    /// # Errors
    /// 7 if the collection changes or gets a new selected record; the errors of the node.
    pub(super) async fn run(mut self) -> Result {
        let spans = self.plan.spans(self.store).await?;
        let mut reader = self.store.open(&spans, Some("writing")).await?;
        let (mut writes, mut bytes) = (Vec::new(), 0);
        loop {
            let visit = |entry: &Entry<'_>| {
                if let Some(write) = write_at(self.plan, entry) {
                    bytes += entry.key.len() + write.change.value.as_ref().map_or(0, Bytes::len);
                    writes.push(write);
                }
                Ok(())
            };
            let has_more = self.store.next(&mut reader, visit).await?;
            if !has_more || writes.len() >= GROUP_WRITES || bytes >= GROUP_BYTES {
                self.send(std::mem::take(&mut writes)).await?;
                bytes = 0;
            }
            if !has_more {
                break;
            }
        }
        self.catch_up().await?;
        // If a key still needs a write now, its earlier record was removed before it could be read again.
        for index in 0..self.plan.keys.len() {
            if self.newest_if_due(index).is_some() {
                self.plan.set_outcome(index, Action::Unknown);
            }
        }
        Ok(())
    }

    /// Returns the offset of a key's newest record and the condition for it, if the key still needs its write.
    fn newest_if_due(&self, index: usize) -> Option<(u64, Condition)> {
        let key = self.plan.keys.get(index)?;
        let is_due = key.outcome.is_none() && self.plan.action(key).is_write();
        let newest = key.history.newest.filter(|_| is_due)?;
        // A value that has expired counts as absent before the log has its tombstone, so only the log may decide this.
        let condition = if newest.value == NO_VALUE {
            Condition::Absent
        } else {
            Condition::Version(newest.offset)
        };
        Some((newest.offset, condition))
    }

    async fn send(&mut self, mut writes: Vec<Write>) -> Result {
        let mut pauses = 0;
        while !writes.is_empty() {
            self.catch_up().await?;
            let mut ready = Vec::new();
            for mut write in std::mem::take(&mut writes) {
                match self.newest_if_due(write.index) {
                    Some((offset, _)) if write.failed_at == Some(offset) => writes.push(write),
                    Some((offset, condition)) => {
                        write.failed_at = Some(offset);
                        write.change.deleted_at =
                            (condition == Condition::Absent).then_some(offset);
                        let is_dropped = prkdb_storage::bug!(RevertPutsUnconditionally)
                            && write.change.value.is_some();
                        write.change.condition = (!is_dropped).then_some(condition);
                        ready.push(write);
                    }
                    None => {}
                }
            }
            if !ready.is_empty() {
                writes.extend(self.attempt(ready).await?);
            } else if !writes.is_empty() {
                // No record explains the failed conditions yet. An expired value gets its tombstone soon.
                if !self.store.pause(pauses).await {
                    writes
                        .drain(..)
                        .for_each(|write| self.plan.set_outcome(write.index, Action::Unknown));
                }
                pauses += 1;
            }
        }
        Ok(())
    }

    /// Returns the writes whose condition has failed. After an error, it only waits for the writes in flight.
    async fn attempt(&mut self, mut writes: Vec<Write>) -> Result<Vec<Write>> {
        self.written.has_begun.set(true);
        let changes: Vec<_> = writes.iter_mut().map(|it| std::mem::take(&mut it.change)).collect();
        let (store, mut refused) = (self.store, Vec::new());
        let answered = |position: usize, has_held: Result<bool>| {
            let has_held = has_held?;
            let Some((write, change)) = writes.get(position).zip(changes.get(position)) else {
                return Ok(());
            };
            if has_held && !self.written.is_announced.replace(true) {
                (self.announce)();
            }
            if !has_held {
                refused.push(Write { change: change.clone(), ..*write });
            } else if change.value.is_some() {
                self.written.restored.update(|count| count + 1);
                self.plan.set_outcome(write.index, Action::Restore);
            } else {
                self.written.deleted.update(|count| count + 1);
                self.plan.set_outcome(write.index, Action::Delete);
            }
            Ok(())
        };
        write_all(store, &changes, CONCURRENCY, answered).await?;
        Ok(refused)
    }

    /// Adds the new records of the log to the plan.
    ///
    /// A node that has forgotten the deletion accepts a put although a client has written and deleted the key just before it. Such
    /// a put has undone the client's deletion, so it is deleted again.
    async fn catch_up(&mut self) -> Result {
        let state = readable_state(self.store).await?;
        if !self.plan.state.has_same_definition(&state) {
            return Err(changed().into());
        }
        let pairs = self.plan.ends.iter().zip(&state.bounds);
        let spans: Vec<_> = (0..)
            .zip(pairs)
            .map(|(number, (from, now))| (number, now.start.max(*from)..now.end))
            .collect();
        let mut revived = Vec::new();
        let visit = |entry: &Entry<'_>| {
            let index = self.plan.index_of(entry.key);
            if entry.writer == Some(self.writer) {
                let replaced = index.and_then(|index| self.plan.keys.get(index)?.history.newest);
                if entry.value.is_some() && replaced.is_some_and(|it| !it.is_selected) {
                    revived.extend(
                        index.map(|index| (index, Bytes::copy_from_slice(entry.key), entry.offset)),
                    );
                }
                self.plan.add(entry, None);
                return Ok(());
            }
            if self.plan.selection.matches(entry) {
                let failure = Failure::revert_refused(
                    "a new record matches the selection, so the load is still running",
                );
                return Err(failure.hint("stop the load first").into());
            }
            self.plan.add(entry, index);
            if let Some(index) = index
                && self
                    .plan
                    .keys
                    .get(index)
                    .is_some_and(|key| self.plan.action(key) == Action::Kept)
            {
                self.kept.add(index, entry);
            }
            Ok(())
        };
        let read = self.store.read(&spans, None, visit).await;
        for (index, key, version) in revived {
            let condition = Some(Condition::Version(version));
            let deletion = Change { key, condition, ..Change::default() };
            write_all(self.store, &[deletion], 1, |_, has_held| has_held.map(drop)).await?;
            self.written.restored.update(|count| count.saturating_sub(1));
            self.plan.set_outcome(index, Action::Kept);
        }
        read?;
        self.plan.extend_to(&state);
        Ok(())
    }
}

/// Returns the write for the key of a record, if this record has what the write needs.
fn write_at(plan: &Plan, entry: &Entry<'_>) -> Option<Write> {
    let index = plan.index_of(entry.key)?;
    let action = plan.action_at(index, entry).filter(|it| it.is_write())?;
    // A slice would keep its whole batch in memory.
    let value = entry.value.filter(|_| action == Action::Restore).map(Bytes::copy_from_slice);
    let change = Change {
        key: Bytes::copy_from_slice(entry.key),
        value,
        ttl: entry.ttl,
        ..Change::default()
    };
    Some(Write { index, change, failed_at: None })
}
