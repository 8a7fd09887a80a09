//! The retries of an operation: how often, how soon and where, and which error the last failure becomes.
//!
//! Owns the deadline, the retries and the redirects of one operation, and remembers whether an earlier attempt may have
//! been applied: from then on only a decision of the server about this very write settles the outcome. Sends nothing
//! itself.

mod pauses;

use std::{sync::Arc, time::Duration};

use prkdb_types::{ErrorCode, ErrorKind, Retry};
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};
use tonic::Status;

pub(crate) use self::pauses::Pauses;
use self::pauses::jittered;
use crate::{
    detail,
    error::{Attempt, ClientError, Outcome, Refusal},
};

/// The maximum number of redirects to another leader.
const FOLLOWS_MAX: u32 = 3;
/// The first pause between attempts; each later one is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The longest pause between attempts.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The longest pause while a cluster elects a leader.
const ELECTION_PAUSE_MAX: Duration = Duration::from_millis(200);
/// An operation without a deadline waits this long for a leader.
const ELECTION_TIME_MAX: Duration = Duration::from_secs(30);
/// A server that was not reached is asked again only if this time is left, or a quarter of the time limit.
const TIME_LEFT_MIN: Duration = Duration::from_millis(250);

/// The effect of an operation on the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// A read, or another operation that a repeat does not affect.
    None,
    /// A write that is applied only once if it is repeated, because it has a sequence or depends on a version.
    Sequenced,
    /// A change whose repeat has the same result. A late first attempt could undo later changes, so its attempts are
    /// numbered, like those of [`Effect::Once`].
    Repeatable,
    /// A write whose repeat the server cannot distinguish from a second write.
    Once,
}

/// One attempt that did not end with the answer asked for.
#[derive(Debug)]
pub(crate) enum Fault {
    /// A server said no.
    Refused(Box<Refusal>),
    /// The connection broke after the request was handed to it.
    Broken { address: String, status: Arc<Status> },
    /// The connection broke before that.
    Unsent { address: String, status: Arc<Status> },
    /// There was no connection.
    Unreachable(Vec<Attempt>),
    /// The leader could not be reached, and other servers are known.
    LeaderGone(Attempt),
    /// The deadline passed; `sent` is whether the request had been sent.
    Expired { sent: bool },
    /// An error that a retry cannot fix.
    Final(ClientError),
}

impl Fault {
    /// Classifies the status of a call: a server's decision, or a broken connection.
    pub(crate) fn of_status(address: &str, status: Status) -> Self {
        if detail::is_transport(&status) {
            Self::Broken { address: address.to_owned(), status: Arc::new(status) }
        } else {
            Self::Refused(Box::new(detail::of_status(&status)))
        }
    }

    /// Returns the code of a refusal.
    pub(crate) fn refused_with(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused(refusal) => Some(refusal.code),
            _ => None,
        }
    }
}

/// Where to try next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Where the client would send a new operation.
    Again,
    /// At the leader that was named.
    Follow(String),
}

/// The attempts of one operation.
#[derive(Debug)]
pub(crate) struct Attempts {
    operation: &'static str,
    effect: Effect,
    /// The time limit of the whole operation, for the error message.
    timeout: Duration,
    deadline: Option<Instant>,
    retries_left: u32,
    /// How long the operation waits for a server that accepts it, however many attempts that needs; `None` = it does
    /// not wait.
    patience: Option<Duration>,
    /// Since when there is none.
    away_since: Option<Instant>,
    /// The cluster has other servers, which may take over.
    has_others: bool,
    /// How long an operation without a deadline waits for a single node.
    restart_time: Duration,
    follows: u32,
    pause: Duration,
    /// An attempt was sent whose outcome is not known.
    in_doubt: bool,
    /// An attempt was retried while its outcome was not known.
    has_retried_in_doubt: bool,
    /// A partition has refused a key that a split has given to another one.
    has_met_split: bool,
    /// The error of the last attempt, if it reached no working server.
    not_reached: Option<Box<ClientError>>,
}

