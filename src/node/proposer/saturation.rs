//! Whether the node is short of processor time, judged by how long writes wait for a proposer that is ready for them.

use std::time::Duration;

/// A thread that finds a free processor wakes up in a fraction of this time.
const SATURATED_DELAY: Duration = Duration::from_micros(200);
/// Longer delays count as this one, so that a single pause of the process is no saturation.
const DELAY_MAX: Duration = Duration::from_millis(1);
/// The mean follows each delay by this fraction of their difference.
const SMOOTHING: u32 = 16;

/// The moving mean of the delays.
#[derive(Debug)]
pub(super) struct Saturation(Duration);

impl Saturation {
    /// A term begins saturated: the writes that have waited for a leader arrive together.
    pub(super) fn new() -> Self {
        Self(DELAY_MAX)
    }

    pub(super) fn note(&mut self, delay: Duration) {
        self.0 = (self.0 * (SMOOTHING - 1) + delay.min(DELAY_MAX)) / SMOOTHING;
    }

    pub(super) fn is_reached(&self) -> bool {
        self.0 >= SATURATED_DELAY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_delays_are_saturation() {
        let mut saturation = Saturation::new();
        let mut after = |count, micros| {
            (0..count).for_each(|_| saturation.note(Duration::from_micros(micros)));
            saturation.is_reached()
        };
        assert!(!after(40, 50));
        assert!(!after(1, 60_000_000));
        assert!(after(40, 400));
        assert!(after(1, 0));
        assert!(!after(40, 50));
    }
}
