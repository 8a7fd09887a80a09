//! Adapts the size of a lane's fetches to its throughput.
//!
//! A fetch or an append must end within the timeout, or it is repeated from its start. Over a slow link, or with a quota, one of the
//! largest size would never end.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

/// The bytes of the fetches of all lanes together.
const ALL_BYTES_MAX: usize = 16 << 20;
/// The bytes of a lane's first fetch, and of its smallest one.
const BYTES_MIN: usize = 1 << 20;
/// How long a fetch and the append beside it should take.
const STEP_TIME: Duration = Duration::from_secs(2);

/// The size of the next fetch from each broker.
#[derive(Debug, Default)]
pub(super) struct FetchSizes(RefCell<BTreeMap<i32, usize>>);

impl FetchSizes {
    /// Returns the size of a lane's next fetch, if there are `lanes` in all.
    pub(super) fn next(&self, broker: i32, lanes: usize) -> usize {
        let wanted = self.0.borrow().get(&broker).copied().unwrap_or(0);
        wanted.min(ALL_BYTES_MAX / lanes.max(1)).max(BYTES_MIN)
    }

    /// Records that a fetch of up to `asked` bytes has returned `received` bytes. The size grows only gradually, because a quota
    /// allows a burst, and the time of the append is known one step later.
    pub(super) fn note(&self, broker: i32, asked: usize, received: usize, time: Duration) {
        let in_step_time = received as u128 * STEP_TIME.as_micros() / time.as_micros().max(1);
        let wanted = usize::try_from(in_step_time).unwrap_or(usize::MAX).min(2 * asked);
        self.0.borrow_mut().insert(broker, wanted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the mebibytes of a lane's fetches from a backlog, at these rates in mebibytes a second.
    fn sizes(lanes: usize, rates: &[u32]) -> Vec<usize> {
        let sizes = FetchSizes::default();
        let fetch = |rate: &u32| {
            let asked = sizes.next(1, lanes);
            let time = Duration::from_secs(asked as u64 >> 20) / *rate;
            sizes.note(1, asked, asked, time);
            assert_eq!(sizes.next(2, lanes), BYTES_MIN, "another lane has its own size");
            asked >> 20
        };
        rates.iter().map(fetch).collect()
    }

    #[test]
    fn size_follows_the_throughput_within_its_limits() {
        assert_eq!(sizes(1, &[500; 6]), [1, 2, 4, 8, 16, 16]);
        assert_eq!(sizes(4, &[500; 4]), [1, 2, 4, 4]);
        assert_eq!(sizes(64, &[500; 2]), [1, 1]);
        assert_eq!(sizes(1, &[1; 4]), [1, 2, 2, 2]);
        assert_eq!(sizes(1, &[500, 500, 500, 2, 2]), [1, 2, 4, 8, 4]);
    }

    #[test]
    fn fetch_that_has_failed_is_followed_by_the_smallest_one() {
        let sizes = FetchSizes::default();
        sizes.note(1, ALL_BYTES_MAX, ALL_BYTES_MAX, Duration::ZERO);
        assert_eq!(sizes.next(1, 1), ALL_BYTES_MAX);
        sizes.note(1, ALL_BYTES_MAX, 0, Duration::from_secs(10));
        assert_eq!(sizes.next(1, 1), BYTES_MIN);
    }
}
