//! Cleans a shard's log: on a thread of its own, slowly enough not to delay writers.

mod sweeper;

use std::{
    fmt,
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError, Sender, TryRecvError},
    },
    thread,
    time::Duration,
};

use prkdb_storage::{
    CleanJob, CleanStep, Marked, NotCleaned, PASS_KEYS_MAX, Shard, clock::Clock,
    kv::catalog::Catalog, log::entry::LogId,
};
use tracing::{debug, warn};

use self::sweeper::Order;
pub use self::sweeper::{Sweeper, Swept};
use super::{Activity, Checkpointer, Observer, sidecars};

/// Interval of checks for garbage.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The longest time between a reader's lookup of a position and its read.
const READ_TIME_MAX: Duration = Duration::from_secs(5);
/// Pause after a failed cleaning or sidecar.
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// Obsolete records are marked at least this often, even if there is always something to clean.
const MARK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Bytes to read between two checks of the time.
const PIECE_BYTES: u64 = 1 << 20;
/// Longest pause. With little garbage, the cleaner pauses for as long as each piece took.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Pause after each step of pointing the key index at a new segment: about as long as the step.
const STEP_PAUSE: Duration = Duration::from_micros(150);
/// Amount of garbage at which the pauses shrink to zero: otherwise fast writers would fill the
/// disk.
const GARBAGE_BYTES_MAX: u64 = 512 << 20;

/// Moves the purge mark. Implemented by the component that orders the entries.
pub trait Purge: Send + Sync + fmt::Debug {
    /// Returns once the mark is on the disk.
    ///
    /// # Errors
    /// Why the mark was not moved. The cleaner retries later.
    fn purge(&self, up_to: LogId) -> Result<(), String>;

    /// Notes that the cleaner could not read a part of the log.
    fn suspect_damage(&self) {}
}

/// The source of the catalogue whose properties say how collections are compacted.
pub trait Metadata: Send + Sync + fmt::Debug {
    fn catalog(&self) -> Arc<Catalog>;
}

/// The cleaner of one shard.
#[derive(Debug)]
pub struct Cleaner {
    stop: Sender<()>,
    sweeper: Sweeper,
    thread: thread::JoinHandle<()>,
}

/// Dependencies of a cleaner.
#[derive(Debug)]
pub struct CleanerParts {
    pub number: u32,
    pub shard: Arc<Shard>,
    /// An embedded database has none.
    pub metadata: Option<Box<dyn Metadata>>,
    pub checkpointer: Checkpointer,
    pub clock: Arc<dyn Clock>,
    pub purge: Box<dyn Purge>,
    pub observer: Arc<dyn Observer>,
}

/// The cleaner was asked to stop.
struct Stopped;

impl Cleaner {
    /// Starts the thread.
    ///
    /// # Errors
    /// The system cannot create a thread.
    pub fn start(parts: CleanerParts) -> std::io::Result<Self> {
        let ((stop, stopped), (sweeper, orders)) = (mpsc::channel(), Sweeper::new());
        let name = format!("clean-{}", parts.number);
        let thread = thread::Builder::new().name(name).spawn(move || {
            let (mut pause, mut forgotten) = (CHECK_INTERVAL, parts.clock.monotonic());
            let (mut retried, mut marked) = (forgotten, forgotten);
            // Orders alternate with the usual cleaning, so that a long sweep does not let garbage fill the disk.
            while parts.take_order(&orders, pause, &stopped).is_ok() {
                let now = parts.clock.monotonic();
                if now.saturating_sub(forgotten) >= READ_TIME_MAX {
                    parts.forget_removed();
                    forgotten = now;
                }
                if now.saturating_sub(retried) >= RETRY_AFTER {
                    parts.shard.retry_sidecars();
                    retried = now;
                }
                pause = match parts.clean_next(&stopped) {
                    Ok(pause) => pause,
                    Err(Stopped) => return,
                };
                if !pause.is_zero() || now.saturating_sub(marked) >= MARK_INTERVAL_MAX {
                    if parts.mark(&stopped).is_err() {
                        return;
                    }
                    marked = parts.clock.monotonic();
                }
            }
        })?;
        Ok(Self { stop, sweeper, thread })
    }

