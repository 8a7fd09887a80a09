//! Cleans a shard's log: on a thread of its own, slowly enough not to delay writers.

use std::{fmt, sync::Arc, thread, time::Duration};

use prkdb_storage::{CleanJob, CleanStep, Shard, clock::Clock, log::entry::LogId};
use tracing::{debug, warn};

use super::{Checkpointer, Observer, sidecars};

/// Interval of checks for garbage.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The longest time between a reader's lookup of a position and its read.
const READ_TIME_MAX: Duration = Duration::from_secs(5);
/// Pause after a failed cleaning or sidecar.
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// Bytes to read between two checks of the time.
const PIECE_BYTES: u64 = 1 << 20;
/// Longest pause. With little garbage, the cleaner pauses for as long as each piece took.
const PAUSE_MAX: Duration = Duration::from_millis(100);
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
}

/// The cleaner of one shard.
#[derive(Debug)]
pub struct Cleaner {
    stop: std::sync::mpsc::Sender<()>,
    thread: thread::JoinHandle<()>,
}

/// Dependencies of a cleaner.
#[derive(Debug)]
pub struct CleanerParts {
    pub number: u32,
    pub shard: Arc<Shard>,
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
        let (stop, stopped) = std::sync::mpsc::channel();
        let name = format!("clean-{}", parts.number);
        let thread = thread::Builder::new().name(name).spawn(move || {
            let (mut pause, mut forgotten) = (CHECK_INTERVAL, parts.clock.monotonic());
            let mut retried = forgotten;
            // Any result but a timeout is a request to stop.
            while stopped.recv_timeout(pause) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
                let now = parts.clock.monotonic();
                if now.saturating_sub(forgotten) >= READ_TIME_MAX {
                    parts.shard.forget_removed();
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
            }
        })?;
        Ok(Self { stop, thread })
    }

    /// Ends the thread; a cleaning in progress is finished first, without pauses.
    pub fn stop(self) {
        let Self { stop, thread } = self;
        drop(stop);
        // A panic of the thread has ended the process already.
        let _ended = thread.join();
    }
}

impl CleanerParts {
    fn clean_next(&self, stop: &std::sync::mpsc::Receiver<()>) -> Result<Duration, Stopped> {
        // The next checkpoint commits finished cleanings, if they free enough space.
        self.checkpointer.wake();
        // An idle log wakes no other thread.
        sidecars::write(self.number, &self.shard);
        match self.shard.next_cleaning() {
            None => Ok(CHECK_INTERVAL),
            Some(CleanStep::Purge(up_to)) => match self.purge.purge(up_to) {
                Ok(()) => Ok(Duration::ZERO),
                Err(reason) => {
                    debug!(shard = self.number, reason, "cannot purge the log; will retry");
                    Ok(CHECK_INTERVAL)
                }
            },
            Some(CleanStep::Clean(job)) => self.clean(job, stop),
        }
    }

    fn clean(
        &self,
        job: CleanJob,
        stop: &std::sync::mpsc::Receiver<()>,
    ) -> Result<Duration, Stopped> {
        let started = self.clock.monotonic();
        let mut pieces = Pieces { bytes: 0, since: started };
        let mut is_stopped = false;
        let garbage_bytes = job.garbage_bytes;
        let mut pace = |bytes| {
            pieces.bytes += bytes;
            if pieces.bytes < PIECE_BYTES || is_stopped {
                return;
            }
            let took = self.clock.monotonic().saturating_sub(pieces.since);
            is_stopped |= stop.recv_timeout(pause_after(took, garbage_bytes))
                != Err(std::sync::mpsc::RecvTimeoutError::Timeout);
            pieces = Pieces { bytes: 0, since: self.clock.monotonic() };
        };
        let written = self.checkpointer.with_room(job.needed_bytes, || job.run(&mut pace));
        let done = match written {
            Ok(done) => done,
            Err(failed) => {
                warn!(shard = self.number, error = %failed, "the log was not cleaned");
                self.shard.not_cleaned(&failed);
                // Clean the readable segments, and skip the others.
                return Ok(if failed.unreadable.is_some() { CHECK_INTERVAL } else { RETRY_AFTER });
            }
        };
        let (read, written) = (done.read_bytes, done.written_bytes);
        if let Err(error) = self.shard.cleaned(job, done, &mut || {}) {
            self.observer.failed(error);
            return Err(Stopped);
        }
        let took = self.clock.monotonic().saturating_sub(started);
        self.observer.cleaned(read, written, took);
        let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        debug!(shard = self.number, read, written, ms, "cleaned");
        if is_stopped { Err(Stopped) } else { Ok(Duration::ZERO) }
    }
}

/// Returns the pause after a piece of this duration.
fn pause_after(took: Duration, garbage_bytes: u64) -> Duration {
    let calm = GARBAGE_BYTES_MAX.saturating_sub(garbage_bytes) >> 20;
    let calm = u32::try_from(calm).unwrap_or(u32::MAX);
    let most = u32::try_from(GARBAGE_BYTES_MAX >> 20).unwrap_or(u32::MAX);
    took.min(PAUSE_MAX) * calm / most
}

/// Progress since the last pause.
struct Pieces {
    bytes: u64,
    since: Duration,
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