impl Attempts {
    pub(crate) fn new(
        operation: &'static str,
        effect: Effect,
        deadline: Option<Instant>,
        retries: u32,
    ) -> Self {
        let timeout = deadline.map_or(Duration::ZERO, |at| at.duration_since(Instant::now()));
        // Round to whole milliseconds: the microseconds since the caller set the deadline do not matter.
        let millis = Duration::from_millis(timeout.subsec_micros().div_ceil(1_000).into());
        let timeout = Duration::from_secs(timeout.as_secs()).saturating_add(millis);
        Self::with_timeout(operation, effect, (deadline, timeout), retries)
    }

    /// As [`Attempts::new`], for a caller that has just computed the deadline from a timeout.
    pub(crate) fn with_timeout(
        operation: &'static str,
        effect: Effect,
        (deadline, timeout): (Option<Instant>, Duration),
        retries: u32,
    ) -> Self {
        Self {
            operation,
            effect,
            timeout,
            deadline,
            retries_left: retries,
            patience: (retries > 0)
                .then(|| if deadline.is_some() { timeout } else { ELECTION_TIME_MAX }),
            away_since: None,
            has_others: false,
            restart_time: Duration::ZERO,
            follows: 0,
            pause: PAUSE_MIN,
            in_doubt: false,
            has_retried_in_doubt: false,
            has_met_split: false,
            not_reached: None,
        }
    }

    /// Sets whether the cluster has several nodes: then a node that is down or starting causes a pause, not an error.
    pub(crate) fn among_several(mut self, has_others: bool) -> Self {
        self.has_others = has_others;
        self
    }

    /// Makes an operation without a deadline wait for a single node that restarts, for at most `timeout`. This is for
    /// writes with a sequence, because their callers cannot retry them without risking a duplicate.
    pub(crate) fn outlasting_restart(mut self, timeout: Option<Duration>) -> Self {
        if let (None, Some(timeout)) = (self.deadline, timeout) {
            self.restart_time = timeout;
            self.patience = self.patience.map(|patience| patience.max(timeout));
        }
        self
    }

    pub(crate) fn effect(&self) -> Effect {
        self.effect
    }

