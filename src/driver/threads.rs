//! The threads of a shard, and the one that writes and syncs groups.
//!
//! The flusher's thread calls the callbacks of [`Flusher::when_synced`] in the order of the log. A failed write or
//! sync is never retried: the remaining callbacks are dropped, since their outcome is unknown, and the observer gets
//! the error.

use std::{
    fmt, io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use prkdb_storage::{Shard, StorageError, clock::Clock, log::header::Lsn};
use tokio::sync::oneshot;
use tracing::error;

use super::{
    activities::Activities,
    checkpoints::{self, Checkpointer},
    preparer,
    rate::GroupSizes,
    signal::{Signal, Wake, lock},
    waiters::{Waiters, WhenReached},
    writer::GroupWriter,
};

/// A log that has nothing to write for this long gets a SYNC entry.
const IDLE_BEFORE_SYNC: Duration = Duration::from_millis(100);
/// The other threads are woken after this many bytes: no checkpoint is due after fewer.
const WAKE_BYTES: u64 = 64 << 10;

/// Observes the threads of a shard. Its methods run on those threads, and must be short.
pub trait Observer: Send + Sync + fmt::Debug {
    /// A group was written and synced, or failed.
    fn flushed(&self, bytes: u64, entries: usize, took: Duration);
    /// Returns how many bytes were written so far, to all logs that share the disk.
    fn written_bytes(&self) -> u64;
    /// Returns the background work of all threads that share the disk.
    fn activities(&self) -> &Activities;
    /// A checkpoint was written.
    fn checkpointed(&self, bytes: u64, took: Duration);
    /// A part of the log was cleaned, with the bytes read and the bytes kept.
    fn cleaned(&self, read: u64, written: u64, took: Duration);
    /// The log failed: nothing more is written or acknowledged.
    fn failed(&self, error: StorageError);
}

/// Disk space in reserve: released when an admitted write needs a segment, and restored when space
/// is free again.
pub trait Reserve: Send + Sync + fmt::Debug {
    /// Releases the reserve.
    ///
    /// # Errors
    /// Errors of the disk.
    fn release(&self) -> io::Result<()>;
    /// Restores the reserve.
    ///
    /// # Errors
    /// Errors of the disk.
    fn restore(&self) -> io::Result<()>;
    /// Returns whether there was no room for it at the start, and it is not there yet.
    fn is_lacking(&self) -> bool {
        false
    }
    /// Returns whether any shard of the directory has released or borrowed it.
    fn is_in_use(&self) -> bool {
        false
    }
    /// Frees its space if `needed_bytes` are free only then, and returns whether it did.
    ///
    /// # Errors
    /// Errors of the disk.
    fn lend(&self, _needed_bytes: u64) -> io::Result<bool> {
        Ok(false)
    }
    /// Allows a reserve that was lent to be restored.
    fn end_loan(&self) {}
}

/// State shared by both threads and every handle.
pub(super) struct Shared {
    pub(super) number: u32,
    pub(super) shard: Arc<Shard>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) observer: Arc<dyn Observer>,
    pub(super) reserve: Arc<dyn Reserve>,
    mode: FlushMode,
    /// Only the flusher uses it.
    writer: Mutex<GroupWriter>,
    pub(super) synced: Waiters,
    written: Waiters,
    pub(super) flush: Signal,
    pub(super) prepare: Signal,
    pub(super) checkpoint: Signal,
    /// Requests to the checkpoint thread.
    pub(super) orders: Mutex<checkpoints::Orders>,
    /// The last preparation failed, so waiting for a segment is pointless.
    pub(super) has_no_segment: AtomicBool,
    /// Bytes that were written since the other threads were woken.
    unseen_bytes: AtomicU64,
    pub(super) group_sizes: GroupSizes,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("shard", &self.number).finish_non_exhaustive()
    }
}

impl Shared {
    pub(super) fn new(parts: DriverParts) -> Self {
        let DriverParts { number, shard, clock, observer, reserve, mode } = parts;
        Self {
            number,
            mode,
            writer: Mutex::new(GroupWriter::new(number, mode, &shard)),
            synced: Waiters::from(shard.synced_lsn()),
            written: Waiters::from(shard.synced_lsn()),
            shard,
            clock,
            observer,
            reserve,
            flush: Signal::default(),
            prepare: Signal::default(),
            checkpoint: Signal::default(),
            orders: Mutex::default(),
            has_no_segment: AtomicBool::new(false),
            unseen_bytes: AtomicU64::new(0),
            group_sizes: GroupSizes::default(),
        }
    }

    pub(super) fn activities(&self) -> &Activities {
        self.observer.activities()
    }

