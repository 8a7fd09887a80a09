//! Finds out whether the copy of a moving partition gains on its source.

use std::time::Duration;

use tokio::time::Instant;

/// The time over which the backlog must shrink.
const WINDOW: Duration = Duration::from_secs(10);

/// The offsets that the copy of a move lacks.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The partition in frames that is being copied, and its backlog at the start of the window.
    start: Option<(u32, u64, Instant)>,
    /// The backlog at the end of the last window, unless it has shrunk in that.
    lasting: Option<u64>,
}

impl Backlog {
    /// Notes the backlog after a step. 0 means that it is not known.
    pub(super) fn note(&mut self, partition: u32, offsets: u64, now: Instant) {
        if offsets == 0 {
            return;
        }
        match self.start.filter(|(copied, ..)| *copied == partition) {
            Some((_, _, at)) if now - at < WINDOW => return,
            start => {
                self.lasting = start.filter(|(_, before, _)| offsets >= *before).map(|_| offsets);
            }
        }
        self.start = Some((partition, offsets, now));
    }

    /// Returns the backlog, if the copy does not gain on its source.
    pub(super) fn lasting(&self) -> Option<u64> {
        self.lasting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_reported_while_it_does_not_shrink_over_a_window() {
        let (mut backlog, start) = (Backlog::default(), Instant::now());
        for (second, partition, offsets, expected) in [
            (0, 7, 100, None),
            (9, 7, 500, None),
            (10, 7, 99, None),
            (20, 7, 0, None),
            (21, 7, 99, Some(99)),
            (22, 7, 50, Some(99)),
            (31, 7, 50, None),
            (41, 8, 900, None),
            (51, 8, 901, Some(901)),
        ] {
            backlog.note(partition, offsets, start + Duration::from_secs(second));
            assert_eq!(backlog.lasting(), expected, "at second {second}");
        }
    }
}
