//! The number of a fence, and the offsets and leader epochs that follow from it.
//!
//! The surviving state cannot know which offsets the lost state has used, so the number comes from the clock (decision 0023).

use prkdb_storage::{
    bug::bug,
    sequencer::{JUMP_OFFSET_MIN, RECOVERY_GAP},
};
use tracing::warn;

/// 2026-01-01T00:00:00Z. Numbers are microseconds since this time.
const ORIGIN_MS: i64 = 1_767_225_600_000;

/// Returns the number of a new fence. `previous` is the highest number that the surviving state knows.
pub(crate) fn next_number(previous: u64, wall_ms: i64) -> u64 {
    let elapsed_ms = u64::try_from(wall_ms.saturating_sub(ORIGIN_MS)).unwrap_or(0);
    let (now, previous) = (elapsed_ms.saturating_mul(1000), previous.max(JUMP_OFFSET_MIN));
    if now > previous && !bug!(RewindIgnoresClock) {
        return now;
    }
    warn!(
        wall_ms,
        previous,
        "the clock is wrong, or was ahead at an earlier recovery: offsets that only the lost nodes have used may be reused"
    );
    previous.saturating_add(2 * RECOVERY_GAP)
}

/// Returns the offset at which a partition continues under a fence, unless the partition ends beyond it.
pub(crate) fn offset_after(number: u64) -> u64 {
    // Versions before 0.1.7 numbered their fences from 1.
    if number < JUMP_OFFSET_MIN { number.saturating_mul(2 * RECOVERY_GAP) } else { number }
}

/// Returns the lowest leader epoch after a fence, which is its time in seconds.
pub(crate) fn min_epoch(number: u64) -> u32 {
    if bug!(RewindKeepsEpochs) { 0 } else { u32::try_from(number / 1_000_000).unwrap_or(u32::MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MS: i64 = 365 * 86_400_000;

    #[test]
    fn the_number_is_the_time_whatever_the_survivors_know() {
        for previous in [0, 3, JUMP_OFFSET_MIN + 5] {
            let number = next_number(previous, ORIGIN_MS + YEAR_MS);
            assert_eq!((offset_after(number), min_epoch(number)), (31_536_000_000_000, 31_536_000));
        }
    }

    #[test]
    fn the_number_rises_if_the_clock_is_behind() {
        let previous = next_number(0, ORIGIN_MS + YEAR_MS);
        for wall_ms in [i64::MIN, 0, ORIGIN_MS + YEAR_MS] {
            assert_eq!(next_number(previous, wall_ms), previous + 2 * RECOVERY_GAP);
            assert!(next_number(0, wall_ms) > JUMP_OFFSET_MIN);
        }
    }

    #[test]
    fn the_fences_of_older_versions_keep_their_offsets_and_epochs() {
        assert_eq!([0, 1, 2].map(offset_after), [0, 200_000_000_000, 400_000_000_000]);
        assert_eq!(min_epoch(2), 0);
    }
}
