//! Spaces records as `--rate` requires.

use std::{num::NonZeroU64, time::Duration};

use tokio::time::Instant;

/// After a pause of the input or the server, `--rate` makes up for at most this much time.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// With `--rate`, the least number of batches per second.
const PACED_BATCHES: u32 = 10;

/// Returns the batch size at which a rate causes no bursts: the batch of each partition fills within about a second.
pub(super) fn paced_count(rate: NonZeroU64, partitions: u32) -> usize {
    let records = rate.get() / u64::from(partitions.max(PACED_BATCHES));
    usize::try_from(records.max(1)).unwrap_or(usize::MAX)
}

pub(super) struct Pace {
    /// The time from which the rate counts.
    started: Instant,
    /// Number of records that the rate has allowed so far.
    admitted: u64,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), admitted: 0 }
    }

    /// Returns the earliest start of the next record.
    pub(super) fn admit(&mut self, rate: NonZeroU64) -> Instant {
        let nanos = u128::from(self.admitted) * 1_000_000_000 / u128::from(rate.get());
        let due = self.started + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        self.admitted += 1;
        self.started += due.elapsed().saturating_sub(CATCH_UP_MAX);
        due
    }
}
