//! Gives the other writes of an embedded database their place among its typed writes: raw writes, and changes of collections.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use super::{
    Store,
    draft::Draft,
    planted::planted,
    writer::{Call, Open, Ticket},
};
use crate::db::DbError;

/// Work that takes a turn of the writer, and commits no draft. It receives the error if its turn is refused.
struct Turn<W> {
    work: W,
    /// Present if the work changes a collection.
    change: Option<PendingChange>,
}

impl<W: FnOnce(Result<(), DbError>) + Send> Call for Turn<W> {
    fn compute(&mut self, draft: &mut Draft) -> Result<(), DbError> {
        if self.change.is_some() {
            draft.depend_on_all_keys();
        }
        Ok(())
    }

    fn answer(self: Box<Self>, outcome: Result<(), DbError>, _: Option<Ticket>) {
        (self.work)(outcome);
    }
}

/// Counts a change of a collection until it is dropped.
struct PendingChange(Arc<AtomicUsize>);

impl Drop for PendingChange {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Store {
    /// Returns whether the write of an earlier call may not have reached the store yet.
    pub(crate) fn has_queued_writes(&self) -> bool {
        self.0.registry().writer.has_backlog() && !planted!(RawWriteOvertakes)
    }

    /// Runs `submit` when the writes of all earlier calls have reached the store. It must not block.
    pub(crate) fn after_queued_writes(
        &self,
        submit: impl FnOnce(Result<(), DbError>) + Send + 'static,
    ) {
        self.submit_call(None, Box::new(Turn { work: submit, change: None }));
    }

    /// Runs `work` on the writer's thread, after the commits of all earlier calls and before those of later calls.
    pub(crate) fn between_writes(&self, work: impl FnOnce(Result<(), DbError>) + Send + 'static) {
        let count = Arc::clone(&self.0.registry().pending_changes);
        count.fetch_add(1, Ordering::SeqCst);
        // A call with an opening step never runs on the calling thread.
        let open: Open = Box::new(|_| Ok(()));
        self.submit_call(Some(open), Box::new(Turn { work, change: Some(PendingChange(count)) }));
    }

    /// Returns whether an earlier call may still alter or drop a collection.
    pub(crate) fn has_pending_changes(&self) -> bool {
        self.0.registry().pending_changes.load(Ordering::SeqCst) > 0
    }
}
