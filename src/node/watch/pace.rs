//! Decides when the hub wakes the watchers that have events.
//!
//! Each wake-up costs a write to a socket. Beyond a rate, wake-ups are deferred and events are sent in groups, so that
//! watchers do not take the processors from writers.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// Watchers are woken at once while wake-ups are this far apart on average.
const INTERVAL: Duration = Duration::from_micros(500);
/// The average interval while wake-ups are deferred.
const DEFERRED_INTERVAL: Duration = Duration::from_millis(1);
/// The wake-ups of this much time may happen at once.
const BURST: Duration = Duration::from_millis(100);
/// The longest pause of a hub that has deferred wake-ups. Reading many batches together costs less than reading each.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(4);
/// A wake-up is due after this time, whatever the rate. With a pause before and after it, the delay is at most 100 ms.
const DELAY_MAX: Duration = Duration::from_millis(90);

/// The watchers that wait for a wake-up, oldest first.
#[derive(Debug)]
pub(super) struct Pace<W> {
    waiting: VecDeque<(Instant, W)>,
    /// The time up to which earlier wake-ups have used the rate.
    spent: Instant,
    is_deferring: bool,
}

impl<W> Pace<W> {
    pub(super) fn new(now: Instant) -> Self {
        Self { waiting: VecDeque::new(), spent: now, is_deferring: false }
    }

    pub(super) fn add(&mut self, watchers: impl Iterator<Item = W>, now: Instant) {
        self.waiting.extend(watchers.map(|watcher| (now, watcher)));
    }

    /// Takes the next watcher, if its wake-up is due.
    pub(super) fn next_due(&mut self, now: Instant) -> Option<W> {
        let Some((since, _)) = self.waiting.front() else {
            self.is_deferring = false;
            return None;
        };
        if self.spent < now + BURST {
            let interval = if self.is_deferring { DEFERRED_INTERVAL } else { INTERVAL };
            self.spent = now.max(self.spent) + interval;
        } else if now < *since + DELAY_MAX {
            self.is_deferring = true;
            return None;
        }
        self.waiting.pop_front().map(|(_, watcher)| watcher)
    }

    /// Returns whether the rate was exceeded, and watchers have been waiting ever since.
    pub(super) fn is_deferring(&self) -> bool {
        self.is_deferring
    }

    /// Returns how long to pause before asking again; `None` if no watcher waits. Few watchers get a short pause.
    pub(super) fn pause(&self) -> Option<Duration> {
        let count = u32::try_from(self.waiting.len()).unwrap_or(u32::MAX);
        (count > 0).then(|| PAUSE_MAX.min(INTERVAL * count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives each watcher an event every millisecond for ten seconds. Returns the wake-ups and the longest wait.
    fn simulate(watchers: usize) -> (usize, Duration) {
        let begin = Instant::now();
        let (mut pace, mut now) = (Pace::new(begin), begin);
        let (mut woken, mut count, mut longest) = (watchers, 0, Duration::ZERO);
        while now < begin + Duration::from_secs(10) {
            pace.add(std::iter::repeat_n(now, woken), now);
            woken = 0;
            while let Some(since) = pace.next_due(now) {
                (woken, longest) = (woken + 1, longest.max(now - since));
            }
            count += woken;
            now += pace.pause().unwrap_or(Duration::from_millis(1));
        }
        (count, longest)
    }

    #[test]
    fn up_to_the_rate_no_wake_up_is_deferred() {
        assert_eq!(simulate(1), (10_000, Duration::ZERO));
        assert_eq!(simulate(2), (20_000, Duration::ZERO));
    }

    #[test]
    fn beyond_the_rate_events_are_grouped() {
        let (count, _) = simulate(50);
        assert!((10_000..10_500).contains(&count), "{count}");
    }

    #[test]
    fn no_number_of_watchers_extends_the_delay() {
        for watchers in [3, 100, 5000] {
            assert!(simulate(watchers).1 <= DELAY_MAX + PAUSE_MAX, "{watchers}");
        }
    }
}
