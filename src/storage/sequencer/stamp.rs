//! The time that entries are stamped with. It advances at the pace of real time, even if the machine's clock is set.
//!
//! The log's time decides which keys have expired, so a time to live lasts as long as was asked for only if this time
//! neither jumps nor stops. The first time after a start is the clock's, less the offset that the last run saved
//! ([`DataDir::clock_offset_ms`](crate::dir::DataDir::clock_offset_ms)). From then on the log follows the clock by one
//! part in a thousand: enough for the small corrections of NTP.

use std::time::Duration;

/// The log's time may go faster or slower than real time by one part in this many.
const SLEW: u32 = 1000;

/// In a millisecond.
const NANOS: i128 = 1_000_000;

/// Gives the times of entries. One for each shard, for as long as the process lives.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogClock {
    /// The last time, in nanoseconds since 1970, and when it was given.
    last: Option<(i128, Duration)>,
}

/// A time for an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogTime {
    /// Milliseconds since 1970.
    pub ms: i64,
    /// How far the machine's clock is ahead of it; negative if the clock is behind.
    pub clock_offset_ms: i64,
}

impl LogClock {
    /// Returns the time, which is never before the previous one.
    pub fn now(&mut self, wall_ms: i64, monotonic: Duration) -> LogTime {
        let wall = i128::from(wall_ms) * NANOS;
        let now = match self.bounds(monotonic) {
            None => wall,
            Some((earliest, latest)) => wall.clamp(earliest, latest),
        };
        self.last = Some((now, monotonic));
        // The result is a wall-clock time or between two, so it fits.
        let ms = i64::try_from(now.div_euclid(NANOS)).unwrap_or(wall_ms);
        LogTime { ms, clock_offset_ms: wall_ms.saturating_sub(ms) }
    }

    /// Returns the earliest and the latest time that can follow the last one, in nanoseconds.
    fn bounds(&self, monotonic: Duration) -> Option<(i128, i128)> {
        let (last, then) = self.last?;
        let passed = monotonic.saturating_sub(then);
        let slew = passed / SLEW;
        let after = |span: Duration| {
            last.saturating_add(i128::try_from(span.as_nanos()).unwrap_or(i128::MAX))
        };
        Some((after(passed.saturating_sub(slew)), after(passed.saturating_add(slew))))
    }

    /// Jumps to a time. Allowed only while nothing in the log depends on elapsed time.
    pub fn set(&mut self, wall_ms: i64, monotonic: Duration) {
        self.last = Some((i128::from(wall_ms) * NANOS, monotonic));
    }

    /// Advances to a time that another replica assigned. A time that has passed is ignored: an entry may be
    /// applied long after it was written.
    pub fn observe(&mut self, ms: i64, monotonic: Duration) {
        let seen = i128::from(ms) * NANOS;
        if self.bounds(monotonic).is_none_or(|(earliest, _)| earliest < seen) {
            self.last = Some((seen, monotonic));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn small_corrections_of_the_clock_are_followed() {
        let mut clock = LogClock::default();
        assert_eq!(clock.now(1000, at(0)).ms, 1000);
        assert_eq!(clock.now(101_050, at(100_000)), LogTime { ms: 101_050, clock_offset_ms: 0 });
        assert_eq!(clock.now(200_990, at(200_000)), LogTime { ms: 200_990, clock_offset_ms: 0 });
    }

    #[test]
    fn a_clock_that_jumps_changes_the_pace_by_a_thousandth_at_most() {
        for jump in [20 * 24 * HOUR, -HOUR] {
            let mut clock = LogClock::default();
            clock.now(0, at(0));
            // The pace does not depend on how often the time is read.
            for ms in 1..=10_000 {
                let time = clock.now(jump + i64::try_from(ms).unwrap(), at(ms));
                assert!(
                    time.ms.abs_diff(i64::try_from(ms).unwrap()) <= 11,
                    "{time:?} after {ms} ms"
                );
            }
            let time = clock.now(jump + HOUR, at(HOUR.unsigned_abs()));
            assert!(time.ms.abs_diff(HOUR) <= 3_601, "{time:?} after an hour");
            assert_eq!(time.clock_offset_ms, jump + HOUR - time.ms);
        }
    }

    #[test]
    fn parts_of_a_millisecond_are_not_lost() {
        let mut clock = LogClock::default();
        clock.now(0, at(0));
        let mut last = 0;
        for step in 1..=1000 {
            last = clock.now(24 * HOUR, Duration::from_micros(step * 900)).ms;
        }
        assert!((900..=901).contains(&last), "{last} ms after 900");
    }

    #[test]
    fn a_time_of_another_replica_is_gone_on_from() {
        let mut clock = LogClock::default();
        clock.now(5 * HOUR, at(0));
        clock.observe(4 * HOUR, at(10));
        assert_eq!(clock.now(5 * HOUR + 10, at(10)).ms, 5 * HOUR + 10);
        clock.observe(6 * HOUR, at(20));
        assert_eq!(clock.now(5 * HOUR + 20, at(20)).ms, 6 * HOUR);
    }

    #[test]
    fn an_entry_that_is_applied_late_does_not_set_the_time_back() {
        let mut clock = LogClock::default();
        clock.observe(HOUR, at(0));
        // The leader died after this entry, and the next leader committed it.
        clock.observe(HOUR + 500, at(2000));
        assert_eq!(clock.now(HOUR + 2000, at(2000)).clock_offset_ms, 0);
    }
}
