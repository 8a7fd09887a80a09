//! Stops the proposals of a shard for a point of the archive. If all shards are held at one time, their last proposals are a state that a
//! power cut could have left. Writes are still decided meanwhile, and gather in the next entry.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use prkdb_driver::signal::lock;
use prkdb_storage::log::entry::Write;
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, time::Instant};

/// No hold lasts longer, whatever the writer asks for.
pub(crate) const HOLD_TIME_MAX: Duration = Duration::from_millis(250);

/// The last proposal of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cut {
    pub(crate) term: u64,
    /// Counts the sequencers of this replica. After a refused entry, the next one uses its sequence again.
    pub(crate) sequencer: u64,
    pub(crate) sequence: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Hold {
    /// The last proposal, and the time until which no other may follow.
    state: Mutex<(Cut, Option<Instant>)>,
    released: Notify,
}

impl Hold {
    /// Notes a new sequencer, which goes on after an entry of its term.
    pub(crate) fn open(&self, term: u64, sequence: u64) {
        let (last, _) = &mut *lock(&self.state);
        *last = Cut { term, sequencer: last.sequencer + 1, sequence };
    }

    /// Takes the next entry to propose, unless the shard is held.
    pub(crate) fn pass(&self, take: impl FnOnce() -> Option<Arc<Write>>) -> Option<Arc<Write>> {
        let (last, until) = &mut *lock(&self.state);
        if until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        let write = take()?;
        (last.sequence, *until) = (write.sequence, None);
        Some(write)
    }

    /// Waits until [`Hold::pass`] is worth another call.
    ///
    /// Cancel safety: a release before the call is not lost.
    pub(crate) async fn ended(&self) {
        let until = lock(&self.state).1;
        if let Some(until) = until {
            let _expired = tokio::time::timeout_at(until, self.released.notified()).await;
        }
    }

    pub(crate) fn begin(&self, time: Duration) -> Cut {
        let (last, until) = &mut *lock(&self.state);
        *until = Some(Instant::now() + time.min(HOLD_TIME_MAX));
        *last
    }

    /// Ends a hold. It has lasted if the result is still the cut of its beginning.
    pub(crate) fn release(&self) -> Cut {
        let (last, until) = &mut *lock(&self.state);
        if until.take().is_some() {
            self.released.notify_one();
        }
        *last
    }

    pub(crate) fn last(&self) -> Cut {
        lock(&self.state).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(hold: &Hold, sequence: u64) -> bool {
        let write = Write { sequencer_term: 1, sequence, append_time_ms: 0, frames: Vec::new() };
        hold.pass(|| Some(Arc::new(write))).is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn a_hold_ends_by_itself_and_its_release_shows_that() {
        let hold = Hold::default();
        hold.open(1, 4);
        let cut = hold.begin(Duration::from_hours(1));
        assert!(!passes(&hold, 5));
        assert_eq!(hold.release(), cut);
        assert!(passes(&hold, 5));
        let (cut, began) = (hold.begin(Duration::from_hours(1)), Instant::now());
        while !passes(&hold, 6) {
            hold.ended().await;
        }
        assert_eq!((cut.sequence, began.elapsed()), (5, HOLD_TIME_MAX));
        assert_ne!(hold.release(), cut);
        let cut = hold.last();
        hold.open(1, 6);
        assert_ne!(hold.release(), cut, "another sequencer");
    }
}
