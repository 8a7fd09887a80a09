//! When to try again: after a conflict, and while a server is away.

use std::time::Duration;

use prkdb_types::{ErrorCode, Retry};
use tokio::time::{Instant, sleep};

use crate::error::{Result, SqlError};

const CONFLICT_RUNS_MAX: u64 = 64;
const OUTAGE_PAUSE: Duration = Duration::from_millis(250);

/// How long a running sink or outbox waits for a server by default.
pub(crate) const RECONNECT_TIMEOUT: Duration = Duration::from_secs(300);

/// How often an idle outbox, or the sink of a node, looks for new work.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Counts the runs of one transaction.
#[derive(Default)]
pub(crate) struct Conflicts(u64);

impl Conflicts {
    /// Pauses before the next run. Returns the error if it is no conflict, or if no run is left.
    pub(crate) async fn pause(&mut self, error: SqlError) -> Result<()> {
        self.0 += 1;
        if !error.is_conflict() || self.0 >= CONFLICT_RUNS_MAX {
            return Err(error);
        }
        sleep(Duration::from_millis(random_id().unsigned_abs() % (4 * self.0))).await;
        Ok(())
    }
}

/// A series of failures without a success between them.
#[derive(Default)]
pub(crate) struct Outage(Option<Instant>);

impl Outage {
    /// Pauses before the next attempt. Returns the error if waiting cannot help, or has lasted for `limit`.
    pub(crate) async fn pause(&mut self, error: SqlError, limit: Duration) -> Result<()> {
        let code = error.code();
        let is_away = error.is_read_only
            || matches!(code, ErrorCode::Unreachable | ErrorCode::Deadline | ErrorCode::Locked);
        if error.is_final || (!is_away && !error.is_conflict() && code.retry() == Retry::No) {
            return Err(error);
        }
        let since = *self.0.get_or_insert_with(|| {
            tracing::warn!(%error, "trying again for up to {limit:?}");
            Instant::now()
        });
        if since.elapsed() >= limit {
            return Err(error.about(format_args!("gave up after {limit:?} (reconnect_timeout)")));
        }
        sleep(OUTAGE_PAUSE).await;
        Ok(())
    }

    pub(crate) fn end(&mut self) {
        if let Some(since) = self.0.take() {
            tracing::info!("working again after {:.1?}", since.elapsed());
        }
    }
}

/// Returns 62 random bits that differ between processes, which a generator seeded by the clock does not promise.
pub(crate) fn random_id() -> i64 {
    use std::hash::{BuildHasher as _, RandomState};
    (RandomState::new().hash_one(()) >> 2).cast_signed()
}
