//! Counts the consecutive failures of the archive's background work, and decides how long to wait before a retry.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::outcome::Failure;

/// The pause after the first failure. It doubles up to the second value.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(1);
/// `status` reports work that has failed so many times in a row.
const REPORTED_FAILURES_MIN: u32 = 2;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failing {
    /// Why the last attempt has failed, and what to do.
    pub(super) cause: String,
    pub(super) hint: String,
    pub(super) attempts: u32,
}

impl Failing {
    /// Adds a failure to the earlier ones.
    pub(super) fn after(earlier: Option<&Self>, failure: &Failure) -> Self {
        let attempts = earlier.map_or(0, |earlier| earlier.attempts).saturating_add(1);
        Self { cause: failure.to_string(), hint: failure.hint.to_string(), attempts }
    }

    pub(super) fn pause(&self) -> Duration {
        (PAUSE_MIN * (1 << self.attempts.saturating_sub(1).min(16))).min(PAUSE_MAX)
    }

    pub(super) fn is_reported(&self) -> bool {
        self.attempts >= REPORTED_FAILURES_MIN
    }
}
