//! The rate of one user in one direction: a bucket that holds one second, and the queue of requests before it.
//!
//! A request may take more than the bucket has. The next one then waits for the debt, so no request is too large.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use prkdb_driver::signal::lock;
use tokio::time::{Instant, sleep, timeout_at};

const NANOS_PER_SECOND: i128 = 1_000_000_000;
/// The first request of the queue checks at this interval whether the rate has changed, or the node stops.
const RECHECK_EVERY: Duration = Duration::from_millis(100);
/// Memory of the requests that wait for one rate (`user-waiting-bytes`).
pub(super) const WAITING_BYTES_MAX: u64 = 64 << 20;
/// A write up to this size may pass the queue, so that the renewal of a lock does not wait for a bulk load.
pub(super) const SMALL_WRITE_BYTES_MAX: u64 = 1 << 10;
/// Writes that pass the queue get at most the rate divided by this.
const SMALL_WRITE_DIVISOR: u64 = 16;

/// The content of a bucket, in billionths of a byte, so that no refill is rounded away.
#[derive(Debug, Default)]
struct Level {
    credit: i128,
    /// When `credit` was right; `None` while the bucket is full and was not used.
    at: Option<Instant>,
}

impl Level {
    fn refill(&mut self, rate: u64, now: Instant) {
        let (rate, at) = (i128::from(rate), self.at.unwrap_or(now));
        let full = rate * NANOS_PER_SECOND;
        let passed = i128::try_from(now.saturating_duration_since(at).as_nanos());
        let added = passed.unwrap_or(i128::MAX).saturating_mul(rate);
        self.credit = self.at.map_or(full, |_| self.credit.saturating_add(added).min(full));
        self.at = Some(at.max(now));
    }

    fn take(&mut self, bytes: u64, rate: u64, now: Instant) {
        self.refill(rate, now);
        self.credit = self.credit.saturating_sub(i128::from(bytes) * NANOS_PER_SECOND);
    }

    /// Returns the time until the debt is paid. `rate` is not 0.
    fn debt(&mut self, rate: u64, now: Instant) -> Duration {
        self.refill(rate, now);
        let nanos = self.credit.min(0).unsigned_abs().div_ceil(rate.into());
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// Why a request has not got its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoTurn {
    /// It would come after the deadline.
    Late,
    /// The queue has [`WAITING_BYTES_MAX`].
    QueueFull,
    Stopped,
}

#[derive(Debug, Default)]
pub(super) struct Bucket {
    /// Bytes per second; 0 without a quota.
    rate: AtomicU64,
    level: Mutex<Level>,
    /// The part of the rate that small writes can use without waiting.
    small_writes: Mutex<Level>,
    /// Held by the first request of the queue. The others get it in the order of their arrival.
    turn: tokio::sync::Mutex<()>,
    waiting_bytes: AtomicU64,
}

/// A request's share of [`WAITING_BYTES_MAX`]; given back on drop.
struct Waiting<'a>(&'a AtomicU64, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

impl Bucket {
    pub(super) fn rate(&self) -> Option<u64> {
        Some(self.rate.load(Relaxed)).filter(|rate| *rate > 0)
    }

    /// A debt stays, and is paid at the new rate. It ends with the quota.
    pub(super) fn set_rate(&self, rate: Option<u64>) {
        if self.rate.swap(rate.unwrap_or(0), Relaxed) == 0 {
            *lock(&self.level) = Level::default();
        }
    }

    /// Takes bytes out without waiting. Without a rate it takes no lock.
    pub(super) fn take(&self, bytes: u64) {
        if let Some(rate) = self.rate() {
            lock(&self.level).take(bytes, rate, Instant::now());
        }
    }

    /// Returns bytes that were taken. The next refill limits the bucket to one second again.
    pub(super) fn give_back(&self, bytes: u64) {
        let mut level = lock(&self.level);
        level.credit = level.credit.saturating_add(i128::from(bytes) * NANOS_PER_SECOND);
    }

    pub(super) fn debt(&self) -> Duration {
        self.rate().map_or(Duration::ZERO, |rate| lock(&self.level).debt(rate, Instant::now()))
    }

    /// Takes bytes out if no request waits and there is no debt; returns whether it has.
    pub(super) fn try_take(&self, bytes: u64) -> bool {
        let turn = self.turn.try_lock().ok().filter(|_| self.debt().is_zero());
        turn.map(|_turn| self.take(bytes)).is_some()
    }

    /// Takes the bytes of a small write out ahead of the queue, if their share of the rate allows it. The queue pays for them.
    pub(super) fn try_pass_queue(&self, bytes: u64) -> bool {
        let (rate, now) = (self.rate().unwrap_or(0) / SMALL_WRITE_DIVISOR, Instant::now());
        let mut share = lock(&self.small_writes);
        share.refill(rate, now);
        let is_allowed = share.credit >= i128::from(bytes) * NANOS_PER_SECOND;
        if is_allowed {
            share.take(bytes, rate, now);
            self.take(bytes);
        }
        is_allowed
    }

