//! The queue of a shard's proposer. Each flow keeps its order, and flows take turns, so that a busy
//! one does not delay the others.
//!
//! Self-clocked fair queueing (Golestani 1994). Each write gets a finish tag: its size plus the
//! greater of its flow's last tag and the queue's virtual time. The smallest tag goes next, and
//! becomes the virtual time. Busy flows thus get equal bytes, a light flow overtakes their backlog,
//! an idle flow saves no credit, and new arrivals cannot starve a waiting write.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap, hash_map::Entry},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use prkdb_driver::signal::lock;
use tokio::{sync::Notify, time::Instant};

use crate::core::Submission;

/// Writes that may wait for a shard's proposer.
pub(crate) const QUEUE_WRITES_MAX: usize = 4096;
/// Minimum weight of a write: deciding it costs as much as copying this many bytes.
pub(crate) const BYTES_MIN: u64 = 256;

/// A sequence of writes that keeps its order. Sources of writes take turns; a producer only orders its writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Flow {
    /// The node itself.
    Node,
    /// A stream, or the single calls of a connection.
    Calls(u64),
    /// The writes of a producer, by its id.
    Producer(i64),
    /// The parts of the write that was taken last. They take its place in the order of its flow.
    Parts,
}

impl Flow {
    /// Returns a flow that no other is equal to.
    pub fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self::Calls(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// Why a write was not taken.
#[derive(Debug)]
pub(crate) enum PushError {
    /// [`QUEUE_WRITES_MAX`] wait.
    Full(Submission),
    /// The queue is closed.
    Closed(Submission),
}

/// Returns the two ends of a new queue.
pub(crate) fn new() -> (QueueSender, QueueReceiver) {
    let shared = Arc::new(Shared { state: Mutex::default(), filled: Notify::new() });
    (QueueSender(Arc::clone(&shared)), QueueReceiver(shared))
}

/// The sending end.
#[derive(Clone, Debug)]
pub(crate) struct QueueSender(Arc<Shared>);

/// The proposer's end. Dropping it closes the queue and drops the waiting writes.
#[derive(Debug)]
pub(crate) struct QueueReceiver(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Signals that the queue is no longer empty.
    filled: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Ordered by finish tag, then by arrival.
    waiting: BTreeMap<(u64, u64), Submission>,
    arrivals: u64,
    /// The virtual time: the finish tag of the last write taken.
    reached: u64,
    /// The flows and producers with waiting writes.
    flows: HashMap<Flow, Waiting>,
    /// When a write last found the queue empty, until the receiver takes that time.
    filled_at: Option<Instant>,
    is_closed: bool,
}

/// The waiting writes of a flow.
#[derive(Debug, Default)]
struct Waiting {
    /// How many writes.
    writes: usize,
    /// Finish tag of the last one.
    end: u64,
}

impl QueueSender {
    /// Returns how many writes wait.
    pub(crate) fn waiting(&self) -> usize {
        lock(&self.0.state).waiting.len()
    }

    /// Puts a write after those of its flow. Never blocks.
    ///
    /// # Errors
    /// The write, if the queue cannot accept it.
    #[expect(clippy::result_large_err, reason = "the write is handed back and answered at once")]
    pub(crate) fn push(&self, write: Submission) -> Result<(), PushError> {
        let mut state = lock(&self.0.state);
        if state.is_closed {
            return Err(PushError::Closed(write));
        }
        if state.waiting.len() >= QUEUE_WRITES_MAX {
            return Err(PushError::Full(write));
        }
        let was_empty = state.waiting.is_empty();
        if was_empty {
            state.filled_at = Some(Instant::now());
        }
        state.insert(write);
        drop(state);
        if was_empty {
            self.0.filled.notify_one();
        }
        Ok(())
    }
}

impl State {
    fn insert(&mut self, write: Submission) {
        let flow = self.flows.entry(write.from).or_default();
        let start = self.reached.max(flow.end);
        let weight = if write.from == Flow::Parts { 0 } else { write.bytes.max(BYTES_MIN) };
        let mut end = start.saturating_add(weight);
        if let Some(producer) = producer_of(&write) {
            let before = self.flows.entry(producer).or_default();
            end = end.max(before.end);
            before.add(end);
        }
        self.flows.entry(write.from).or_default().add(end);
        self.waiting.insert((end, self.arrivals), write);
        self.arrivals += 1;
    }

    fn take(&mut self) -> Option<Submission> {
        let ((end, _), write) = self.waiting.pop_first()?;
        self.reached = end;
        self.left(&write);
        Some(write)
    }

    /// Records that a write has left the queue.
    fn left(&mut self, write: &Submission) {
        for flow in [Some(write.from), producer_of(write)].into_iter().flatten() {
            if let Entry::Occupied(mut waiting) = self.flows.entry(flow) {
                waiting.get_mut().writes -= 1;
                if waiting.get().writes == 0 {
                    waiting.remove();
                }
            }
        }
    }
}

impl Waiting {
    fn add(&mut self, end: u64) {
        self.writes += 1;
        self.end = end;
    }
}

/// Returns the producer of a write. A producer's writes keep their order across flows: an attempt
/// from a broken connection must precede its retry, and the writes after that.
fn producer_of(write: &Submission) -> Option<Flow> {
    write.request.producer().map(Flow::Producer)
}

impl QueueReceiver {
    /// Returns the next write, if one waits.
    pub(crate) fn try_recv(&self) -> Option<Submission> {
        lock(&self.0.state).take()
    }

    /// Returns when a write found the queue empty, if one did since the last call.
    pub(crate) fn take_filled_at(&self) -> Option<Instant> {
        lock(&self.0.state).filled_at.take()
    }

    /// Removes and returns the writes for which `stays` is false, in queue order.
    pub(crate) fn remove_all_but(&self, stays: impl Fn(&Submission) -> bool) -> Vec<Submission> {
        let mut state = lock(&self.0.state);
        let leaving = state.waiting.extract_if(.., |_, write| !stays(write));
        let leaving: Vec<Submission> = leaving.map(|(_, write)| write).collect();
        for write in &leaving {
            state.left(write);
        }
        leaving
    }

    /// Waits for the next write. Yields to other tasks now and then, even if the queue is never empty.
    ///
    /// Cancel safety: dropped, it has taken nothing.
    pub(crate) async fn recv(&self) -> Submission {
        loop {
            tokio::task::coop::consume_budget().await;
            if let Some(write) = self.try_recv() {
                return write;
            }
            self.0.filled.notified().await;
        }
    }

    /// Refuses new writes; waiting ones can still be received.
    pub(crate) fn close(&self) {
        lock(&self.0.state).is_closed = true;
    }
}

impl Drop for QueueReceiver {
    fn drop(&mut self) {
        let waiting = {
            let mut state = lock(&self.0.state);
            state.is_closed = true;
            std::mem::take(&mut state.waiting)
        };
        // Release the lock first: dropping a write answers it.
        drop(waiting);
    }
}