    /// Wakes the other threads only if they have work: waking them for each group costs more than
    /// the work.
    fn wake_others(&self, bytes: u64) {
        let unseen = self.unseen_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let is_asked = lock(&self.orders).is_asked();
        if unseen >= WAKE_BYTES || is_asked || self.shard.must_prepare() {
            self.unseen_bytes.store(0, Ordering::Relaxed);
            self.prepare.wake();
        }
    }
}

/// When groups are synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushMode {
    /// Each at once.
    Synced,
    /// Each at once, and large ones are written past the page cache while the log grows fast without a reader.
    Adaptive,
    /// Each at once, and large ones are written past the page cache.
    Direct,
    /// After an interval, when the segment is full, and when the log is idle. Callers that need the
    /// sync wait until then.
    Written,
}

/// A handle to a shard's flusher.
#[derive(Clone, Debug)]
pub struct Flusher(pub(super) Arc<Shared>);

impl Flusher {
    /// Returns once everything up to `lsn` is synced. Nothing is sent if the log fails first.
    pub fn synced(&self, lsn: Lsn) -> oneshot::Receiver<()> {
        let (done, synced) = oneshot::channel();
        let on_synced = move || {
            // The caller has stopped waiting.
            let _sent = done.send(());
        };
        self.when_synced(lsn, Box::new(on_synced));
        synced
    }

    /// Calls `done` when everything up to `lsn` is synced. If the log fails, it is dropped.
    pub fn when_synced(&self, lsn: Lsn, done: WhenReached) {
        self.0.synced.push(lsn, done);
        self.0.flush.wake();
    }

    /// Calls `done` when everything up to `lsn` is written, synced or not. If the log fails, it is
    /// dropped.
    pub fn when_written(&self, lsn: Lsn, done: WhenReached) {
        self.0.written.push(lsn, done);
        self.0.flush.wake();
    }
}

/// The threads of one shard.
#[derive(Debug)]
pub struct Driver {
    shared: Arc<Shared>,
    /// In the order in which they are stopped.
    threads: Vec<JoinHandle<()>>,
}

/// Dependencies of a driver.
#[derive(Debug)]
pub struct DriverParts {
    /// The shard's number, for names and messages.
    pub number: u32,
    /// The shard.
    pub shard: Arc<Shard>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The observer of the threads.
    pub observer: Arc<dyn Observer>,
    /// The reserve of room.
    pub reserve: Arc<dyn Reserve>,
    /// When groups are synced.
    pub mode: FlushMode,
}

impl Driver {
    /// Starts the threads.
    ///
    /// # Errors
    /// The system cannot create a thread.
    pub fn start(parts: DriverParts) -> io::Result<Self> {
        let number = parts.number;
        let shared = Arc::new(Shared::new(parts));
        let runs: [(&str, fn(&Shared)); 3] =
            [("flush", run_flusher), ("prepare", preparer::run), ("checkpoint", checkpoints::run)];
        let mut driver = Self { shared, threads: Vec::with_capacity(runs.len()) };
        for (name, run) in runs {
            let shared = Arc::clone(&driver.shared);
            let named = thread::Builder::new().name(format!("{name}-{number}"));
            match named.spawn(move || run(&shared)) {
                Ok(thread) => driver.threads.push(thread),
                Err(error) => {
                    // No thread prepares a segment, and the rest can wait for the next start.
                    driver.shared.has_no_segment.store(true, Ordering::Release);
                    driver.stop();
                    return Err(error);
                }
            }
        }
        driver.shared.prepare.wake();
        Ok(driver)
    }

    /// Returns a handle for waiting on syncs.
    pub fn flusher(&self) -> Flusher {
        Flusher(Arc::clone(&self.shared))
    }

    /// Returns a handle for requesting checkpoints.
    pub fn checkpointer(&self) -> Checkpointer {
        Checkpointer::new(&self.shared)
    }

    /// Writes pending entries, marks them synced, and ends the threads.
    pub fn stop(self) {
        let Self { shared, threads } = self;
        // Stop the flusher first: its last entries may need a new segment.
        let signals = [&shared.flush, &shared.prepare, &shared.checkpoint];
        for (signal, thread) in signals.into_iter().zip(threads) {
            signal.stop();
            // A panic of the thread has ended the process already.
            let _ended = thread.join();
        }
    }
}

fn run_flusher(shared: &Shared) {
    // After an error, the waiters are already dropped.
    if let Ok(()) = flush_until_stop(shared) {
        shared.synced.end();
        shared.written.end();
    }
}