    /// Returns a handle for the steps of sweeps.
    pub fn sweeper(&self) -> Sweeper {
        self.sweeper.clone()
    }

    /// Ends the thread; a cleaning in progress is finished first, without pauses.
    pub fn stop(self) {
        let Self { stop, sweeper, thread } = self;
        drop(stop);
        sweeper.wake();
        // A panic of the thread has ended the process already.
        let _ended = thread.join();
    }
}

impl CleanerParts {
    /// Waits for an order, at most for `pause`, and runs it.
    fn take_order(
        &self,
        orders: &Receiver<Order>,
        pause: Duration,
        stop: &Receiver<()>,
    ) -> Result<(), Stopped> {
        let order = orders.recv_timeout(pause);
        if stop.try_recv() != Err(TryRecvError::Empty) {
            return Err(Stopped);
        }
        order.map_or(Ok(()), |order| order(self, stop))
    }

    fn forget_removed(&self) {
        // The file system frees the blocks of a removed file when the file is closed.
        let _deleting = self
            .shard
            .has_removed_to_forget()
            .then(|| self.observer.activities().begin(Activity::Deleting));
        self.shard.forget_removed();
    }

    /// Brings the inputs of the next decision up to date.
    fn prepare(&self) {
        // The next checkpoint commits finished cleanings, if they free enough space.
        self.checkpointer.wake();
        // An idle log wakes no other thread.
        sidecars::write(self.number, &self.shard, self.observer.activities());
        if let Some(metadata) = &self.metadata {
            self.shard.follow_metadata(metadata.catalog());
        }
    }

    fn clean_next(&self, stop: &Receiver<()>) -> Result<Duration, Stopped> {
        self.prepare();
        let clean = |job| {
            Ok(match self.clean(job, stop)? {
                Ok(()) => Duration::ZERO,
                // Clean the readable segments, and skip the others.
                Err(NotCleaned { unreadable: Some(_), .. }) => CHECK_INTERVAL,
                Err(_) => RETRY_AFTER,
            })
        };
        match self.shard.next_cleaning() {
            None => Ok(CHECK_INTERVAL),
            Some(CleanStep::Purge(up_to)) => match self.purge.purge(up_to) {
                Ok(()) => Ok(Duration::ZERO),
                Err(reason) => {
                    debug!(shard = self.number, reason, "cannot purge the log; will retry");
                    let earlier = self.shard.next_cleaning_without_purge();
                    earlier.map_or(Ok(CHECK_INTERVAL), clean)
                }
            },
            Some(CleanStep::Clean(job)) => clean(job),
        }
    }

    fn clean(&self, job: CleanJob, stop: &Receiver<()>) -> Result<Result<(), NotCleaned>, Stopped> {
        let started = self.clock.monotonic();
        let _cleaning = self.observer.activities().begin(Activity::Cleaning);
        let mut pace = Pace::new(self.clock.as_ref(), stop, job.garbage_bytes);
        let written = self
            .checkpointer
            .with_room(job.needed_bytes, || job.run(&mut |bytes| pace.read(bytes)));
        let done = match written {
            Ok(done) => done,
            Err(failed) => {
                warn!(shard = self.number, error = %failed, "the log was not cleaned");
                self.shard.not_cleaned(&failed);
                if failed.unreadable.is_some() {
                    self.purge.suspect_damage();
                }
                return Ok(Err(failed));
            }
        };
        let (read, written) = (done.read_bytes, done.written_bytes);
        if let Err(error) = self.shard.cleaned(job, done, &mut || pace.step()) {
            self.observer.failed(error);
            return Err(Stopped);
        }
        let took = self.clock.monotonic().saturating_sub(started);
        self.observer.cleaned(read, written, took);
        let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        debug!(shard = self.number, read, written, ms, "cleaned");
        if pace.is_stopped { Err(Stopped) } else { Ok(Ok(())) }
    }

