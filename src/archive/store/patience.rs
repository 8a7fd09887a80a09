//! Retries the requests of a command while the store is unavailable. A node retries whole rounds instead.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use crate::{Error, Result};

/// The pause after the first failure. It doubles up to the second value.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Shortest time between two reports of a wait, for all requests together.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

pub struct Patience {
    /// How long one request is retried; `None`: without a limit.
    limit: Option<Duration>,
    report: Box<dyn Fn(&Error) + Send + Sync>,
    reported_at: Mutex<Option<Instant>>,
}

impl std::fmt::Debug for Patience {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Patience").field("limit", &self.limit).finish_non_exhaustive()
    }
}

impl Patience {
    /// `report` gets the failure that begins a wait, and further ones while the wait lasts.
    pub fn new(limit: Option<Duration>, report: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        Self { limit, report: Box::new(report), reported_at: Mutex::default() }
    }

    /// Waits before the retry of a request that was first sent at `began`.
    ///
    /// # Errors
    /// `error`, if a retry cannot help or the limit is reached.
    pub(super) async fn wait(&self, began: Instant, error: Error) -> Result<()> {
        let waited = began.elapsed();
        let left = self.limit.map_or(Duration::MAX, |limit| limit.saturating_sub(waited));
        if !error.is_transient {
            return Err(error);
        }
        if left.is_zero() {
            let message =
                format!("the store has been unavailable for {} s: {error}", waited.as_secs());
            return Err(Error { message, ..error });
        }
        if self.is_report_due() {
            (self.report)(&error);
        }
        sleep(waited.clamp(PAUSE_MIN, PAUSE_MAX).min(left)).await;
        Ok(())
    }

    fn is_report_due(&self) -> bool {
        let mut reported_at = self.reported_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL);
        if is_due {
            *reported_at = Some(Instant::now());
        }
        is_due
    }
}
