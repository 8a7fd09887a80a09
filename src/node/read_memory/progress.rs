//! Distinguishes a stream that its client does not read from one that waits for its turn on a slow connection.
//!
//! HTTP/2 sends the frames of all streams that have a flow-control window in turn. So a stream is stalled only if other
//! streams keep overtaking it, or if its whole connection has stopped.

use std::time::Duration;

use tokio::time::Instant;

/// A connection makes progress in steps of this size, so that a trickle cannot hold memory indefinitely.
const STEP_BYTES: usize = 16 << 10;
/// The rounds that a stream with a window can miss: one that had already begun, and one while its task is being woken.
const MISSED_ROUNDS_MAX: u64 = 2;

/// A moment in the life of a connection. A round ends when a page that was queued during that round has been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Moment {
    pub(super) time: Instant,
    round: u64,
}

/// The progress of all pages of one connection.
#[derive(Debug)]
pub(super) struct Progress {
    round: u64,
    last_step: Instant,
    bytes_since_step: usize,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self { round: 0, last_step: Instant::now(), bytes_since_step: 0 }
    }

    pub(super) fn now(&self) -> Moment {
        Moment { time: Instant::now(), round: self.round }
    }

    /// Counts bytes that were sent. If they complete a page, `queued` is the moment at which that page was queued.
    pub(super) fn count(&mut self, bytes: usize, queued: Option<Moment>) -> Moment {
        self.round += u64::from(queued.is_some_and(|queued| queued.round == self.round));
        let now = self.now();
        self.bytes_since_step += bytes;
        if self.bytes_since_step >= STEP_BYTES {
            self.bytes_since_step = 0;
            self.last_step = now.time;
        }
        now
    }

    pub(super) fn has_stopped(&self, limit: Duration) -> bool {
        self.last_step.elapsed() >= limit
    }

    /// Returns whether a stream is stalled that has had an unsent page for `limit`, and has sent nothing `since`.
    pub(super) fn is_stalled(&self, since: Moment, limit: Duration) -> bool {
        let is_overtaken = self.round > since.round + MISSED_ROUNDS_MAX;
        self.has_stopped(limit) || (is_overtaken && since.time.elapsed() >= limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);

    /// Active readers were cancelled while they waited behind the other streams of their connection.
    #[tokio::test(start_paused = true)]
    async fn waiting_stream_is_stalled_only_after_later_pages_have_overtaken_it() {
        let mut progress = Progress::new();
        let start = progress.now();
        for _ in 0..100 {
            tokio::time::advance(LIMIT / 2).await;
            progress.count(STEP_BYTES, Some(start));
            assert!(!progress.is_stalled(start, LIMIT));
        }
        let recent = progress.now();
        for _ in 0..=MISSED_ROUNDS_MAX {
            progress.count(1, Some(progress.now()));
        }
        assert!(progress.is_stalled(start, LIMIT));
        assert!(!progress.is_stalled(recent, LIMIT));
    }

    #[tokio::test(start_paused = true)]
    async fn stream_is_stalled_if_its_connection_only_trickles() {
        let mut progress = Progress::new();
        tokio::time::advance(LIMIT).await;
        let last = progress.count(1, None);
        assert!(progress.is_stalled(last, LIMIT));
    }
}
