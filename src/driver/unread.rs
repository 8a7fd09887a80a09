//! Decides when a log is written past the page cache: while it grows fast, and nobody reads it.

use std::time::Duration;

/// A log must grow by so many full segments without a reader. A consumer that is behind by less finds all in memory.
const UNREAD_SEGMENTS: u64 = 8;
/// It must do so within this time: 64 MiB/s with segments of the default size. Below that, the page cache costs little.
const UNREAD_TIME_MAX: Duration = Duration::from_secs(32);

/// The growth of a log since it was last read.
#[derive(Debug)]
pub(super) struct Unread {
    bytes_min: u64,
    /// When the count of `bytes` began; `None` before the first group.
    since: Option<Duration>,
    bytes: u64,
    is_direct: bool,
}

impl Unread {
    pub(super) fn new(segment_bytes: u64) -> Self {
        let bytes_min = segment_bytes.saturating_mul(UNREAD_SEGMENTS);
        Self { bytes_min, since: None, bytes: 0, is_direct: false }
    }

    /// Counts a group, and returns whether it goes past the page cache.
    pub(super) fn count(&mut self, bytes: u64, has_reader: bool, now: Duration) -> bool {
        let is_fast = self.since.is_some_and(|since| now.saturating_sub(since) <= UNREAD_TIME_MAX);
        if has_reader || !is_fast || self.bytes >= self.bytes_min {
            self.is_direct = is_fast && !has_reader;
            (self.since, self.bytes) = (Some(now), 0);
        }
        self.bytes += bytes;
        self.is_direct
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many groups of one segment go directly, with one group every `step` seconds.
    fn direct(unread: &mut Unread, seconds: std::ops::Range<u64>, step: usize) -> usize {
        seconds
            .step_by(step)
            .filter(|at| unread.count(100, false, Duration::from_secs(*at)))
            .count()
    }

    #[test]
    fn only_a_log_that_grows_fast_without_a_reader_is_written_directly() {
        let unread = &mut Unread::new(100);
        assert_eq!(direct(unread, 0..1000, 5), 0, "too slow");
        let unread = &mut Unread::new(100);
        assert_eq!(direct(unread, 30..38, 1), 0);
        assert_eq!(direct(unread, 38..138, 1), 100);
        assert!(!unread.count(100, true, Duration::from_secs(138)));
        assert_eq!(direct(unread, 139..146, 1), 0, "the reader may only have paused");
        assert_eq!(direct(unread, 146..150, 1), 4);
        assert_eq!(direct(unread, 200..208, 1), 0, "a new burst");
    }
}