    /// Waits for earlier requests and their debt, and then takes `bytes` out. The request has `memory` bytes meanwhile.
    ///
    /// Cancel safety: dropped, it has taken nothing.
    pub(super) async fn wait_and_take(
        &self,
        (bytes, memory): (u64, u64),
        deadline: Option<Instant>,
        is_stopped: impl Fn() -> bool,
    ) -> Result<(), NoTurn> {
        let before = self.waiting_bytes.fetch_add(memory, Relaxed);
        let _waiting = Waiting(&self.waiting_bytes, memory);
        if memory > 0 && before >= WAITING_BYTES_MAX {
            return Err(NoTurn::QueueFull);
        }
        let _turn = match deadline {
            Some(at) => timeout_at(at, self.turn.lock()).await.map_err(|_| NoTurn::Late)?,
            None => self.turn.lock().await,
        };
        loop {
            let debt = self.debt();
            if debt.is_zero() {
                self.take(bytes);
                return Ok(());
            }
            if is_stopped() {
                return Err(NoTurn::Stopped);
            }
            if deadline.is_some_and(|at| debt > at.saturating_duration_since(Instant::now())) {
                return Err(NoTurn::Late);
            }
            sleep(debt.min(RECHECK_EVERY)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_bucket_holds_one_second_however_long_it_rests() {
        let (mut level, start) = (Level::default(), Instant::now());
        level.take(1000, 1000, start);
        assert_eq!(level.debt(1000, start), Duration::ZERO);
        let later = start + 3600 * SECOND;
        level.take(3500, 1000, later);
        assert_eq!(level.debt(1000, later), 5 * SECOND / 2);
        assert_eq!(level.debt(1000, later + SECOND), 3 * SECOND / 2);
        // Another thread has read its clock earlier, and arrives later.
        assert_eq!(level.debt(1000, later), 3 * SECOND / 2);
        assert_eq!(level.debt(3000, later + SECOND), SECOND / 2);
    }

    #[test]
    fn requests_of_any_size_get_the_rate() {
        for (rate, bytes) in [(100_000, 256), (100_000, 1 << 20), (7, 256), (u64::MAX, 1 << 60)] {
            let (mut level, start) = (Level::default(), Instant::now());
            let (mut now, mut sum) = (start, 0_u128);
            while now < start + 100 * SECOND {
                level.take(bytes, rate, now);
                sum += u128::from(bytes);
                now += level.debt(rate, now);
            }
            let due = u128::from(rate) * (now - start + SECOND).as_nanos() / 1_000_000_000;
            assert!(sum.abs_diff(due) <= due / 100_000 + 1, "{rate} {bytes}: {sum}, not {due}");
        }
    }

    #[test]
    fn small_writes_pass_the_queue_only_within_their_share_of_the_rate() {
        let (bucket, start) = (Bucket::default(), Instant::now());
        bucket.set_rate(Some(1024 * SMALL_WRITE_DIVISOR));
        assert!(bucket.try_take(1 << 40));
        let passed = (0..1000).filter(|_| bucket.try_pass_queue(256)).count() as u64;
        assert!((4..4 * (2 + start.elapsed().as_secs())).contains(&passed), "{passed}");
        assert!(!in_debt_for_days().try_pass_queue(256));
    }

    fn in_debt_for_days() -> Bucket {
        let bucket = Bucket::default();
        bucket.set_rate(Some(1));
        assert!(bucket.try_take(1 << 20));
        assert!(!bucket.try_take(1));
        bucket
    }

    #[test]
    fn returned_bytes_pay_the_debt_but_do_not_overfill_the_bucket() {
        let bucket = in_debt_for_days();
        bucket.give_back(1 << 30);
        assert!(bucket.try_take(1 << 20));
        assert!(!bucket.try_take(1));
    }

    #[tokio::test]
    async fn a_wait_ends_with_its_deadline_a_stop_or_the_quota() {
        let bucket = in_debt_for_days();
        let deadline = Some(Instant::now() + 3600 * SECOND);
        assert_eq!(bucket.wait_and_take((1, 1), deadline, || false).await, Err(NoTurn::Late));
        assert_eq!(bucket.wait_and_take((1, 1), None, || true).await, Err(NoTurn::Stopped));
        let mut first = pin!(bucket.wait_and_take((1, 1), None, || false));
        assert!(first.as_mut().now_or_never().is_none());
        let behind = bucket.wait_and_take((1, 1), Some(Instant::now()), || false);
        assert_eq!(behind.await, Err(NoTurn::Late));
        bucket.set_rate(None);
        first.await.unwrap();
        bucket.set_rate(Some(1));
        assert!(bucket.try_take(1), "a new quota begins without the old debt");
    }

    #[tokio::test]
    async fn the_queue_has_a_limit_and_a_request_that_leaves_makes_room() {
        let bucket = in_debt_for_days();
        let wait = || Box::pin(bucket.wait_and_take((1, WAITING_BYTES_MAX), None, || false));
        let mut first = wait();
        assert!(first.as_mut().now_or_never().is_none());
        assert_eq!(wait().now_or_never(), Some(Err(NoTurn::QueueFull)));
        drop(first);
        assert!(wait().now_or_never().is_none());
    }
}
