//! Deadlines for the periods in which no fault explains a delay. Without them, a stall that ends with a retry passes as a success.
//!
//! A *healthy period* begins when the operator has found the cluster healthy, and ends with the next fault. The checks set no
//! timers and draw no random numbers, so they do not change a run.

use std::{
    ops::Range,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use crate::{hosts, network, scheduler};

/// Longer than an election, and shorter than the timeouts after which a client or a leader sends a request again.
const CALL_TIME_MAX: Duration = Duration::from_secs(4);
/// A request that was sent during a fault may time out this much later.
const FAULT_EFFECT_TIME: Duration = Duration::from_secs(6);

struct Periods {
    ended: Vec<Range<Duration>>,
    healthy_since: Option<Duration>,
    /// The hosts that are healthy in the current period.
    hosts: Vec<u8>,
    last_fault_end: Duration,
}

fn periods() -> MutexGuard<'static, Periods> {
    static PERIODS: Mutex<Periods> = Mutex::new(Periods {
        ended: Vec::new(),
        healthy_since: None,
        hosts: Vec::new(),
        last_fault_end: Duration::ZERO,
    });
    PERIODS.lock().unwrap()
}

/// Ends the healthy period.
pub(crate) fn note_fault() {
    note_delay(Duration::ZERO);
}

/// Ends the healthy period, because of a fault that lasts for some time.
pub(crate) fn note_delay(time: Duration) {
    let now = scheduler::now();
    let mut periods = periods();
    if let Some(since) = periods.healthy_since.take() {
        periods.ended.push(since..now);
    }
    periods.last_fault_end = periods.last_fault_end.max(now + time);
}

/// Begins a healthy period after a check of some hosts, unless there has been a fault since that check began.
pub(crate) fn note_healthy(hosts: &[u8], check_began: Duration) {
    let last_fault_end = periods().last_fault_end;
    if last_fault_end <= check_began && network::is_healthy() {
        expect_progress(hosts);
    }
}

/// Begins a healthy period although other hosts may be faulty. These hosts must have a quorum and the leader of every shard.
pub(crate) fn expect_progress(hosts: &[u8]) {
    let mut periods = periods();
    periods.healthy_since = periods.healthy_since.or(Some(scheduler::now()));
    periods.hosts = hosts.to_vec();
}

/// Fails the run if a call that ends now has spent too much time in one healthy period.
pub(crate) fn check_call(what: &str, began: Duration) {
    let now = scheduler::now();
    let periods = periods();
    let current = periods.healthy_since.map(|since| since..now);
    let recent = periods.ended.iter().rev().take_while(|period| period.end > began).cloned();
    let overlap = |period: Range<Duration>| period.end.saturating_sub(period.start.max(began));
    let longest = recent.chain(current).map(overlap).max().unwrap_or_default();
    assert!(
        longest <= CALL_TIME_MAX,
        "{what} has stalled for {longest:?} while nodes {:?} were healthy; it began at {began:?}",
        periods.hosts
    );
}

/// Reads a line that the calling node logs, and fails the run if a request between two healthy nodes has timed out.
pub(crate) fn observe(line: &str) {
    if !line.contains("a request to a node has timed out") {
        return;
    }
    let periods = periods();
    let sender = scheduler::process().host;
    let is_explained = periods.healthy_since.is_none()
        || scheduler::now() < periods.last_fault_end + FAULT_EFFECT_TIME
        || !periods.hosts.contains(&sender)
        || !periods.hosts.iter().any(|host| line.contains(&hosts::address(*host)));
    assert!(is_explained, "no fault explains a timeout at node {sender}: {line}");
}

/// Adds [`check_call`] to a call, whether that succeeds or fails.
pub(crate) fn bounded<T>(
    what: &'static str,
    call: impl IntoFuture<Output = T>,
) -> impl Future<Output = T> {
    let call = Box::pin(call.into_future());
    async move {
        let began = scheduler::now();
        let result = call.await;
        check_call(what, began);
        result
    }
}
