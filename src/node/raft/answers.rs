//! The answers to a stream of entries, and when one is overdue.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use openraft::{errors::RPCError, raft::AppendResult};
use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use tokio::{sync::oneshot, time::Instant};
use tonic::Streaming;

use super::{
    connections::PeerConnections, messages, network::unreachable, space::FullFollowers,
    types::TypeConfig,
};
use crate::timeouts::{PeerTimeout, Timeouts};

/// A stream of entries restarts without an answer for this time, plus the transfer time on a slow
/// link. openraft would allow only one heartbeat, whatever the size of the entries.
pub(super) const APPEND_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(5);
/// The slowest supported link to a replica, in bytes per millisecond.
const LINE_BYTES_PER_MS: u64 = 100;
/// Grace period for a node's stream of entries after its control connection timed out.
const SILENCE_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(2);
/// Interval of checks whether an answer is overdue.
const APPEND_LOOKS: Duration = Duration::from_millis(250);

/// The requests of a stream that are not answered yet.
#[derive(Debug)]
pub(super) struct Unanswered(Mutex<Waiting>);

#[derive(Debug)]
struct Waiting {
    /// When each was sent, and how many bytes it has.
    requests: VecDeque<(Instant, u64)>,
    /// When the last answer came.
    answered: Instant,
}

impl Unanswered {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Waiting { requests: VecDeque::new(), answered: Instant::now() }))
    }

    pub(super) fn sent(&self, bytes: usize) {
        lock(&self.0).requests.push_back((Instant::now(), bytes as u64));
    }

    fn answered(&self) {
        let mut waiting = lock(&self.0);
        waiting.requests.pop_front();
        waiting.answered = Instant::now();
    }

    /// Returns whether the next answer should have come. `silent_at`: when the node did not answer on another connection.
    fn is_overdue(&self, silent_at: Option<Instant>, timeouts: &Timeouts) -> bool {
        let waiting = lock(&self.0);
        let Some((sent, bytes)) = waiting.requests.front() else { return false };
        let since = waiting.answered.max(*sent);
        let limit = timeouts.of(APPEND_TIME_MAX) + Duration::from_millis(bytes / LINE_BYTES_PER_MS);
        let is_lost = |at: Instant| since < at && at.elapsed() > timeouts.of(SILENCE_TIME_MAX);
        since.elapsed() > limit || silent_at.is_some_and(is_lost)
    }
}

/// The answers to a stream of entries, in order, until one is overdue.
pub(super) struct Answers {
    pub(super) replies: Streaming<v1::AppendReply>,
    pub(super) unanswered: Arc<Unanswered>,
    pub(super) connections: Arc<PeerConnections>,
    pub(super) address: String,
    pub(super) replica: u64,
    pub(super) full_followers: Arc<FullFollowers>,
    /// The stream of requests ends when this is dropped.
    pub(super) _keep_sending: oneshot::Sender<()>,
}

impl Answers {
    pub(super) async fn next(
        &mut self,
    ) -> Option<Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>> {
        let reply = loop {
            let silent_at = self.connections.silent_at(&self.address);
            match tokio::time::timeout(APPEND_LOOKS, self.replies.message()).await {
                Ok(reply) => break reply,
                Err(_) if self.unanswered.is_overdue(silent_at, &self.connections.timeouts) => {
                    self.connections.give_up(&self.address);
                    return Some(Err(unreachable(format!("{}: no answer", self.address)).into()));
                }
                Err(_) => {}
            }
        };
        self.unanswered.answered();
        match reply {
            Ok(reply) => {
                let reply = reply?;
                self.full_followers.note(self.replica, &reply);
                Some(messages::to_appended(reply).map_err(|error| unreachable(error).into()))
            }
            Err(status) => Some(Err(unreachable(format!("{}: {status}", self.address)).into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_entry_gets_the_time_that_a_slow_line_takes() {
        let (unanswered, timeouts) = (Unanswered::new(), Timeouts::default());
        unanswered.sent(1_000_000);
        unanswered.sent(10);
        tokio::time::advance(Duration::from_secs(14)).await;
        assert!(
            !unanswered.is_overdue(None, &timeouts),
            "the line has taken no more than 10 s for it"
        );
        // The second one was after it: its time begins with the answer to the first.
        unanswered.answered();
        tokio::time::advance(timeouts.of(APPEND_TIME_MAX)).await;
        assert!(!unanswered.is_overdue(None, &timeouts));
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(unanswered.is_overdue(None, &timeouts));
        unanswered.answered();
        assert!(!unanswered.is_overdue(None, &timeouts), "nothing is awaited");
    }
}
