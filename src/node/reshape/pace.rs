//! The limit on the bytes that a node receives for moves, over all of them.

use std::{sync::Mutex, time::Duration};

use prkdb_driver::signal::lock;
use tokio::time::{Instant, sleep_until};

/// When the bytes that were received so far are paid for.
#[derive(Debug, Default)]
pub struct Pace(Mutex<Option<Instant>>);

impl Pace {
    /// Waits until more may be received.
    ///
    /// Cancel safety: nothing is lost.
    pub async fn wait(&self) {
        let due = *lock(&self.0);
        if let Some(due) = due {
            sleep_until(due).await;
        }
    }

    /// Counts bytes that were received, at a rate of so many in a second.
    pub fn spend(&self, bytes: u64, rate: u64) {
        let (mut due, now) = (lock(&self.0), Instant::now());
        let time = Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1));
        *due = Some(due.map_or(now, |due| due.max(now)) + time);
    }
}
