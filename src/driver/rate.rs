//! How fast a log grows, and in how large groups.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// How fast a log grows, over windows of a tenth of a second or more.
#[derive(Debug, Default)]
pub(super) struct AppendRate {
    since: Duration,
    bytes_then: u64,
    pub(super) bytes_per_second: u64,
}

/// A shorter window would contain at most one group.
const RATE_WINDOW: Duration = Duration::from_millis(100);

impl AppendRate {
    pub(super) fn sample(&mut self, now: Duration, bytes: u64) {
        let elapsed = now.saturating_sub(self.since);
        if elapsed < RATE_WINDOW {
            return;
        }
        let grown = u128::from(bytes.saturating_sub(self.bytes_then));
        (self.since, self.bytes_then) = (now, bytes);
        let rate = grown * 1000 / elapsed.as_millis().max(1);
        self.bytes_per_second = u64::try_from(rate).unwrap_or(u64::MAX);
    }
}

/// From this size on, writing a group takes so long that an update of the file's metadata adds little to its sync.
const LARGE_GROUP_BYTES: u64 = 64 << 10;
/// The number of groups that dominate the average.
const RECENT_GROUPS: u64 = 16;

/// The moving average of the sizes of a log's groups. Only the flusher adds to it.
#[derive(Debug, Default)]
pub(super) struct GroupSizes(AtomicU64);

impl GroupSizes {
    pub(super) fn add(&self, bytes: u64) {
        // One huge group must not outweigh many small ones.
        let bytes = bytes.min(4 * LARGE_GROUP_BYTES);
        let earlier = self.0.load(Ordering::Relaxed) * (RECENT_GROUPS - 1);
        self.0.store((earlier + bytes).div_ceil(RECENT_GROUPS), Ordering::Relaxed);
    }

    pub(super) fn are_large(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= LARGE_GROUP_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_large_during_a_load_but_not_after_one_large_value() {
        let sizes = GroupSizes::default();
        let are_large_after = |count, bytes| {
            (0..count).for_each(|_| sizes.add(bytes));
            sizes.are_large()
        };
        assert!(!are_large_after(1, 8 << 20));
        assert!(!are_large_after(200, LARGE_GROUP_BYTES / 2));
        assert!(are_large_after(200, LARGE_GROUP_BYTES));
        assert!(are_large_after(10, 1 << 20));
        assert!(are_large_after(2, 72), "a pause of the load writes a SYNC entry");
        assert!(!are_large_after(30, 200));
    }

    #[test]
    fn two_jobs_in_a_row_see_the_same_rate() {
        let mut rate = AppendRate::default();
        let at = Duration::from_millis;
        rate.sample(at(1000), 0);
        rate.sample(at(1200), 100 << 20);
        assert_eq!(rate.bytes_per_second, 500 << 20);
        rate.sample(at(1201), 100 << 20);
        assert_eq!(rate.bytes_per_second, 500 << 20, "a millisecond of silence is not calm");
        rate.sample(at(1400), 100 << 20);
        assert_eq!(rate.bytes_per_second, 0);
    }
}
