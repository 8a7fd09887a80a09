//! Servers that the client avoids for a while, because they failed several times in a row or did not answer.

use std::{
    collections::HashMap,
    pin::Pin,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use crate::{address::Endpoint, channel::Target, link::Link};

/// If a server owes an answer and sends nothing for this long, the client checks whether it still accepts connections.
const SILENCE_MAX: Duration = Duration::from_millis(750);
/// Time limit for that check.
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);
/// Time for which a server without a leader is avoided, if others are known.
const LEADERLESS: Duration = Duration::from_millis(500);

/// Interval of attempts to reach an avoided server that another server names as the leader.
const TRY_EVERY: Duration = Duration::from_secs(1);

/// Servers that failed recently.
#[derive(Debug)]
pub(crate) struct FailingServers {
    threshold: u32,
    cooldown: Duration,
    failing: Mutex<HashMap<Endpoint, Failing>>,
}

#[derive(Debug, Default)]
struct Failing {
    times: u32,
    until: Option<Instant>,
    next_try: Option<Instant>,
}

impl FailingServers {
    /// After `threshold` failures in a row, a server is avoided for `cooldown`.
    pub(crate) fn new(threshold: u32, cooldown: Duration) -> Self {
        Self { threshold: threshold.max(1), cooldown, failing: Mutex::default() }
    }

    fn known(&self) -> MutexGuard<'_, HashMap<Endpoint, Failing>> {
        self.failing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether to prefer other servers to this one.
    pub(crate) fn contains(&self, server: &Endpoint) -> bool {
        let until = self.known().get(server).and_then(|failing| failing.until);
        until.is_some_and(|until| Instant::now() < until)
    }

    /// As [`FailingServers::contains`], for a server that another server names as the leader: now and then one caller
    /// may try whether it works again. A server that only knew no leader is not held back, since it may have been
    /// elected meanwhile.
    pub(crate) fn holds_back(&self, leader: &Endpoint) -> bool {
        let now = Instant::now();
        let mut known = self.known();
        let Some(failing) = known.get_mut(leader) else { return false };
        let Some(next_try) = failing.next_try else { return false };
        if failing.until.is_none_or(|until| until <= now) {
            return false;
        }
        if next_try <= now {
            failing.next_try = Some(now + TRY_EVERY);
            return false;
        }
        true
    }

    /// Records that a server could not be reached.
    pub(crate) fn failed(&self, server: &Endpoint) {
        self.count(server, 1);
    }

    /// Records that a server did not answer. One such failure is enough, since the next one would take as long again.
    pub(crate) fn silent(&self, server: &Endpoint) {
        self.count(server, self.threshold);
    }

    /// Records that a server knows no leader: it may be disconnected from the other nodes, or starting.
    pub(crate) fn leaderless(&self, server: &Endpoint) {
        let until = Instant::now() + LEADERLESS;
        let mut known = self.known();
        let failing = known.entry(server.clone()).or_default();
        failing.until = Some(failing.until.map_or(until, |already| already.max(until)));
    }

    /// Records that a server has answered.
    pub(crate) fn answered(&self, server: &Endpoint) {
        self.known().remove(server);
    }

    fn count(&self, server: &Endpoint, times: u32) {
        let mut known = self.known();
        let failing = known.entry(server.clone()).or_default();
        failing.times = failing.times.saturating_add(times);
        if failing.times >= self.threshold {
            let now = Instant::now();
            failing.until = Some(now + self.cooldown);
            failing.next_try = Some(now + TRY_EVERY);
        }
    }

    /// Waits for an answer of a server. Returns `None` if the server sends nothing and accepts no new connection: a
    /// frozen process or a broken network does not close connections.
    ///
    /// Cancel safety: that of `answer`.
    pub(crate) async fn watch<T>(
        &self,
        server: &Target,
        mut answer: Pin<&mut impl Future<Output = T>>,
        is_owed: impl Fn() -> bool,
    ) -> Option<T> {
        loop {
            if let Ok(answer) = tokio::time::timeout(SILENCE_MAX, &mut answer).await {
                return Some(answer);
            }
            if !is_owed() {
                continue;
            }
            // Boxed, because it would make the future of every call larger.
            let probe = Box::pin(Link::answers(server, PROBE_TIME_MAX));
            tokio::select! {
                answer = &mut answer => return Some(answer),
                is_there = probe => if !is_there {
                    self.silent(&server.endpoint);
                    return None;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_server_is_passed_over_after_failures_in_a_row_and_for_a_while() {
        let (one, other) = (Endpoint::parse("a:1").unwrap(), Endpoint::parse("b:1").unwrap());
        let failing = FailingServers::new(3, Duration::from_secs(10));
        failing.failed(&one);
        failing.failed(&one);
        failing.answered(&one);
        for _ in 0..2 {
            failing.failed(&one);
            assert!(!failing.contains(&one));
        }
        failing.failed(&one);
        assert!(failing.contains(&one) && !failing.contains(&other));
        failing.leaderless(&other);
        assert!(failing.contains(&other));
        assert!(!failing.holds_back(&other), "a new leader is asked at once");
        assert!(failing.holds_back(&one));
        tokio::time::advance(Duration::from_secs(2)).await;
        assert!(!failing.holds_back(&one), "one finds out whether it is back");
        assert!(failing.holds_back(&one), "and the others wait");
        tokio::time::advance(Duration::from_secs(11)).await;
        assert!(!failing.contains(&one), "it is tried again");
    }
}
