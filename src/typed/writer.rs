//! Commits typed writes in the order of their calls, whether or not their replies are awaited.
//!
//! A write is computed on a snapshot, which does not have the commits that are still pending. If the write uses no key
//! of such a commit, the calling thread submits it at once, so that independent writes share a sync. Otherwise the write
//! is queued, and all later writes queue behind it. A thread takes each queued write in turn, waits for the commits that
//! it depends on, and computes it again. That thread also opens collections, retries commits that conflicted with other
//! writers (index builds and expiry), and removes the expired records of adapters.

use std::{
    cell::Cell,
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak},
    thread::{self, ThreadId},
    time::Duration,
};

use prkdb_types::ErrorCode;

use super::{Store, draft::Draft, error::refused, pending::Pending, planted::planted, port::Port};
use crate::db::{DbError, Replier, Reply};

/// Maximum attempts of a conflicting commit.
pub(super) const ATTEMPTS_MAX: usize = 4096;
/// Maximum number of queued writes. A further call blocks until there is room.
const QUEUED_MAX: usize = 64 << 10;
/// Interval at which the idle thread removes expired records. Without that task, it exits after this time.
const IDLE: Duration = Duration::from_millis(250);
/// While the thread is busy, it removes expired records after this many queued writes.
const WRITES_BETWEEN_SWEEPS: usize = 64;

thread_local! {
    static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) };
}

/// Marks the calling thread as one that finishes writes, and that therefore must not wait for them.
pub(super) fn mark_background_thread() {
    IS_BACKGROUND.set(true);
}

/// Prepares the store for a write. It may wait for the disk.
pub(super) type Open = Box<dyn FnOnce(&Store) -> Result<(), DbError> + Send>;

/// A write and its caller.
pub(super) trait Call: Send {
    fn compute(&mut self, draft: &mut Draft) -> Result<(), DbError>;
    /// Sends the result of the last computation, or the error.
    fn answer(self: Box<Self>, outcome: Result<(), DbError>, ticket: Option<Ticket>);
}

struct ClosureCall<W, R> {
    work: W,
    result: Option<R>,
    replier: Replier<R>,
}

impl<W: FnMut(&mut Draft) -> Result<R, DbError> + Send, R: Send> Call for ClosureCall<W, R> {
    fn compute(&mut self, draft: &mut Draft) -> Result<(), DbError> {
        self.result = Some((self.work)(draft)?);
        Ok(())
    }

    fn answer(self: Box<Self>, outcome: Result<(), DbError>, ticket: Option<Ticket>) {
        let Self { work, result, replier } = *self;
        // Once the caller has its reply, the write must neither keep the store open nor delay the next write.
        drop(work);
        drop(ticket);
        replier.answer(outcome.and(result.ok_or(DbError::Unknown)));
    }
}

struct Job {
    store: Store,
    open: Option<Open>,
    call: Box<dyn Call>,
    /// The last commit that it is known to depend on.
    after: u64,
    attempts: usize,
    /// Its place among the commits, once it is submitted. Retries keep it, so later writes cannot overtake them.
    ticket: Option<Ticket>,
}

impl Job {
    fn finish(self, outcome: Result<(), DbError>) {
        let Self { store, call, ticket, .. } = self;
        drop(store);
        call.answer(outcome, ticket);
    }
}

/// A commit is pending until this is dropped.
pub(super) struct Ticket {
    writer: Arc<Writer>,
    number: u64,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.writer.lock();
        state.pending.finish(self.number);
        self.writer.report_progress(&state);
    }
}

/// The order of the writes of one store.
#[derive(Default)]
pub(super) struct Writer {
    state: Mutex<State>,
    /// Wakes the idle thread.
    has_work: Condvar,
    /// Wakes those who wait for a commit, for room in the queue, or for the end of all writes.
    has_progress: Condvar,
}

#[derive(Default)]
struct State {
    pending: Pending,
    queue: VecDeque<Job>,
    retries: VecDeque<Job>,
    thread: Option<ThreadId>,
    /// The thread has taken a task, and has not completed it yet.
    is_busy: bool,
    /// Number of threads that wait for `has_progress`.
    waiting: usize,
    /// The store whose expired records the thread removes.
    swept: Option<Weak<dyn Port>>,
    is_closed: bool,
}

impl State {
    fn has_backlog(&self) -> bool {
        self.is_busy || !self.queue.is_empty()
    }
}

