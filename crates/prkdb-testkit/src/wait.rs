//! Waiting for a condition, with the one time limit of all tests.
#![expect(clippy::disallowed_methods, reason = "a test gives up by the clock of the machine")]

use std::time::{Duration, Instant};

/// The time after which a test takes something for stuck. It is long enough for a busy machine.
pub const TIME_LIMIT: Duration = Duration::from_secs(120);

/// Returns the pause before the next check. It grows with the wait, so a short wait ends soon and a long one leaves
/// the cores to the program under test.
fn pause(waited: Duration) -> Duration {
    (waited / 8).clamp(Duration::from_millis(1), Duration::from_millis(50))
}

/// Checks a condition until it holds, and sleeps in between. Panics after [`TIME_LIMIT`].
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < TIME_LIMIT, "waited {TIME_LIMIT:?} in vain until {what}");
        std::thread::sleep(pause(begun.elapsed()));
    }
}

/// As [`wait_until`], while the other tasks of the runtime continue.
pub async fn wait_until_async(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(pause(begun.elapsed())).await;
        }
    };
    within_limit(what, waiting).await;
}

/// Awaits a future. Panics after [`TIME_LIMIT`].
pub async fn within_limit<T>(what: &str, future: impl Future<Output = T>) -> T {
    let ended = tokio::time::timeout(TIME_LIMIT, future).await;
    ended.unwrap_or_else(|_| panic!("waited {TIME_LIMIT:?} in vain until {what}"))
}

/// Checks that something took no longer than its goal, but only if `PRKDB_CHECK_SPEED` is `1`.
///
/// `benches/figures/pauses.sh` sets that variable, on a quiet machine.
#[track_caller]
pub fn speed_goal(what: &str, took: Duration, goal: Duration) {
    let is_checked = std::env::var_os("PRKDB_CHECK_SPEED").is_some_and(|value| value == "1");
    assert!(!is_checked || took <= goal, "{what} took {took:?}, and the goal is {goal:?}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_with_the_first_check_that_holds() {
        let mut checks = 0;
        wait_until("the third check", || {
            checks += 1;
            checks == 3
        });
        assert_eq!(checks, 3);
    }
}