    /// Returns whether an attempt may have been applied without an answer.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.in_doubt
    }

    /// Returns whether an attempt had an unknown outcome, even if a later refusal has settled that for a write with a sequence.
    pub(crate) fn has_retried_in_doubt(&self) -> bool {
        self.has_retried_in_doubt
    }

    /// Restarts the time limit for the next attempts.
    pub(crate) fn set_deadline(&mut self, deadline: Option<Instant>) {
        self.deadline = deadline;
    }

    /// Returns how long is left; `None` = no limit.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        self.deadline.map(|at| at.duration_since(Instant::now()))
    }

    /// Builds a request that passes the deadline on to the server.
    pub(crate) fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if let Some(remaining) = self.remaining() {
            request.set_timeout(remaining);
        }
        request
    }

    /// Builds the error of a write whose outcome stays unknown.
    pub(crate) fn unknown(&self, reason: String) -> ClientError {
        ClientError::UnknownOutcome { operation: self.operation, reason }
    }

    /// Returns a timer for the deadline, if there is one.
    pub(crate) fn timer(&self) -> Option<Sleep> {
        self.deadline.map(sleep_until)
    }

    /// Waits for `work` until the deadline. `sent` is whether the request has been sent.
    pub(crate) async fn within<T>(
        &self,
        sent: bool,
        work: impl Future<Output = Result<T, Fault>>,
    ) -> Result<T, Fault> {
        match self.deadline {
            None => work.await,
            Some(at) => timeout_at(at, work).await.unwrap_or(Err(Fault::Expired { sent })),
        }
    }

    /// Returns whether a server may be back, or another one take over, in a moment.
    fn is_away(&self, fault: &Fault) -> bool {
        // A reader without a deadline has its own limit for reconnecting to a single node.
        let away = self.away_since.map_or(Duration::ZERO, |since| since.elapsed());
        let is_restart = self.has_others || self.deadline.is_some() || away < self.restart_time;
        match fault {
            Fault::LeaderGone(_) => true,
            // A node that names a former leader does not know the new one yet.
            Fault::Refused(refusal) => {
                let restarts = matches!(refusal.code, ErrorCode::Replaying | ErrorCode::Stopping);
                matches!(refusal.code, ErrorCode::NoLeader | ErrorCode::NotLeader)
                    || (restarts && is_restart)
            }
            Fault::Unreachable(_) => is_restart,
            // A single node that breaks every connection may do so because of this very request.
            Fault::Broken { .. } | Fault::Unsent { .. } => self.has_others,
            Fault::Expired { .. } | Fault::Final(_) => false,
        }
    }

    /// Decides whether to retry after a fault, and waits before the next attempt.
    pub(crate) async fn next(&mut self, fault: Fault) -> Result<Next, ClientError> {
        let (is_away, is_unreachable) = (self.is_away(&fault), is_unreachable(&fault));
        let not_reached = self.not_reached.take();
        let last = match fault {
            Fault::Final(error) => return Err(error),
            Fault::Expired { sent } => {
                self.in_doubt |= sent && self.effect != Effect::None;
                // An attempt that begins just before the deadline has no time to find the reason again.
                let reason = not_reached.filter(|_| !sent);
                return Err(reason.map_or_else(|| self.expired(), |error| *error));
            }
            Fault::Refused(refusal) => {
                self.note(&refusal);
                if refusal.code == ErrorCode::NotLeader
                    && !refusal.leader_address.is_empty()
                    && self.follows < FOLLOWS_MAX
                {
                    self.follows += 1;
                    self.has_retried_in_doubt |= self.in_doubt;
                    return Ok(Next::Follow(refusal.leader_address));
                }
                let again = is_away || refusal.code.retry() == Retry::Automatic;
                let error = self.refused(*refusal);
                if !again {
                    return Err(error);
                }
                error
            }
            Fault::Broken { address, status } => {
                self.in_doubt |= self.effect != Effect::None;
                self.broken(address, status)
            }
            Fault::Unsent { address, status } => self.broken(address, status),
            Fault::Unreachable(attempts) => self.unreachable(attempts),
            Fault::LeaderGone(attempt) => self.unreachable(vec![attempt]),
        };
        self.follows = 0;
        self.has_retried_in_doubt |= self.in_doubt;
        let settled = self.effect != Effect::Once || !self.in_doubt;
        if !settled {
            return Err(last);
        }
        if is_away && self.is_patient() {
            tracing::debug!(operation = self.operation, reason = %last, "waiting for a server");
            self.pause = self.pause.min(ELECTION_PAUSE_MAX);
            self.not_reached = is_unreachable.then(|| Box::new(last));
            return match self.rest().await {
                Ok(()) => Ok(Next::Again),
                // "Unreachable" or "not ready" helps the caller more than "timed out".
                Err(expired) => Err(self.not_reached.take().map_or(expired, |error| *error)),
            };
        }
        if self.retries_left == 0 {
            return Err(last);
        }
        self.retries_left -= 1;
        let (operation, retries_left) = (self.operation, self.retries_left);
        tracing::debug!(operation, retries_left, reason = %last, "retrying the operation");
        self.rest().await?;
        Ok(Next::Again)
    }

    /// Notes that a range has refused a write, which it does only if no earlier attempt was applied. Returns whether to
    /// look for the new partition; the node that is asked may not know it yet.
    pub(crate) async fn follow_split(&mut self) -> bool {
        self.in_doubt = false;
        !std::mem::replace(&mut self.has_met_split, true) || self.wait_for_route().await
    }

    /// Pauses before a route is looked up again. Returns `false` if the operation has no time left for that.
    pub(crate) async fn wait_for_route(&mut self) -> bool {
        self.is_patient() && self.rest().await.is_ok()
    }

    /// Returns whether the operation still waits for an unavailable server.
    fn is_patient(&mut self) -> bool {
        let Some(patience) = self.patience else { return false };
        self.away_since.get_or_insert_with(Instant::now).elapsed() < patience
    }

    /// Waits a little longer each time, and never past the deadline.
    async fn rest(&mut self) -> Result<(), ClientError> {
        let wake = Instant::now() + jittered(self.pause);
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        // An attempt that the deadline cuts short would lose the reason of the one before it.
        let needed = TIME_LEFT_MIN.min(self.timeout / 4);
        let end = if self.not_reached.is_some() { wake + needed } else { wake };
        match self.deadline {
            Some(at) if at <= end => {
                sleep_until(at).await;
                Err(self.expired())
            }
            _ => {
                sleep_until(wake).await;
                Ok(())
            }
        }
    }

    /// Records whether the refused write may have been applied.
    fn note(&mut self, refusal: &Refusal) {
        if self.effect == Effect::None {
            return;
        }
        match outcome_of(refusal) {
            Outcome::Unknown => self.in_doubt = true,
            Outcome::Applied => self.in_doubt = false,
            // The server checks for an earlier attempt before it judges the request, so its verdict covers both. A
            // refusal to accept the request at all says nothing about an earlier attempt.
            Outcome::NotApplied
                if self.effect == Effect::Sequenced && is_judgement(refusal.code) =>
            {
                self.in_doubt = false;
            }
            Outcome::NotApplied => {}
        }
    }

    fn refused(&self, mut refusal: Refusal) -> ClientError {
        if self.effect == Effect::None {
            return ClientError::Refused(Box::new(refusal));
        }
        let outcome = outcome_of(&refusal);
        if self.in_doubt && outcome == Outcome::NotApplied {
            return self.unknown(refusal.message);
        }
        refusal.outcome = Some(outcome);
        ClientError::Refused(Box::new(refusal))
    }

    fn broken(&self, address: String, source: Arc<Status>) -> ClientError {
        if self.in_doubt {
            return self
                .unknown(format!("the connection to {address} broke: {}", source.message()));
        }
        ClientError::Broken { operation: self.operation, address, source }
    }

    fn unreachable(&self, attempts: Vec<Attempt>) -> ClientError {
        let error = ClientError::Unreachable { attempts };
        if self.in_doubt {
            return self.unknown(error.to_string());
        }
        error
    }

    pub(crate) fn expired(&self) -> ClientError {
        if self.in_doubt {
            return self.unknown(format!("no response within {:?}", self.timeout));
        }
        ClientError::Deadline { operation: self.operation, timeout: self.timeout }
    }
}

