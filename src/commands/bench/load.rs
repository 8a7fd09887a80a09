//! Runs operations repeatedly, as fast as possible or at a fixed rate, and measures their latencies.

use std::{
    cell::{Cell, RefCell},
    num::NonZeroU64,
    time::Duration,
};

use futures_util::future::join_all;
use prkdb_documents::failure::{Failure, Result};
use tokio::time::Instant;

use super::latencies::Latencies;

/// Amount and rate of operations.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    /// Number of concurrent operations.
    pub clients: u32,
    /// Duration of the warm-up.
    pub warmup: Duration,
    /// Duration of the measurement.
    pub duration: Duration,
    /// Number of operations, instead of a duration.
    pub count: Option<NonZeroU64>,
    /// Operations to start per second; `None` = each client starts the next one when its last has ended.
    pub rate: Option<NonZeroU64>,
}

/// Result of a measurement.
pub(super) struct Seen {
    /// Latencies of successful operations.
    pub latencies: Latencies,
    /// Number of failed operations.
    pub errors: u64,
    /// The first error.
    pub first_error: Option<Failure>,
    /// Duration of the measurement.
    pub elapsed: Duration,
}

impl Seen {
    /// Returns the number of operations per second.
    pub(super) fn rate(&self) -> f64 {
        let count = f64::from(u32::try_from(self.latencies.count()).unwrap_or(u32::MAX));
        count / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }
}

/// Runs operations: `operation(n)` is the `n`-th one.
///
/// # Errors
/// Exit 1 if the latencies cannot be recorded.
pub(super) async fn run(
    plan: Plan,
    operation: impl AsyncFn(u64) -> std::result::Result<(), Failure>,
) -> Result<Seen> {
    let started = Instant::now();
    let counts_from = started + plan.warmup;
    let ends = counts_from + plan.duration;
    let next = Cell::new(0_u64);
    // Number of started operations, without the warm-up.
    let begun_count = Cell::new(0_u64);
    let latencies = Latencies::new()?;
    let seen =
        RefCell::new(Seen { latencies, errors: 0, first_error: None, elapsed: Duration::ZERO });
    let client = || async {
        loop {
            let number = next.get();
            next.set(number + 1);
            let due = plan.rate.map(|rate| started + offset(number, rate));
            if let Some(due) = due {
                tokio::time::sleep_until(due).await;
            }
            // Latency counts from the planned start, so a delay of the client is part of it.
            let begun = due.unwrap_or_else(Instant::now);
            let is_done = match plan.count {
                Some(count) => begun_count.get() >= count.get(),
                None => begun >= ends,
            };
            if is_done {
                return;
            }
            let counts = begun >= counts_from;
            begun_count.set(begun_count.get() + u64::from(counts));
            let ended = operation(number).await;
            if !counts {
                continue;
            }
            let mut seen = seen.borrow_mut();
            match ended {
                Ok(()) => seen.latencies.record(begun.elapsed()),
                Err(failure) => {
                    seen.errors += 1;
                    seen.first_error.get_or_insert(failure);
                }
            }
        }
    };
    join_all((0..plan.clients).map(|_| client())).await;
    let elapsed = Instant::now().saturating_duration_since(counts_from);
    Ok(Seen { elapsed, ..seen.into_inner() })
}

/// Returns the planned start of an operation, relative to that of the measurement.
pub(super) fn offset(number: u64, rate: NonZeroU64) -> Duration {
    let nanos = u128::from(number) * 1_000_000_000 / u128::from(rate.get());
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "current_thread")]
    async fn a_closed_loop_counts_operations_and_errors() {
        let plan = Plan {
            clients: 2,
            warmup: Duration::ZERO,
            duration: Duration::ZERO,
            count: NonZeroU64::new(10),
            rate: None,
        };
        let seen = run(
            plan,
            async |number| {
                if number == 3 { Err(Failure::measurement("no")) } else { Ok(()) }
            },
        );
        let seen = seen.await.unwrap();
        assert_eq!((seen.errors, seen.latencies.count()), (1, 9));
        assert_eq!(seen.first_error.unwrap().message(), "no");
    }

    #[tokio::test(flavor = "current_thread")]
    async fn no_more_operations_begin_than_were_asked_for() {
        for rate in [None, NonZeroU64::new(1_000_000)] {
            let plan = Plan {
                clients: 8,
                warmup: Duration::ZERO,
                duration: Duration::ZERO,
                count: NonZeroU64::new(10),
                rate,
            };
            let seen = run(plan, async |_| {
                tokio::task::yield_now().await;
                Ok(())
            });
            assert_eq!(seen.await.unwrap().latencies.count(), 10);
        }
    }

    #[test]
    fn an_open_loop_begins_at_fixed_times() {
        let rate = NonZeroU64::new(200).unwrap();
        assert_eq!(offset(0, rate), Duration::ZERO);
        assert_eq!(offset(3, rate), Duration::from_millis(15));
    }
}
