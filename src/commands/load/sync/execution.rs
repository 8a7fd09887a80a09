//! Sends the writes of a plan, and describes what a failure has left behind.

use std::{cell::Cell, num::NonZeroU64};

use prkdb_client::Change;
use prkdb_documents::{
    escape::escape_bytes,
    exit,
    failure::{Failure, Result, Stop},
};
use prkdb_types::ErrorCode;

use super::{
    bugs::{Bug, is_injected},
    input::Input,
    plan::{Action, Counts},
    refusal::{check_definition, written_by_another_client},
    writes::{Write, Writes},
};
use crate::{
    load::{
        atomic::not_written,
        pace::{Pace, paced_count},
    },
    support::{
        conditional::{Target, write_all},
        log::State,
        output::Object,
        writer::Writer,
    },
};

/// What a load has written so far. It outlives the load if a signal stops that.
#[derive(Debug, Default)]
pub(super) struct Written {
    /// It is set before the first write.
    pub(super) writer: Cell<Option<Writer>>,
    pub(super) counts: Cell<Counts>,
    /// The number of writes that were sent, and whose outcome is unknown.
    pub(super) in_doubt: Cell<u64>,
}

/// Returns whether a write with this error may have been applied.
pub(super) fn leaves_doubt(stop: &Stop) -> bool {
    let codes = [exit::TIMEOUT, ErrorCode::Corrupt.exit_code()];
    matches!(stop, Stop::Failed(failure) if codes.contains(&failure.exit()))
}

/// Replaces the usual hints that would harm this load.
pub(super) fn with_own_hint(stop: Stop, has_begun: bool) -> Stop {
    let Stop::Failed(failure) = stop else { return stop };
    if failure.code() == ErrorCode::QuotaExceeded.name() {
        failure.hint("raise the quota with prkdb quota set --collections PATTERN --space SIZE, because a retention or a truncation would delete unchanged keys").into()
    } else if has_begun && failure.exit() == exit::NOT_FOUND {
        failure
            .hint("the collection was dropped or renamed; after a rename, pass its new name to the load and to revert")
            .into()
    } else {
        Stop::Failed(failure)
    }
}

impl Written {
    pub(super) fn has_written(&self) -> bool {
        self.counts.get().writes() + self.in_doubt.get() > 0
    }

    /// Adds to an error what was written before it. After a write, the exit code is 8, or that of a signal.
    pub(super) fn explain(&self, stop: Stop) -> Stop {
        let writer = self.writer.get().filter(|_| self.has_written());
        let (failure, writer) = match (stop, writer) {
            (Stop::Failed(failure), Some(writer)) => (*failure, writer),
            (Stop::Quiet(code), Some(writer)) => {
                (Failure::interrupted(code, "interrupted"), writer)
            }
            (Stop::Failed(failure), None) if failure.exit() != exit::USAGE => {
                return not_written(*failure).into();
            }
            (stop, None) => return stop,
        };
        let counts = self.counts.get();
        let [inserted, updated, deleted] =
            [Action::Insert, Action::Update, Action::Delete].map(|it| counts.of(it));
        let mut details = Object::default();
        details
            .add("inserted", inserted)
            .add("updated", updated)
            .add("deleted", deleted)
            .add("writer", writer);
        let bound = if self.in_doubt.get() > 0 { "at least " } else { "" };
        let done = format!(
            "writer {writer} has {bound}inserted {inserted}, updated {updated} and deleted {deleted} keys"
        );
        let is_signal = [exit::INTERRUPTED, exit::TERMINATED].contains(&failure.exit());
        // Unless the error is temporary, a repetition fails again until its cause is removed.
        let cause = failure.hint_text().filter(|_| !failure.is_transient() && !is_signal);
        let hint = cause.map_or_default(|hint| format!("{hint}; then "))
            + "repeat the command to complete the load";
        let failure = if is_signal { failure.after(done) } else { failure.into_partial(done) };
        failure.hint(hint).details(details.into()).into()
    }
}

pub(super) struct Execution<'a, T> {
    pub(super) target: &'a T,
    /// The collection when the command began.
    pub(super) before: &'a State,
    pub(super) written: &'a Written,
    /// The number of requests in flight.
    pub(super) concurrency: usize,
    pub(super) rate: Option<NonZeroU64>,
    /// Called before each group of writes is sent.
    pub(super) before_group: &'a dyn Fn(),
    /// Called after each successful write.
    pub(super) after_write: &'a dyn Fn(),
}

impl<T: Target> Execution<'_, T> {
    /// Sends all writes. Dropping the future leaves the unanswered writes of a group counted as in doubt.
    ///
    /// # Errors
    /// The first failed condition, so that a concurrent write is never replaced; the errors of the file and of the node.
    pub(super) async fn run(&self, mut writes: Writes<'_, impl Input>) -> Result {
        let mut pace = Pace::new();
        while let Some(group) = writes.next_group().await? {
            (self.before_group)();
            let at_once = self.rate.map_or(usize::MAX, |rate| paced_count(rate, 1));
            let mut group = group.into_iter();
            while group.len() > 0 {
                let writes: Vec<Write> = group.by_ref().take(at_once).collect();
                if let Some(rate) = self.rate
                    && let Some(due) = writes.iter().map(|_| pace.admit(rate)).max()
                {
                    tokio::time::sleep_until(due).await;
                }
                self.send(writes).await?;
            }
        }
        if self.written.has_written() {
            check_definition(self.before, &self.target.state().await?)?;
        }
        Ok(())
    }

    async fn send(&self, writes: Vec<Write>) -> Result {
        let Written { counts, in_doubt, .. } = self.written;
        let with_condition = |write: Write| {
            let action = write.action();
            let is_dropped = is_injected(Bug::DeletionWithoutCondition) && action == Action::Delete;
            (action, Change { condition: (!is_dropped).then_some(write.condition), ..write.change })
        };
        let (actions, changes): (Vec<Action>, Vec<Change>) =
            writes.into_iter().map(with_condition).unzip();
        let mut unanswered = changes.len() as u64;
        in_doubt.update(|writes| writes + unanswered);
        let answered = |position: usize, has_held: Result<bool>| {
            unanswered -= 1;
            if !has_held.as_ref().is_err_and(leaves_doubt) {
                in_doubt.update(|writes| writes - 1);
            }
            let Some((action, change)) = actions.get(position).zip(changes.get(position)) else {
                return Ok(());
            };
            if !has_held? {
                let key = format!("key '{}'", escape_bytes(&change.key));
                return Err(written_by_another_client(&key).into());
            }
            counts.update(|mut counts| {
                counts.add(*action, 1);
                counts
            });
            (self.after_write)();
            Ok(())
        };
        let written = write_all(self.target, &changes, self.concurrency, answered).await;
        in_doubt.update(|writes| writes - unanswered);
        written
    }
}
