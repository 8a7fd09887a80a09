//! Decides writes and appends their entries.
//!
//! With one replica, Raft is not needed: entries commit in log order, once they are as durable as
//! configured ([`Durability`]). Each opening starts a new term. Callers decide and append under one
//! lock, and never wait for the disk while they hold it. Entries appended during a sync are covered
//! by the next sync. While many entries are pending, consecutive puts share one entry and one batch.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use prkdb_driver::{Flusher, Purge};
use prkdb_types::ErrorCode;

use super::{
    DbError,
    applier::{Applier, Waiting},
    builder::Durability,
    feed::WaitingFeeds,
    put_run::{Callbacks, OpenRun, Request, Submission, split},
    reply::{Replier, Reply},
};
use crate::storage::{
    Shard,
    clock::Clock,
    kv::state::{Applied, AppliedFrame},
    log::{
        entry::{Entry, LogId, Payload},
        header::Lsn,
    },
    sequencer::{Answer, LogClock, Refusal, Sequencer, SequencerLimits, Verdict, WriteRequest},
};
use crate::typed::registry::Registry;

/// Largest entry, and so the largest batch or transaction.
pub(super) const ENTRY_BYTES_MAX: u64 = 64 << 20;
/// Maximum bytes of entries appended and not applied. A larger entry is admitted when no other is pending.
const IN_FLIGHT_BYTES_MAX: u64 = 128 << 20;
/// Maximum number of entries appended and not applied.
const IN_FLIGHT_ENTRIES_MAX: usize = 16 << 10;
/// Maximum number of writes that wait for room among those entries.
const WAITING_MAX: usize = 64 << 10;
/// Puts are collected into runs only while this many entries are pending, so that a few writers never miss a sync.
const BUSY_ENTRIES: usize = 8;

/// Interval at which a close checks whether the disk is full, or has failed.
const STALL_CHECK: Duration = Duration::from_millis(100);

/// Time limit of a purge: on a full disk it waits for space, and would block a close.
const PURGE_LIMIT: Duration = Duration::from_secs(5);

/// How a write ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Done {
    /// The entry with the write; the last applied entry if nothing was appended.
    pub(super) revision: u64,
    /// When it was accepted.
    pub(super) append_time_ms: i64,
    /// The write's position; `None` if nothing was appended.
    pub(super) frame: Option<AppliedFrame>,
    /// The position of the write's first record in that frame.
    pub(super) position: usize,
}

/// Callback for the result of a write. Called once, or dropped if the outcome is unknown. Must return quickly.
pub(super) type OnDone = Box<dyn FnOnce(Result<Done, DbError>) + Send>;

struct Core {
    sequencer: Sequencer,
    term: u64,
    next_index: u64,
    /// The LSN of the last entry.
    last_lsn: Lsn,
    /// The sequencer's number of the last entry.
    last_sequence: u64,
    /// Writes that cannot be decided yet, in order. Nothing overtakes them.
    waiting: VecDeque<Submission>,
    /// The newest puts. They are decided before any later write, and at the latest when the next entry is applied.
    open_run: Option<OpenRun>,
    /// The first waiting write needs this entry to be applied, or needs room.
    waits_for: Option<u64>,
    /// Answers that depend on an unapplied entry.
    waiting_answers: BTreeMap<u64, Vec<(OnDone, Answer)>>,
    is_closed: bool,
    log_clock: LogClock,
}

/// The only shard and its sequencer.
pub(super) struct Engine {
    pub(super) shard: Arc<Shard>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) feeds: WaitingFeeds,
    /// The types that are in use.
    pub(super) registry: Arc<Registry>,
    durability: Durability,
    flusher: Flusher,
    applier: Arc<Applier>,
    core: Mutex<Core>,
    /// Wakes a close when entries are applied.
    has_progress: Condvar,
}

impl Engine {
    /// Returns the engine of a shard of which everything is applied. `last` is its last entry.
    pub(super) fn new(
        shard: Arc<Shard>,
        clock: Arc<dyn Clock>,
        durability: Durability,
        flusher: Flusher,
        applier: Arc<Applier>,
        index_bytes_max: u64,
    ) -> Self {
        let last = shard.log_state().last.unwrap_or_default();
        let limits = SequencerLimits {
            entry_bytes_max: ENTRY_BYTES_MAX,
            in_flight_bytes_max: IN_FLIGHT_BYTES_MAX,
            in_flight_entries_max: IN_FLIGHT_ENTRIES_MAX,
            index_bytes_max,
        };
        let term = last.term + 1;
        // Like the janitor, it trusts the clock at the opening.
        let mut log_clock = LogClock::default();
        log_clock.set(clock.wall_ms(), clock.monotonic());
        let core = Core {
            sequencer: Sequencer::open(term, limits),
            term,
            next_index: last.index + 1,
            last_lsn: shard.synced_lsn(),
            last_sequence: 0,
            waiting: VecDeque::new(),
            open_run: None,
            waits_for: None,
            waiting_answers: BTreeMap::new(),
            is_closed: false,
            log_clock,
        };
        let feeds = WaitingFeeds::default();
        let (core, has_progress) = (Mutex::new(core), Condvar::new());
        let registry = Arc::new(Registry::ignoring_case());
        Self { shard, clock, feeds, registry, durability, flusher, applier, core, has_progress }
    }

