//! Tracks proposed entries and their callbacks.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use prkdb_driver::signal::lock;
use prkdb_storage::kv::state::Applied;
use tokio::sync::Notify;

use super::no_leader;
use crate::{
    outcome::{Failure, Reply, Written, WrittenKind},
    raft::ProposalEnd,
};

/// An entry that was applied.
pub(super) struct Resolved {
    pub(super) sequence: u64,
    pub(super) revision: u64,
    /// How many writes it has answered.
    pub(super) writes: usize,
}

/// The state of one term's proposals.
#[derive(Default)]
pub(super) struct Progress {
    /// The entries that were applied, in order.
    resolved: Mutex<Vec<Resolved>>,
    under_way: AtomicUsize,
    /// Callbacks by entry.
    waiting: Mutex<BTreeMap<u64, Waiters>>,
    /// An entry was refused, void or lost: all later decisions are invalid.
    is_broken: AtomicBool,
    changed: Notify,
}

impl Progress {
    /// Takes the entries applied since the last call.
    pub(super) fn take_resolved(&self) -> Vec<Resolved> {
        std::mem::take(&mut *lock(&self.resolved))
    }

    /// Returns whether the chain of the term is broken.
    pub(super) fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Acquire)
    }

    /// Returns whether nothing is in progress.
    pub(super) fn is_idle(&self) -> bool {
        self.under_way.load(Ordering::Acquire) == 0
    }

    /// Waits for a change.
    ///
    /// Cancel safety: a change that came before the call is not lost.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Waits until nothing is in progress.
    pub(super) async fn all_resolved(&self) {
        while !self.is_idle() {
            self.changed.notified().await;
        }
    }

    /// Answers all waiters with an unknown outcome. The entries stay pending.
    pub(super) fn give_up(&self) {
        let waiting = std::mem::take(&mut *lock(&self.waiting));
        for reply in waiting.into_values().flat_map(Waiters::into_replies) {
            reply(Err(Failure::unknown("the leader lost its quorum before the write was applied")));
        }
    }

    fn end(&self, applied: Option<Resolved>) {
        match applied {
            Some(applied) => lock(&self.resolved).push(applied),
            None => self.is_broken.store(true, Ordering::Release),
        }
        self.under_way.fetch_sub(1, Ordering::AcqRel);
        self.changed.notify_one();
    }
}

/// The callbacks of an entry: one for each frame, in order.
#[derive(Default)]
pub(super) struct Waiters {
    replies: Vec<(usize, Reply)>,
    writes: usize,
}

impl Waiters {
    /// Adds the callback of a frame that has the writes of so many callers.
    pub(super) fn push(&mut self, frame: usize, writes: usize, reply: Reply) {
        self.replies.push((frame, reply));
        self.writes += writes;
    }

    /// Returns the number of writes.
    pub(super) fn len(&self) -> usize {
        self.writes
    }

    /// Returns the replies.
    pub(super) fn into_replies(self) -> impl Iterator<Item = Reply> {
        self.replies.into_iter().map(|(_, reply)| reply)
    }

    fn answer(self, applied: &Applied) {
        for (frame, reply) in self.replies {
            let frame = applied.frames.get(frame);
            reply(frame.map_or_else(
                || Err(Failure::unknown("the entry has no such frame")),
                |frame| {
                    Ok(Written {
                        partition: frame.partition,
                        base_offset: frame.base_offset,
                        revision: applied.revision,
                        append_time_ms: applied.append_time_ms,
                        replaced: frame.replaced,
                        existed: frame.existed,
                        kind: WrittenKind::Appended,
                    })
                },
            ));
        }
    }
}

/// One proposal in flight. If it is dropped unresolved, its outcome is unknown.
pub(super) struct Ticket {
    progress: Arc<Progress>,
    sequence: u64,
    has_ended: bool,
}

impl Ticket {
    /// Returns the ticket of a proposal that is about to be made.
    pub(super) fn new(progress: Arc<Progress>, sequence: u64, waiters: Waiters) -> Self {
        progress.under_way.fetch_add(1, Ordering::AcqRel);
        lock(&progress.waiting).insert(sequence, waiters);
        Self { progress, sequence, has_ended: false }
    }

    /// Answers all waiters.
    pub(super) fn end(mut self, end: ProposalEnd) {
        self.has_ended = true;
        // The waiters may already have got an unknown outcome.
        let waiters = lock(&self.progress.waiting).remove(&self.sequence).unwrap_or_default();
        match end {
            ProposalEnd::Applied(applied) if !applied.is_void => {
                let (sequence, revision, writes) = (self.sequence, applied.revision, waiters.len());
                waiters.answer(&applied);
                self.progress.end(Some(Resolved { sequence, revision, writes }));
            }
            ProposalEnd::Applied(_) | ProposalEnd::Refused => {
                for reply in waiters.into_replies() {
                    reply(Err(no_leader()));
                }
                self.progress.end(None);
            }
            ProposalEnd::Unknown(reason) => {
                for reply in waiters.into_replies() {
                    reply(Err(Failure::unknown(reason.clone())));
                }
                self.progress.end(None);
            }
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.has_ended {
            let waiters = lock(&self.progress.waiting).remove(&self.sequence).unwrap_or_default();
            for reply in waiters.into_replies() {
                reply(Err(Failure::unknown("consensus stopped before the write was applied")));
            }
            self.progress.end(None);
        }
    }
}
