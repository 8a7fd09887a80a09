//! Numbers the attempts of a change, so that a node can refuse one that the network delivers late.

use std::time::Duration;

use prkdb_proto::{ATTEMPT_HEADER, v1};
use tokio::time::Instant;
use tonic::Request;

use crate::{
    attempts::{Attempts, Effect, Fault, outcome_of},
    error::Outcome,
    shared::Shared,
};

/// How long a change that has failed tries to withdraw its unanswered attempt.
const WITHDRAWAL_TIME_MAX: Duration = Duration::from_secs(2);

/// The id of a change, and the number of its next attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Numbering {
    id: u128,
    number: u32,
}

impl Numbering {
    /// Returns `None` for an operation that needs none, and if the system has no random bytes.
    pub(crate) fn of(effect: Effect) -> Option<Self> {
        let mut id = [0; 16];
        let is_needed = matches!(effect, Effect::Repeatable | Effect::Once);
        (is_needed && getrandom::fill(&mut id).is_ok())
            .then(|| Self { id: u128::from_be_bytes(id), number: 0 })
    }

    pub(crate) fn mark<T>(self, request: &mut Request<T>) {
        if let Ok(value) = format!("{:x}-{}", self.id, self.number).parse() {
            request.metadata_mut().insert(ATTEMPT_HEADER, value);
        }
    }

    /// Counts an attempt, if it may still be on its way or in progress.
    pub(crate) fn count(&mut self, fault: &Fault) {
        let is_open = match fault {
            Fault::Broken { .. } | Fault::Expired { sent: true } => true,
            Fault::Refused(refusal) => outcome_of(refusal) == Outcome::Unknown,
            _ => false,
        };
        self.number += u32::from(is_open);
    }

    /// Makes sure, if a node can be reached in time, that an unanswered attempt is not applied later. Any call with the
    /// next number does that.
    pub(crate) async fn withdraw(self, shared: &Shared, of: &Attempts) {
        let time = of.remaining().map_or(WITHDRAWAL_TIME_MAX, |left| left.min(WITHDRAWAL_TIME_MAX));
        if self.number == 0 || time.is_zero() {
            return;
        }
        let mut attempts = shared.attempts("withdraw", Effect::None, Some(Instant::now() + time));
        let call = |link: std::sync::Arc<crate::link::Link>, request| async move {
            link.admin().version(request).await
        };
        let _withdrawn = shared
            .call_until_answered(
                (&mut attempts, &mut Some(self)),
                String::new(),
                &v1::VersionRequest {},
                &call,
            )
            .await;
    }
}