    /// Returns the time that the next entry gets. Values expire by this clock, which a step of the machine's clock does
    /// not move.
    pub(super) fn log_now_ms(&self) -> i64 {
        let now = self.core().log_clock.now(self.clock.wall_ms(), self.clock.monotonic());
        now.ms.max(self.shard.log_time_ms())
    }

    /// Returns whether the calling thread can expect pending writes to finish if it waits for them.
    pub(super) fn may_wait(&self) -> bool {
        !self.applier.is_current_thread()
            && self.applier.failure().is_none()
            && !self.shard.disk_is_full()
    }

    fn core(&self) -> MutexGuard<'_, Core> {
        // No code that may panic leaves the state half changed.
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes and waits; returns whether anything was appended.
    pub(super) fn write(&self, request: impl Into<Request>) -> Result<bool, DbError> {
        let (replier, reply) = Reply::waiting();
        let answer = |done: Done| done.frame.is_some();
        self.submit(request, Box::new(move |done| replier.answer(done.map(answer))));
        reply.wait()
    }

    /// Writes. Never waits for the disk.
    pub(super) fn submit(&self, request: impl Into<Request>, reply: OnDone) {
        let request = request.into();
        let mut core = self.core();
        let refusal = if core.is_closed {
            Some(self.applier.failure().unwrap_or(DbError::Closed))
        } else if core.waiting.len() >= WAITING_MAX {
            let message = format!("{WAITING_MAX} writes are waiting (waiting-writes)");
            Some(refused(ErrorCode::Overloaded, message))
        } else if self.shard.disk_is_full()
            && !matches!(request, Request::Barrier | Request::Write(WriteRequest::Control { .. }))
        {
            let message = "the disk is full: free some disk space, and writes resume automatically";
            Some(refused(ErrorCode::DiskFull, message.to_owned()))
        } else {
            None
        };
        if let Some(refusal) = refusal {
            drop(core);
            return reply(Err(refusal));
        }
        let mut replies = Vec::new();
        if let Request::Write(request) = request {
            self.admit(&mut core, request, reply, &mut replies);
        } else {
            self.finish_run(&mut core, &mut replies);
            self.enqueue(
                &mut core,
                Submission { request, callbacks: Callbacks::One(reply) },
                &mut replies,
            );
        }
        drop(core);
        send_replies(replies);
    }

    /// Adds a write to the open run, or queues it after that run.
    fn admit(
        &self,
        core: &mut Core,
        request: WriteRequest,
        reply: OnDone,
        replies: &mut Vec<PendingReply>,
    ) {
        if !core.open_run.as_ref().is_some_and(|run| run.accepts(&request)) {
            self.finish_run(core, replies);
            if core.waiting.is_empty() && core.sequencer.in_flight().0 >= BUSY_ENTRIES {
                core.open_run = OpenRun::for_request(&request);
            }
        }
        let Some(run) = &mut core.open_run else {
            return self.enqueue(
                core,
                Submission { request: request.into(), callbacks: Callbacks::One(reply) },
                replies,
            );
        };
        run.push(request, reply);
        if run.is_full() {
            self.finish_run(core, replies);
        }
    }

    fn finish_run(&self, core: &mut Core, replies: &mut Vec<PendingReply>) {
        if let Some(run) = core.open_run.take() {
            self.enqueue(core, run.finish(), replies);
        }
    }

    fn enqueue(&self, core: &mut Core, submission: Submission, replies: &mut Vec<PendingReply>) {
        core.waiting.push_back(submission);
        if core.waiting.len() == 1 {
            core.waits_for = None;
            self.advance(core, replies);
        }
    }

