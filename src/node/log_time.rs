//! The time of a shard's log, which every replica keeps: a new leader continues from it, regardless of its own clock.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use prkdb_storage::{
    clock::Clock,
    sequencer::{LogClock, LogTime},
};

/// The time of a shard's log.
#[derive(Clone, Debug)]
pub(super) struct SharedLogTime {
    clock: Arc<dyn Clock>,
    log: Arc<Mutex<LogClock>>,
    /// The time continues from the last entry, and lacks the time for which the node was down.
    is_guess: Arc<AtomicBool>,
}

impl SharedLogTime {
    /// Starts the log's time from the wall clock, which is `ahead_ms` ahead of the other nodes;
    /// `None` if they were not asked.
    pub(super) fn new(clock: Arc<dyn Clock>, ahead_ms: Option<i64>) -> Self {
        let mut log = LogClock::default();
        if let Some(ahead_ms) = ahead_ms {
            log.observe(clock.wall_ms().saturating_sub(ahead_ms), clock.monotonic());
        }
        Self { clock, log: Arc::new(Mutex::new(log)), is_guess: Arc::default() }
    }

    /// Continues the time of a replicated log from its last entry, while no peer has reported its
    /// time. A fast local clock would expire keys irreversibly.
    pub(super) fn going_on(clock: Arc<dyn Clock>, last_ms: i64) -> Self {
        let mut log = LogClock::default();
        log.observe(last_ms, clock.monotonic());
        Self { clock, log: Arc::new(Mutex::new(log)), is_guess: Arc::new(true.into()) }
    }

    /// Sets how far the local clock is ahead of the other nodes.
    pub(super) fn set_clock_ahead(&self, ahead_ms: i64) {
        self.observe(self.clock.wall_ms().saturating_sub(ahead_ms));
        self.is_guess.store(false, Ordering::Release);
    }

    fn log(&self) -> MutexGuard<'_, LogClock> {
        // A panic cannot leave the two numbers half written.
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the time for the next entry.
    pub(super) fn now(&self) -> LogTime {
        let (wall_ms, monotonic) = (self.clock.wall_ms(), self.clock.monotonic());
        self.log().now(wall_ms, monotonic)
    }

    /// Returns how far the machine's clock is ahead of the log's time; negative if it is behind. Returns `None` while the
    /// log's time is a guess: an outage would pass for a clock that was set.
    pub(super) fn clock_offset_ms(&self) -> Option<i64> {
        (!self.is_guess.load(Ordering::Acquire)).then(|| self.now().clock_offset_ms)
    }

    /// Lets the log's time jump to the machine's clock.
    pub(super) fn set_to_clock(&self) {
        let (wall_ms, monotonic) = (self.clock.wall_ms(), self.clock.monotonic());
        self.log().set(wall_ms, monotonic);
    }

    /// Records the time of an applied entry, from any leader.
    pub(super) fn observe(&self, log_time_ms: i64) {
        let monotonic: Duration = self.clock.monotonic();
        self.log().observe(log_time_ms, monotonic);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prkdb_storage::clock::ManualClock;

    const DAY_MS: i64 = 86_400_000;

    #[test]
    fn a_follower_whose_clock_is_a_day_ahead_goes_on_from_the_log_when_it_leads() {
        let clock = Arc::new(ManualClock::new(10 * DAY_MS));
        let follower = SharedLogTime::new(Arc::clone(&clock) as Arc<dyn Clock>, None);
        let log_ms = 9 * DAY_MS;
        follower.observe(log_ms);
        clock.advance(Duration::from_mins(10));
        let time = follower.now();
        assert!((600_000..=600_600).contains(&(time.ms - log_ms)), "{time:?}");
        assert!(time.clock_offset_ms > DAY_MS - 2000, "{time:?}");
    }

    #[test]
    fn a_start_that_nobody_answers_goes_on_from_the_log() {
        let clock = Arc::new(ManualClock::new(10 * DAY_MS));
        let time = SharedLogTime::going_on(clock, 9 * DAY_MS);
        assert_eq!(time.now().ms, 9 * DAY_MS);
        assert_eq!(time.clock_offset_ms(), None, "a guess is neither saved nor told to peers");
        time.set_clock_ahead(DAY_MS / 2);
        assert_eq!(time.clock_offset_ms(), Some(DAY_MS / 2));
        assert_eq!(time.now().ms, 9 * DAY_MS + DAY_MS / 2);
    }

    #[test]
    fn a_start_believes_the_other_nodes() {
        let clock = Arc::new(ManualClock::new(10 * DAY_MS));
        assert_eq!(SharedLogTime::new(Arc::clone(&clock) as _, None).now().ms, 10 * DAY_MS);
        assert_eq!(SharedLogTime::new(clock, Some(DAY_MS)).now().ms, 9 * DAY_MS);
    }
}
