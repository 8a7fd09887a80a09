//! Latencies of operations, and the times of the slowest ones.

use std::{cmp::Reverse, collections::BinaryHeap, time::Duration};

use hdrhistogram::Histogram;
use prkdb_client::{Clock as _, SystemClock};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::ErrorCode;

/// Longest latency that is recorded, in nanoseconds.
const LONGEST_NS: u64 = 600_000_000_000;
/// Number of slow operations that are listed.
const SLOWEST: usize = 100;

/// Latencies of operations.
#[derive(Clone, Debug)]
pub(super) struct Latencies {
    /// In nanoseconds, with three exact digits.
    histogram: Histogram<u64>,
    /// A heap with the fastest of them on top.
    slowest: BinaryHeap<Reverse<Slow>>,
}

/// A slow operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slow {
    /// Its latency.
    pub took: Duration,
    /// Time when it ended, in milliseconds since 1970, to find it in the logs of the node.
    pub ended_ms: i64,
}

impl Latencies {
    /// Creates an empty collection.
    ///
    /// # Errors
    /// Exit 1 if the histogram cannot be created.
    pub(super) fn new() -> Result<Self> {
        let histogram = Histogram::new_with_bounds(1, LONGEST_NS, 3).map_err(|error| {
            Failure::of(ErrorCode::Internal, format!("count latencies: {error}"))
        })?;
        Ok(Self { histogram, slowest: BinaryHeap::new() })
    }

    /// Records an operation that ended now.
    pub(super) fn record(&mut self, took: Duration) {
        self.histogram.saturating_record(u64::try_from(took.as_nanos()).unwrap_or(LONGEST_NS));
        if self.is_slow(took) {
            self.keep(Slow { took, ended_ms: SystemClock.now_ms() });
        }
    }

    fn is_slow(&self, took: Duration) -> bool {
        self.slowest.len() < SLOWEST
            || self.slowest.peek().is_some_and(|Reverse(fastest)| fastest.took < took)
    }

    fn keep(&mut self, slow: Slow) {
        self.slowest.push(Reverse(slow));
        if self.slowest.len() > SLOWEST {
            self.slowest.pop();
        }
    }

    /// Returns the number of operations.
    pub(super) fn count(&self) -> u64 {
        self.histogram.len()
    }

    /// Returns a percentile.
    pub(super) fn percentile(&self, percent: f64) -> Duration {
        Duration::from_nanos(self.histogram.value_at_percentile(percent))
    }

    /// Returns the slowest operations, beginning with the slowest.
    pub(super) fn slowest(&self) -> Vec<Slow> {
        let mut slowest: Vec<Slow> = self.slowest.iter().map(|Reverse(slow)| *slow).collect();
        slowest.sort_unstable_by(|one, other| other.cmp(one));
        slowest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_of_all_are_kept() {
        let mut all = Latencies::new().unwrap();
        // The even numbers first, so that slower and faster ones follow them.
        for number in (2..=300).step_by(2).chain((1..300).step_by(2)) {
            all.record(Duration::from_micros(number));
        }
        let slowest: Vec<_> = all.slowest().iter().map(|slow| slow.took.as_micros()).collect();
        assert_eq!(slowest, (201..=300).rev().collect::<Vec<_>>());
        assert!(all.slowest().iter().all(|slow| slow.ended_ms > 1_600_000_000_000));
        assert_eq!(all.count(), 300);
        assert_eq!(all.percentile(50.0).as_micros(), 150);
    }
}