/// Returns the outcome of a refused write: as the server states it, or else as the error's kind implies.
pub(crate) fn outcome_of(refusal: &Refusal) -> Outcome {
    if let Some(outcome) = refusal.outcome {
        return outcome;
    }
    match refusal.code.kind() {
        _ if refusal.code == ErrorCode::UnknownOutcome => Outcome::Unknown,
        ErrorKind::Internal | ErrorKind::Corrupt => Outcome::Unknown,
        ErrorKind::Retry | ErrorKind::Unavailable if !refusal.detailed => Outcome::Unknown,
        _ => Outcome::NotApplied,
    }
}

/// Returns whether a refusal is a verdict on the request. It is none if the server could not accept the request, or has
/// forgotten the producer and so any earlier attempt.
pub(crate) fn is_judgement(code: ErrorCode) -> bool {
    // These are found before the write is compared with its earlier attempts.
    let is_found_first = matches!(
        code,
        ErrorCode::UnknownProducer
            | ErrorCode::Unauthenticated
            | ErrorCode::PermissionDenied
            | ErrorCode::CollectionNotFound
            | ErrorCode::PartitionNotFound
    );
    !is_found_first
        && matches!(code.kind(), ErrorKind::Invalid | ErrorKind::NotFound | ErrorKind::Conflict)
}

/// Returns whether no working server was reached.
fn is_unreachable(fault: &Fault) -> bool {
    match fault {
        Fault::Unreachable(_) | Fault::LeaderGone(_) => true,
        Fault::Refused(refusal) => {
            matches!(refusal.code, ErrorCode::Replaying | ErrorCode::Stopping)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests;
