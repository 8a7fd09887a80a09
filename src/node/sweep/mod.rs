//! Erases removable records from the disk: periodically (`timer`), and for `prkdb clean` (`stages`). Both run the same sweep of
//! a replica (`replica`).
//!
//! Does not know: the other members. The command takes each of them through the stages.

mod replica;
mod stages;
mod timer;

use std::{hash::RandomState, time::Duration};

pub use stages::Cleaning;
pub(crate) use timer::{overdue, repeat};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use crate::shards::ShardHandle;

/// How long a sweep waits for one obstacle before it reports it.
const PATIENCE: Duration = Duration::from_secs(60);
/// The first and the longest pause between two attempts.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// What the sweeps of a node share.
#[derive(Debug, Default)]
pub(crate) struct State {
    /// Held for each step that reads or writes much, so that all shards together load the disk like one.
    turn: Mutex<()>,
    /// Its keys differ after each start.
    hasher: RandomState,
}

/// The result of a step; the error says why removable records may remain.
type Step<T = ()> = Result<T, String>;

/// The wait for one obstacle.
struct Wait {
    since: Instant,
    pause: Duration,
}

impl Wait {
    fn new() -> Self {
        Self { since: Instant::now(), pause: PAUSES.0 }
    }

    /// Pauses before the next attempt, or gives up.
    async fn retry(&mut self, handle: &ShardHandle, reason: String) -> Step {
        if self.since.elapsed() >= PATIENCE || handle.is_stopped() {
            return Err(reason);
        }
        sleep(self.pause).await;
        self.pause = (self.pause * 3 / 2).min(PAUSES.1);
        Ok(())
    }
}

/// Repeats an attempt until it succeeds, at most for [`PATIENCE`].
async fn patiently<T, F: Future<Output = Step<T>>>(
    handle: &ShardHandle,
    attempt: impl Fn() -> F,
) -> Step<T> {
    let mut wait = Wait::new();
    loop {
        match attempt().await {
            Ok(result) => return Ok(result),
            Err(reason) => wait.retry(handle, reason).await?,
        }
    }
}

/// Returns the reason for a cleaner that has not answered.
fn stopped(_: tokio::sync::oneshot::error::RecvError) -> String {
    "the replica has stopped".to_owned()
}
