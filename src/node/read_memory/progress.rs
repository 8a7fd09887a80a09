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

/// A connection counts as stopped only after its task has run this often, with pauses in which the client could read.
const PROBES_MIN: u32 = 4;
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(200);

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
    probes_since_step: u32,
    last_probe: Instant,
}

impl Progress {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            round: 0,
            last_step: now,
            bytes_since_step: 0,
            probes_since_step: 0,
            last_probe: now,
        }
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
            self.probes_since_step = 0;
            self.last_step = now.time;
        }
        now
    }

    /// Notes that the connection's task is running after a probe.
    pub(super) fn count_probe(&mut self) {
        if self.last_probe.elapsed() >= PROBE_PAUSE_MIN {
            self.last_probe = Instant::now();
            self.probes_since_step = self.probes_since_step.saturating_add(1);
        }
    }

    /// Notes that the node itself is delaying a page.
    pub(super) fn excuse(&mut self) -> Moment {
        self.probes_since_step = 0;
        self.now()
    }

    pub(super) fn has_stopped(&self, limit: Duration) -> bool {
        self.last_step.elapsed() >= limit && self.probes_since_step >= PROBES_MIN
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

    /// An overloaded node cancelled all streams of a connection whose task was waiting for a thread.
    #[tokio::test(start_paused = true)]
    async fn trickling_connection_is_stalled_only_if_the_node_could_have_sent_more() {
        let mut progress = Progress::new();
        tokio::time::advance(LIMIT).await;
        let last = progress.count(1, None);
        for _ in 0..PROBES_MIN {
            assert!(!progress.is_stalled(last, LIMIT));
            tokio::time::advance(PROBE_PAUSE_MIN).await;
            progress.count_probe();
        }
        assert!(progress.is_stalled(last, LIMIT));
        progress.excuse();
        assert!(!progress.is_stalled(last, LIMIT));
    }
}
