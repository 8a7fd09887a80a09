//! Wakes the background tasks when leaders, members, peers, the catalogue or known damage change.
//!
//! A wake-up does not say what has changed: each task reads the state anew. No write of a client causes one.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};

/// A task waits at most this long, so a change without a wake-up only delays it.
pub(crate) const FALLBACK: Duration = Duration::from_secs(1);

/// The sender of a node's wake-ups.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wake(watch::Sender<()>);

impl Wake {
    /// Wakes the tasks. They must already be able to read the change.
    pub(crate) fn all(&self) {
        self.0.send_replace(());
    }

    /// Returns a receiver of all later wake-ups. A task needs it before it first reads the state.
    pub(crate) fn subscribe(&self) -> Wakeups {
        Wakeups(self.0.subscribe())
    }
}

/// The wake-ups of one task.
#[derive(Debug)]
pub(crate) struct Wakeups(watch::Receiver<()>);

impl Wakeups {
    /// Waits for a wake-up since the last call has returned, or for [`FALLBACK`]. It always waits for `pause`, so
    /// that a stream of changes cannot make a task spin.
    ///
    /// Cancel safety: a wake-up may be consumed; read the state again.
    pub(crate) async fn wait(&mut self, pause: Duration) {
        let earliest = Instant::now() + pause;
        let _woken = timeout(FALLBACK, self.0.changed()).await;
        sleep_until(earliest).await;
        self.0.mark_unchanged();
    }
}