fn flush_until_stop(shared: &Shared) -> Result<(), ()> {
    let mut is_marked = false;
    let mut synced_at = shared.clock.monotonic();
    loop {
        // Entries follow the last SYNC: wait only until the next one is due.
        let limit = (!is_marked).then_some(IDLE_BEFORE_SYNC);
        let wake = shared.flush.wait(limit);
        if flush_all(shared, shared.mode, &mut synced_at)? > 0 {
            is_marked = false;
        }
        match wake {
            // Write a SYNC only after a timeout: after a spurious wake-up, the next write may be near.
            Wake::Work => sync_if_due(shared, &mut synced_at)?,
            Wake::Quiet => {
                sync_written(shared)?;
                is_marked = shared.shard.mark_synced().is_none();
                flush_all(shared, FlushMode::Synced, &mut synced_at)?;
                shared.prepare.wake();
            }
            Wake::Stop => return finish(shared, &mut synced_at),
        }
    }
}

/// Writes the remaining entries and the last SYNC. Entries that cannot be written were never acknowledged.
fn finish(shared: &Shared, synced_at: &mut Duration) -> Result<(), ()> {
    sync_written(shared)?;
    shared.shard.mark_synced();
    loop {
        flush_all(shared, FlushMode::Synced, synced_at)?;
        if !shared.shard.has_unflushed() || shared.has_no_segment.load(Ordering::Acquire) {
            return Ok(());
        }
        shared.flush.work();
    }
}

/// Writes group after group, and syncs them; returns how many.
pub(super) fn flush_all(
    shared: &Shared,
    mode: FlushMode,
    synced_at: &mut Duration,
) -> Result<usize, ()> {
    let mut count = 0;
    shared.shard.set_now(shared.clock.wall_ms());
    loop {
        let Some(job) = shared.shard.next_flush() else {
            // The segment is full, and the next one may need a sync first.
            let is_full = mode == FlushMode::Written && shared.shard.waits_for_sync();
            if is_full {
                sync_written(shared)?;
                continue;
            }
            break;
        };
        let started = shared.clock.monotonic();
        let (bytes, entries) = (job.bytes(), job.entries());
        let reached = match mode {
            FlushMode::Synced | FlushMode::Adaptive | FlushMode::Direct => {
                let result = lock(&shared.writer).write_and_sync(
                    &job,
                    shared.shard.take_has_reader(),
                    shared.clock.as_ref(),
                    shared.activities(),
                );
                shared.shard.flushed(job, result)
            }
            FlushMode::Written => {
                let result = job.write();
                shared.shard.written(job, result)
            }
        };
        let took = shared.clock.monotonic().saturating_sub(started);
        shared.group_sizes.add(bytes);
        shared.observer.flushed(bytes, entries, took);
        match reached {
            Ok(lsn) => {
                // Not before the time is taken: a callback may apply the group.
                if mode != FlushMode::Written {
                    shared.synced.reach(lsn);
                }
                shared.written.reach(lsn);
            }
            Err(source) => return end(shared, "write", source),
        }
        count += 1;
        shared.wake_others(bytes);
        if mode == FlushMode::Written {
            // There may always be another group.
            sync_if_due(shared, synced_at)?;
        }
    }
    if shared.shard.has_unflushed() {
        // The next group waits for a segment.
        shared.prepare.wake();
    }
    Ok(count)
}

/// Syncs the unsynced entries if the interval has passed.
fn sync_if_due(shared: &Shared, synced_at: &mut Duration) -> Result<(), ()> {
    let now = shared.clock.monotonic();
    if now.saturating_sub(*synced_at) < IDLE_BEFORE_SYNC {
        return Ok(());
    }
    *synced_at = now;
    sync_written(shared)
}

/// Syncs the unsynced entries.
fn sync_written(shared: &Shared) -> Result<(), ()> {
    let Some(job) = shared.shard.next_sync() else { return Ok(()) };
    let (mark, begun) = (shared.activities().mark(), shared.clock.monotonic());
    let result = job.run();
    let now = shared.clock.monotonic();
    shared.activities().warn_if_slow(shared.number, mark, now.saturating_sub(begun), now);
    match shared.shard.synced(job, result) {
        Ok(lsn) => {
            shared.synced.reach(lsn);
            // A checkpoint covers only synced entries.
            shared.checkpoint.wake();
            Ok(())
        }
        Err(source) => end(shared, "write", source),
    }
}

/// Drops all present and future callbacks.
pub(super) fn end<T>(shared: &Shared, what: &str, source: StorageError) -> Result<T, ()> {
    error!(shard = shared.number, error = %source, "{what} failed: stopping");
    shared.synced.end();
    shared.written.end();
    checkpoints::end(shared);
    shared.observer.failed(source);
    Err(())
}
