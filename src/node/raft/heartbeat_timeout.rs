//! Gives a heartbeat a whole election timeout for its response.
//!
//! openraft has one setting for the interval of heartbeats, for their timeout, and for the resolution of its election timer. With
//! the interval as the timeout, it would drop every response from a distant replica, and a higher setting would delay failovers.
//! So [`Timeout`], which the runtime gives to openraft, does not expire while it waits for [`response`].
//!
//! openraft still sends one heartbeat at a time, and counts each response from the time before its own request. A late response
//! therefore never confirms a leader for a read that began after that request.

use std::{
    cell::Cell,
    future::poll_fn,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use prkdb_storage::bug::bug;
use tokio::time::{self, error::Elapsed};

thread_local! {
    /// Set when [`response`] is polled and has to wait.
    static AWAITS_RESPONSE: Cell<bool> = const { Cell::new(false) };
}

/// Waits for the response to a heartbeat. `limit` replaces the timeout that openraft has set for the call.
pub(super) async fn response<T>(
    limit: Duration,
    call: impl Future<Output = T>,
) -> Result<T, Elapsed> {
    let mut call = pin!(time::timeout(limit, call));
    poll_fn(|task| {
        let polled = call.as_mut().poll(task);
        AWAITS_RESPONSE.set(polled.is_pending() && !bug!(HeartbeatTimesOutEarly));
        polled
    })
    .await
}

/// A timeout of openraft.
pub(super) struct Timeout<F>(Pin<Box<time::Timeout<F>>>);

impl<F> Timeout<F> {
    pub(super) fn new(usual: time::Timeout<F>) -> Self {
        Self(Box::pin(usual))
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Self::Output> {
        AWAITS_RESPONSE.set(false);
        // tokio polls the inner future first, even after the deadline.
        match self.0.as_mut().poll(task) {
            Poll::Ready(Err(_)) if AWAITS_RESPONSE.get() => Poll::Pending,
            polled => polled,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(100);
    const LIMIT: Duration = Duration::from_millis(800);

    #[tokio::test(start_paused = true)]
    async fn heartbeat_times_out_at_its_own_limit_and_other_calls_at_that_of_openraft() {
        let heartbeat = |round_trip| {
            Timeout::new(time::timeout(INTERVAL, response(LIMIT, time::sleep(round_trip))))
        };
        assert_eq!(heartbeat(7 * INTERVAL).await, Ok(Ok(())));
        let began = time::Instant::now();
        let other = Timeout::new(time::timeout(INTERVAL, time::sleep(2 * INTERVAL)));
        let (late, other) = tokio::join!(heartbeat(2 * LIMIT), other);
        assert!(matches!(late, Ok(Err(_))) && other.is_err());
        assert_eq!(began.elapsed(), LIMIT);
    }
}