    /// Decides as many queued writes as possible. Replies after releasing the lock: a callback may call back into the
    /// engine, or drop the last handle of the database.
    fn advance(&self, core: &mut Core, replies: &mut Vec<PendingReply>) {
        while core.waits_for.is_none() && core.sequencer.has_room() {
            let Some(Submission { request, callbacks }) = core.waiting.pop_front() else { return };
            let now = core.log_clock.now(self.clock.wall_ms(), self.clock.monotonic());
            let request = match request {
                Request::Write(request) => request,
                request => {
                    self.advance_deferred(core, Submission { request, callbacks }, now.ms, replies);
                    continue;
                }
            };
            let verdict = self.shard.decide(&mut core.sequencer, &request, now.ms);
            if let Verdict::Answered { answer: Answer::Refused(refusal), .. } = &verdict
                && let WriteRequest::Puts(run) = &request
                && run.must_split_after(refusal.code)
                && let Callbacks::Run(callbacks) = callbacks
            {
                for single in split(run, callbacks).into_iter().rev() {
                    core.waiting.push_front(single);
                }
                continue;
            }
            match verdict {
                Verdict::Accepted { frame, .. } => {
                    // Without the snapshot of a transaction, applying it copies no page of the key index.
                    drop(request);
                    self.append(core, frame, callbacks.joined());
                }
                Verdict::WaitFor(entry) => {
                    core.waits_for = Some(entry);
                    core.waiting.push_front(Submission { request: request.into(), callbacks });
                }
                // Unreachable: each write gets its own entry.
                Verdict::Full => replies.push((callbacks.joined(), Err(DbError::Closed))),
                Verdict::Answered { rests_on: None, answer } => {
                    replies.push((callbacks.joined(), self.answered(answer, None)));
                }
                Verdict::Answered { rests_on: Some(entry), answer } => {
                    core.waiting_answers
                        .entry(entry)
                        .or_default()
                        .push((callbacks.joined(), answer));
                }
            }
        }
    }

    /// Answers the first submission, or returns it to the queue: as a write, or to wait for the entries that it depends on.
    fn advance_deferred(
        &self,
        core: &mut Core,
        submission: Submission,
        now_ms: i64,
        replies: &mut Vec<PendingReply>,
    ) {
        let Submission { request, callbacks } = submission;
        core.waits_for = match &request {
            Request::Write(_) => None,
            Request::Barrier => (core.sequencer.in_flight().0 > 0).then_some(core.last_sequence),
            Request::Renewal(renewal) => {
                match self.shard.decide(&mut core.sequencer, &renewal.probe(), now_ms) {
                    Verdict::WaitFor(entry) | Verdict::Answered { rests_on: Some(entry), .. } => {
                        Some(entry)
                    }
                    Verdict::Answered { answer: Answer::Refused(refusal), .. }
                        if refusal.code != ErrorCode::VersionMismatch =>
                    {
                        return replies.push((callbacks.joined(), Err(self.refusal(refusal))));
                    }
                    _ => None,
                }
            }
        };
        let next = match request {
            Request::Renewal(mut renewal) if core.waits_for.is_none() => renewal
                .prepare(&self.shard)
                .map(|()| renewal.prepared.map(|(_, write)| write.into())),
            Request::Barrier if core.waits_for.is_none() => Ok(None),
            request => Ok(Some(request)),
        };
        match next {
            Ok(Some(request)) => core.waiting.push_front(Submission { request, callbacks }),
            ended => replies.push((callbacks.joined(), ended.map(|_| self.unchanged(None)))),
        }
    }

    fn append(&self, core: &mut Core, frame: usize, reply: OnDone) {
        let Some(write) = core.sequencer.take_entry() else { return };
        let id = LogId { term: core.term, index: core.next_index };
        core.next_index += 1;
        let sequence = write.sequence;
        core.last_sequence = sequence;
        self.applier.expect(Waiting { id, sequence, frame, reply });
        let entry = Entry { id, is_void: false, payload: Payload::Normal(write) };
        match self.shard.append(vec![entry]) {
            Ok(lsn) => {
                core.last_lsn = lsn;
                let applier = Arc::clone(&self.applier);
                let committed = Box::new(move || applier.committed(id.index));
                match self.durability {
                    Durability::Sync => self.flusher.when_synced(lsn, committed),
                    Durability::Relaxed => self.flusher.when_written(lsn, committed),
                }
            }
            // The log failed earlier; waiting callers get that error.
            Err(error) => self.applier.fail(Arc::new(error)),
        }
    }

    /// Records that entries up to `sequence` are applied, the last one as `revision`.
    pub(super) fn applied(&self, sequence: u64, revision: u64) {
        self.feeds.wake();
        let mut replies = Vec::new();
        let mut core = self.core();
        core.sequencer.resolved(sequence);
        while let Some(entry) =
            core.waiting_answers.first_entry().filter(|entry| *entry.key() <= sequence)
        {
            for (reply, answer) in entry.remove() {
                replies.push((reply, self.answered(answer, Some(revision))));
            }
        }
        if core.waits_for.is_none_or(|entry| entry <= sequence) {
            core.waits_for = None;
            self.advance(&mut core, &mut replies);
        }
        self.finish_run(&mut core, &mut replies);
        if core.is_closed {
            self.has_progress.notify_all();
        }
        drop(core);
        send_replies(replies);
    }