impl Store {
    /// Commits the writes of `work` after those of all earlier calls. `work` may run several times.
    pub(super) fn submit<R: Send + 'static>(
        &self,
        open: Option<Open>,
        work: impl FnMut(&mut Draft) -> Result<R, DbError> + Send + 'static,
    ) -> Reply<R> {
        let (replier, reply) = Reply::waiting();
        self.submit_call(open, Box::new(ClosureCall { work, result: None, replier }));
        reply
    }

    pub(super) fn submit_call(&self, open: Option<Open>, call: Box<dyn Call>) {
        let store = Self::unowned(Arc::clone(&self.0));
        let job = Job { store, open, call, after: 0, attempts: 0, ticket: None };
        self.0.registry().writer.submit(job);
    }

    /// Completes when the writes of all earlier calls are finished.
    pub(crate) fn after_writes(&self) -> Reply<()> {
        self.submit(None, |draft| {
            draft.depend_on_all_keys();
            Ok(())
        })
    }

    /// Refuses new writes, and waits for the unfinished ones. Returns `false` if it cannot wait for all of them.
    pub(crate) fn finish_writes(&self) -> bool {
        let writer = &self.0.registry().writer;
        let mut state = writer.lock();
        state.is_closed = true;
        while state.has_backlog() || !state.pending.is_empty() {
            if IS_BACKGROUND.get() || !self.0.may_wait() {
                return false;
            }
            state = writer.wait_for_progress(state);
        }
        true
    }
}