    /// Marks the obsolete records of the compacted partitions that are due.
    fn mark(&self, stop: &Receiver<()>) -> Result<(), Stopped> {
        let started = self.clock.monotonic();
        let marked = self.paced(stop, |pace| self.shard.mark_obsolete(PASS_KEYS_MAX, pace))?;
        self.report(&marked, started);
        Ok(())
    }

    /// Runs work that may make passes over partitions.
    fn paced<T>(
        &self,
        stop: &Receiver<()>,
        work: impl FnOnce(&mut dyn FnMut(u64) -> bool) -> T,
    ) -> Result<T, Stopped> {
        let mut pace = Pace::new(self.clock.as_ref(), stop, 0);
        let mut compacting = None;
        let result = work(&mut |bytes| {
            // Most calls find no partition that is due, and read nothing.
            compacting
                .get_or_insert_with(|| self.observer.activities().begin(Activity::Compacting));
            pace.read(bytes);
            !pace.is_stopped
        });
        if pace.is_stopped { Err(Stopped) } else { Ok(result) }
    }

    fn report(&self, marked: &Marked, started: Duration) {
        for (partition, error) in &marked.failed {
            warn!(shard = self.number, partition, %error, "cannot compact a partition");
            self.purge.suspect_damage();
        }
        if marked.passes > 0 {
            let took = self.clock.monotonic().saturating_sub(started);
            let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
            debug!(shard = self.number, partitions = marked.passes, ms, "marked obsolete records");
        }
    }
}

/// Returns the pause after a piece of this duration.
fn pause_after(took: Duration, garbage_bytes: u64) -> Duration {
    let calm = GARBAGE_BYTES_MAX.saturating_sub(garbage_bytes) >> 20;
    let calm = u32::try_from(calm).unwrap_or(u32::MAX);
    let most = u32::try_from(GARBAGE_BYTES_MAX >> 20).unwrap_or(u32::MAX);
    took.min(PAUSE_MAX) * calm / most
}

/// Pauses the thread after each piece that it has read.
struct Pace<'a> {
    clock: &'a dyn Clock,
    stop: &'a Receiver<()>,
    garbage_bytes: u64,
    /// Bytes read since the last pause, and when that ended.
    bytes: u64,
    since: Duration,
    is_stopped: bool,
}

impl<'a> Pace<'a> {
    fn new(clock: &'a dyn Clock, stop: &'a Receiver<()>, garbage_bytes: u64) -> Self {
        Self { clock, stop, garbage_bytes, bytes: 0, since: clock.monotonic(), is_stopped: false }
    }

    fn read(&mut self, bytes: u64) {
        self.bytes += bytes;
        if self.bytes < PIECE_BYTES || self.is_stopped {
            return;
        }
        let took = self.clock.monotonic().saturating_sub(self.since);
        self.pause(pause_after(took, self.garbage_bytes));
    }

    /// Pauses after a step that has locked the state, however much garbage there is. The lock is not fair: without a
    /// pause, this thread would take it again before a waiting write has woken up.
    fn step(&mut self) {
        if !self.is_stopped {
            self.pause(STEP_PAUSE);
        }
    }

    fn pause(&mut self, pause: Duration) {
        self.is_stopped = self.stop.recv_timeout(pause) != Err(RecvTimeoutError::Timeout);
        (self.bytes, self.since) = (0, self.clock.monotonic());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_there_is_to_clean_the_shorter_are_the_pauses() {
        let pause = |mib: u64| pause_after(Duration::from_millis(8), mib << 20);
        assert_eq!(pause(0), Duration::from_millis(8));
        assert_eq!(pause(256), Duration::from_millis(4));
        assert_eq!(pause(512), Duration::ZERO);
        assert_eq!(pause(1 << 20), Duration::ZERO);
        assert_eq!(pause_after(Duration::from_secs(9), 0), PAUSE_MAX);
    }
}