    /// Answers when everything that was appended before the call is synced.
    pub(super) fn sync(&self, reply: Replier<()>) {
        let mut core = self.core();
        if core.is_closed {
            drop(core);
            return reply.answer(Err(self.applier.failure().unwrap_or(DbError::Closed)));
        }
        let mut replies = Vec::new();
        self.finish_run(&mut core, &mut replies);
        let last_lsn = core.last_lsn;
        // A callback that runs at once may call back into the engine.
        drop(core);
        send_replies(replies);
        self.flusher.when_synced(last_lsn, Box::new(move || reply.answer(Ok(()))));
    }

    /// Refuses new writes, and waits until the waiting ones are appended. If they cannot proceed, they are refused too,
    /// and the result is `false`. Appended entries are still applied.
    pub(super) fn close(&self) -> bool {
        let mut core = self.core();
        core.is_closed = true;
        let mut replies = Vec::new();
        self.finish_run(&mut core, &mut replies);
        while !core.waiting.is_empty() && self.may_wait() {
            let waited = self.has_progress.wait_timeout(core, STALL_CHECK);
            core = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let waiting = std::mem::take(&mut core.waiting);
        drop(core);
        send_replies(replies);
        let is_complete = waiting.is_empty();
        for Submission { callbacks, .. } in waiting {
            callbacks.joined()(Err(DbError::Closed));
        }
        is_complete
    }

    /// Ends: nothing will be applied any more.
    pub(super) fn end(&self) {
        self.close();
        self.feeds.close();
        let waiting_answers = std::mem::take(&mut self.core().waiting_answers);
        for (reply, _) in waiting_answers.into_values().flatten() {
            reply(Err(self.applier.failure().unwrap_or(DbError::Closed)));
        }
    }

    /// Returns the answer of a write that appended nothing.
    fn answered(&self, answer: Answer, rested_on: Option<u64>) -> Result<Done, DbError> {
        match answer {
            Answer::Duplicate { revision, append_time_ms, .. } => {
                let revision = revision.or(rested_on).unwrap_or(0);
                Ok(Done { revision, append_time_ms, frame: None, position: 0 })
            }
            Answer::Absent { .. } => Ok(self.unchanged(rested_on)),
            Answer::Refused(refusal) => Err(self.refusal(refusal)),
        }
    }

    fn unchanged(&self, rested_on: Option<u64>) -> Done {
        let revision = rested_on.unwrap_or_else(|| self.shard.revision());
        Done { revision, append_time_ms: 0, frame: None, position: 0 }
    }

    fn refusal(&self, refusal: Refusal) -> DbError {
        DbError::refused(refusal, |id| {
            let catalog = self.shard.catalog();
            let known = catalog.collections.get(&id);
            known.map_or_else(|| id.to_string(), |known| known.name.as_str().to_owned())
        })
    }
}

/// An answer and its callback.
type PendingReply = (OnDone, Result<Done, DbError>);

fn send_replies(replies: Vec<PendingReply>) {
    for (reply, answer) in replies {
        reply(answer);
    }
}

/// The purge mark of a log that only the database writes to.
#[derive(Debug)]
pub(super) struct OwnPurge {
    pub(super) shard: Arc<Shard>,
    pub(super) flusher: Flusher,
}

impl Purge for OwnPurge {
    fn purge(&self, up_to: LogId) -> Result<(), String> {
        let lsn = self.shard.purge(up_to).map_err(|error| error.to_string())?;
        let (done, synced) = std::sync::mpsc::channel();
        let on_synced = move || {
            // The receiver is dropped if the cleaner has ended.
            let _sent = done.send(());
        };
        self.flusher.when_synced(lsn, Box::new(on_synced));
        let waited = synced.recv_timeout(PURGE_LIMIT);
        waited.map_err(|_| "the mark is not on the disk yet".to_owned())
    }
}

/// Returns the reply for an applied frame.
pub(super) fn done(applied: &Applied, frame: usize) -> Result<Done, DbError> {
    let frame = applied.frames.get(frame).copied().ok_or(DbError::Unknown)?;
    Ok(Done {
        revision: applied.revision,
        append_time_ms: applied.append_time_ms,
        frame: Some(frame),
        position: 0,
    })
}

pub(super) fn refused(code: ErrorCode, message: String) -> DbError {
    DbError::Refused { code, message, current_version: None }
}
