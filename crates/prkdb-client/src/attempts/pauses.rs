//! Randomised pauses between retries.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::error::ClientError;

/// How often a transaction that conflicts is run.
const RUNS_MAX: u32 = 64;
/// The first pause between two of them.
const RUN_PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest.
const RUN_PAUSE_MAX: Duration = Duration::from_millis(100);

/// The pauses between the runs of a transaction that conflicts.
#[derive(Debug)]
pub(crate) struct Pauses {
    left: u32,
    pause: Duration,
}

impl Default for Pauses {
    fn default() -> Self {
        Self { left: RUNS_MAX - 1, pause: RUN_PAUSE_MIN }
    }
}

impl Pauses {
    /// Waits before the next run; returns the conflict if no run is left.
    pub(crate) async fn rest(&mut self, conflict: ClientError) -> Result<(), ClientError> {
        if self.left == 0 {
            return Err(conflict);
        }
        self.left -= 1;
        sleep_until(Instant::now() + jittered(self.pause)).await;
        self.pause = (self.pause * 2).min(RUN_PAUSE_MAX);
        Ok(())
    }
}

/// Shortens a pause by up to a half, so that callers that failed together do not retry together.
pub(super) fn jittered(pause: Duration) -> Duration {
    // Without random bytes the pause keeps its full length, which is correct and only less even.
    let random = getrandom::u32().unwrap_or(u32::MAX);
    let half = pause / 2;
    let part = u64::from(random >> 16);
    let nanos = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX);
    half + Duration::from_nanos(nanos / 65_535 * part)
}