impl Writer {
    fn lock(&self) -> MutexGuard<'_, State> {
        // Nothing that may panic runs under the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.lock().has_backlog()
    }

    fn report_progress(&self, state: &State) {
        if state.waiting > 0 {
            self.has_progress.notify_all();
        }
    }

    /// Waits for progress, but returns regularly, so that the caller can notice that the store is stalled.
    fn wait_for_progress<'a>(&self, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        state.waiting += 1;
        let waited = self.has_progress.wait_timeout(state, IDLE);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        state.waiting -= 1;
        state
    }

    /// Removes the expired records of a store from now on.
    pub(super) fn start_sweeping(self: &Arc<Self>, port: Weak<dyn Port>) -> Result<(), DbError> {
        let mut state = self.lock();
        state.swept = Some(port);
        self.wake_thread(&mut state)
    }

    fn submit(self: &Arc<Self>, mut job: Job) {
        let mut state = self.lock();
        if IS_BACKGROUND.get() && state.thread == Some(thread::current().id()) {
            // A sweep, or a closure of a queued write. Both may wait for this write, so it cannot be queued.
            drop(state);
            return self.run(job);
        }
        while state.queue.len() >= QUEUED_MAX && job.store.0.may_wait() {
            state = self.wait_for_progress(state);
        }
        if state.is_closed {
            drop(state);
            return job.finish(Err(DbError::Closed));
        }
        if state.queue.len() >= QUEUED_MAX {
            drop(state);
            let message = format!("{QUEUED_MAX} writes are waiting (waiting-writes)");
            return job.finish(Err(refused(ErrorCode::Overloaded, message)));
        }
        if job.open.is_none() && (!state.has_backlog() || planted!(QueueOvertaken)) {
            let seen = state.pending.finished();
            drop(state);
            let Some(blocked) = self.attempt(job, seen) else { return };
            (job, state) = (blocked, self.lock());
        }
        self.enqueue(state, job);
    }

    fn enqueue(self: &Arc<Self>, mut state: MutexGuard<'_, State>, job: Job) {
        if let Err(error) = self.wake_thread(&mut state) {
            drop(state);
            return job.finish(Err(error));
        }
        if job.ticket.is_some() {
            state.retries.push_back(job);
            // The thread may be waiting for this very commit.
            self.report_progress(&state);
        } else {
            state.queue.push_back(job);
        }
    }

    fn wake_thread(self: &Arc<Self>, state: &mut State) -> Result<(), DbError> {
        if state.thread.is_none() {
            let (writer, name) = (Arc::clone(self), "typed-writes");
            let spawned = thread::Builder::new().name(name.to_owned()).spawn(move || writer.work());
            let thread = spawned.map_err(DbError::io("start a thread for", name.into()))?;
            state.thread = Some(thread.thread().id());
        } else if !state.is_busy {
            self.has_work.notify_one();
        }
        Ok(())
    }

    /// Computes a write and submits it. Returns the write if it depends on a commit after `seen`.
    fn attempt(self: &Arc<Self>, mut job: Job, seen: u64) -> Option<Job> {
        let mut draft = match job.store.view() {
            Ok(view) => Draft::new(view),
            Err(error) => {
                job.finish(Err(error));
                return None;
            }
        };
        let computed = job.call.compute(&mut draft).and_then(|()| draft.settle_unique_values());
        let has_changes = computed.is_ok() && draft.has_changes();
        if job.ticket.is_none() {
            let (footprint, mut state) = (draft.take_footprint(), self.lock());
            // A refusal, or a write that changes nothing, is also wrong if the snapshot has missed a commit.
            let missed = state.pending.missed_by(&footprint, seen);
            if let Some(after) = missed.filter(|_| has_changes || !planted!(EmptyWriteUnchecked)) {
                drop(state);
                return Some(Job { after, ..job });
            }
            if has_changes {
                let number = state.pending.add(footprint);
                job.ticket = Some(Ticket { writer: Arc::clone(self), number });
            }
        }
        if !has_changes {
            drop(draft);
            job.finish(computed);
            return None;
        }
        job.attempts += 1;
        let (writer, hub) = (Arc::clone(self), Arc::clone(&job.store.0.registry().hub));
        draft.commit(hub, move |outcome| match outcome {
            Err(error) if error.is_conflict() && job.attempts < ATTEMPTS_MAX => {
                writer.enqueue(writer.lock(), job);
            }
            outcome => job.finish(outcome),
        });
        None
    }

    /// The loop of the thread.
    fn work(self: &Arc<Self>) {
        mark_background_thread();
        let mut writes_to_sweep = WRITES_BETWEEN_SWEEPS;
        while let Some((job, swept)) = self.next_tasks(writes_to_sweep == 0) {
            writes_to_sweep = writes_to_sweep.saturating_sub(1);
            // If a closure of the program panics, only its own write fails, with an unknown outcome.
            if let Some(job) = job {
                let _panicked = catch_unwind(AssertUnwindSafe(|| self.run(job)));
            }
            if let Some(store) = swept {
                let has_more = catch_unwind(AssertUnwindSafe(|| store.remove_expired()));
                writes_to_sweep = if has_more.unwrap_or(false) { 0 } else { WRITES_BETWEEN_SWEEPS };
            }
        }
    }

    /// Waits for the next write, or for the next removal of expired records, or both. `None` if the thread is to exit.
    fn next_tasks(&self, is_sweep_due: bool) -> Option<(Option<Job>, Option<Store>)> {
        let mut state = self.lock();
        state.is_busy = false;
        self.report_progress(&state);
        let mut was_idle = false;
        loop {
            let job = state.retries.pop_front().or_else(|| state.queue.pop_front());
            let sweeps = (is_sweep_due || was_idle) && !state.is_closed;
            let swept = state.swept.as_ref().filter(|_| sweeps).and_then(Weak::upgrade);
            if job.is_some() || swept.is_some() {
                state.is_busy = true;
                return Some((job, swept.map(Store::unowned)));
            }
            if was_idle {
                state.thread = None;
                return None;
            }
            let waited = self.has_work.wait_timeout(state, IDLE);
            let (locked, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
            (state, was_idle) = (locked, timeout.timed_out());
        }
    }

    /// Submits a write on the thread, after the commits that it depends on.
    fn run(self: &Arc<Self>, mut job: Job) {
        if let Some(Err(error)) = job.open.take().map(|open| open(&job.store)) {
            return job.finish(Err(error));
        }
        loop {
            let seen = self.wait_for_commit(job.after);
            match self.attempt(job, seen) {
                Some(blocked) => job = blocked,
                None => return,
            }
        }
    }

    /// Waits until the commits up to a number are finished, and retries them meanwhile. Returns the number up to which
    /// all commits are finished.
    fn wait_for_commit(self: &Arc<Self>, number: u64) -> u64 {
        let mut state = self.lock();
        while state.pending.finished() < number {
            let Some(retry) = state.retries.pop_front() else {
                state = self.wait_for_progress(state);
                continue;
            };
            drop(state);
            let _panicked = catch_unwind(AssertUnwindSafe(|| self.attempt(retry, 0)));
            state = self.lock();
        }
        state.pending.finished()
    }
}

/// Held by the handles of the program. Dropping the last handle finishes all writes.
pub(super) struct Owner(pub(super) Store);

impl Drop for Owner {
    fn drop(&mut self) {
        // If it cannot wait, the unfinished writes keep the store open until they end.
        self.0.finish_writes();
    }
}
