//! The thread for expiry and retention: it appends tombstones for expired keys, and trims
//! partitions. As in a node, both are entries of the log.

use std::{
    io,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use prkdb_types::headers::Operation;
use tracing::debug;

use super::{
    DbError, Reply,
    clock::ClockOffset,
    engine::{Done, Engine},
    trim::trim,
};
use crate::storage::{SweepPace, kv::state::Expired, sequencer::LogClock};

/// Interval of checks for due work.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The thread.
pub(super) struct Janitor {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Janitor {
    /// Starts the thread.
    ///
    /// # Errors
    /// The system cannot create a thread.
    pub(super) fn start(engine: Arc<Engine>, clock_offset: ClockOffset) -> io::Result<Self> {
        let (stop, stopped) = channel();
        let (clock, pace) = (LogClock::default(), SweepPace::default());
        let mut work = Work { engine, stopped, clock, clock_offset, pace };
        // The first reading of the clock is trusted.
        work.now_ms();
        let thread =
            thread::Builder::new().name("janitor-0".to_owned()).spawn(move || work.run())?;
        Ok(Self { stop, thread })
    }

    /// Signals the thread to stop, and returns its handle. Join it after the database has ended: it
    /// may be waiting for a write.
    pub(super) fn finish(self) -> JoinHandle<()> {
        let Self { stop, thread } = self;
        drop(stop);
        thread
    }
}

/// Appends tombstones for some of the keys that expired while the database was closed. The entry also advances the
/// log's time, which hides the other expired values from readers too.
///
/// # Errors
/// Errors of every write.
pub(super) fn sweep_at_opening(engine: &Engine) -> Result<(), DbError> {
    let now_ms = engine.clock.wall_ms().max(engine.shard.log_time_ms());
    sweep_some(engine, &mut SweepPace::default(), now_ms).map(drop)
}

/// Appends the tombstones of the keys that expired first. Returns whether there may be more of them.
fn sweep_some(engine: &Engine, pace: &mut SweepPace, now_ms: i64) -> Result<bool, DbError> {
    let expired = pace.next(&engine.shard, now_ms);
    if expired.is_empty() {
        return Ok(false);
    }
    debug!(count = expired.iter().map(|it| it.keys.len()).sum::<usize>(), "keys expired");
    // All are submitted before the first is awaited, so that they share a sync.
    let replies: Vec<_> = expired.into_iter().map(|it| begin_sweep(engine, it)).collect();
    replies.into_iter().try_fold(false, |any, reply| Ok(reply.wait()? || any))
}

/// Submits the tombstones of expired keys. The watchers of typed records are notified in the order of the log.
fn begin_sweep(engine: &Engine, expired: Expired) -> Reply<bool> {
    let (shard, registry) = (Arc::clone(&engine.shard), Arc::clone(&engine.registry));
    let collection = expired.collection;
    let records = expired.keys.iter().filter_map(|(key, _)| {
        let leaf = shard.leaf_even_if_expired(collection, key)?;
        Some((key.clone(), shard.leaf_value(leaf).ok()?.value))
    });
    let name = shard.catalog().collections.get(&collection).map(|row| row.name.to_string());
    let expiring = registry.expiring(&name.unwrap_or_default(), records);
    let (replier, reply) = Reply::waiting();
    let report = move |done: Result<Done, DbError>| {
        let is_appended = done.map(|done| done.frame.is_some());
        if matches!(is_appended, Ok(true)) {
            let is_gone = |key: &[u8]| shard.leaf_even_if_expired(collection, key).is_none();
            registry.report_expired(expiring, is_gone);
        }
        drop((shard, registry));
        replier.answer(is_appended);
    };
    engine.submit(expired.sweep(Operation::Expired), Box::new(report));
    reply
}

struct Work {
    engine: Arc<Engine>,
    stopped: Receiver<()>,
    /// Ages use the log's time, even without writes, so that setting the clock forward removes nothing.
    clock: LogClock,
    clock_offset: ClockOffset,
    pace: SweepPace,
}

impl Work {
    fn run(&mut self) {
        while !self.is_stopped_within(CHECK_INTERVAL) {
            // The next check retries refused writes. A full disk refuses tombstones, but accepts
            // writes that free space.
            if let Err(error) = self.sweep() {
                debug!(%error, "cannot remove expired keys; will retry");
            }
            self.retain();
        }
        // This saves a step of the clock since the last check, which the next opening would count as elapsed time.
        self.now_ms();
    }

    fn is_stopped_within(&self, limit: Duration) -> bool {
        self.stopped.recv_timeout(limit) != Err(RecvTimeoutError::Timeout)
    }

    fn now_ms(&mut self) -> i64 {
        let clock = &self.engine.clock;
        let now = self.clock.now(clock.wall_ms(), clock.monotonic());
        self.clock_offset.note(now.clock_offset_ms, &self.engine.shard);
        now.ms.max(self.engine.shard.log_time_ms())
    }

    /// Appends tombstones for all keys that are expired.
    fn sweep(&mut self) -> Result<(), DbError> {
        loop {
            let (now_ms, start) = (self.now_ms(), self.engine.clock.monotonic());
            let has_more = sweep_some(&self.engine, &mut self.pace, now_ms)?;
            let took = self.engine.clock.monotonic().saturating_sub(start);
            if !has_more || self.is_stopped_within(SweepPace::pause_after(took)) {
                return Ok(());
            }
        }
    }

    /// Trims partitions that exceed their retention.
    fn retain(&mut self) {
        let now_ms = self.now_ms();
        let mut due = self.engine.shard.past_retention(now_ms);
        for request in self.engine.shard.trim_together(&mut due, self.engine.clock.wall_ms()) {
            if let Err(error) = self.engine.write(request) {
                debug!(%error, "cannot trim partitions; will retry");
            }
        }
        for past_retention in due {
            let place = (past_retention.partition, past_retention.collection);
            let is_stopped = || self.is_stopped_within(Duration::ZERO);
            if let Err(error) =
                trim(&self.engine, place, (past_retention.begun, past_retention.point), is_stopped)
            {
                debug!(partition = past_retention.partition, %error, "cannot trim a partition; will retry");
            }
        }
    }
}
