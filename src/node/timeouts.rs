//! The timeouts between nodes, which grow with the election timeout.
//!
//! An operator raises `--election-timeout` for slow disks or links. A read, a join or a leadership transfer depends on
//! the same disks and links, so it needs more time as well.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// The default of `--election-timeout`.
pub(crate) const ELECTION_TIMEOUT: (Duration, Duration) =
    (Duration::from_millis(500), Duration::from_millis(800));
/// Only this much of a timeout grows. The rest of a longer timeout is for work, and not for round trips.
const GROWING_PART_MAX: Duration = Duration::from_secs(2);

/// A timeout for the response of another node, as it is with the default election timeout.
#[derive(Clone, Copy, Debug)]
pub struct PeerTimeout(Duration);

impl PeerTimeout {
    pub const fn from_secs(seconds: u64) -> Self {
        Self(Duration::from_secs(seconds))
    }

    pub const fn from_millis(millis: u64) -> Self {
        Self(Duration::from_millis(millis))
    }
}

/// Scales each [`PeerTimeout`] to the election timeout of a node.
#[derive(Debug, Default)]
pub struct Timeouts {
    /// By how many milliseconds the longest election timeout exceeds its default.
    excess_ms: AtomicU64,
}

impl Timeouts {
    /// Follows the longest election timeout from now on. One below the default shortens no timeout.
    pub(crate) fn follow(&self, longest: Duration) {
        let excess = longest.saturating_sub(ELECTION_TIMEOUT.1).as_millis();
        self.excess_ms.store(u64::try_from(excess).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Returns the value of a timeout on this node. A longer timeout stays longer, so nested timeouts keep their order.
    pub fn of(&self, PeerTimeout(usual): PeerTimeout) -> Duration {
        let excess_ms = u128::from(self.excess_ms.load(Ordering::Relaxed));
        let added_ms =
            usual.min(GROWING_PART_MAX).as_millis() * excess_ms / ELECTION_TIMEOUT.1.as_millis();
        usual + Duration::from_millis(u32::try_from(added_ms).unwrap_or(u32::MAX).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scaled_ms(longest_ms: u64) -> [u128; 3] {
        let timeouts = Timeouts::default();
        timeouts.follow(Duration::from_millis(longest_ms));
        [800, 2000, 10_000].map(|ms| timeouts.of(PeerTimeout::from_millis(ms)).as_millis())
    }

    #[test]
    fn timeouts_keep_their_values_up_to_the_default_election_timeout() {
        assert_eq!(scaled_ms(300), [800, 2000, 10_000]);
        assert_eq!(scaled_ms(800), [800, 2000, 10_000]);
    }

    #[test]
    fn timeouts_grow_with_a_longer_election_timeout() {
        assert_eq!(scaled_ms(4000), [4000, 10_000, 18_000]);
    }
}
