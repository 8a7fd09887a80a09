//! Gaps: the ranges of offsets that a restore, a recovery or the reuse of a name skips, so that no offset is used twice.
//!
//! The log stores a gap as a run of aborted offsets, so only its size tells it from an aborted transaction.

use std::ops::Range;

/// The unit of a gap that does not come from the clock: a million records per second for more than a day.
pub const RECOVERY_GAP: u64 = 100_000_000_000;
/// The smallest run of aborted offsets that counts as a gap. Two rewinds that are a second apart leave this many.
pub const GAP_MIN: u64 = 1_000_000;
/// The smallest target of a jump. Older versions cannot read a jump, so skipping to such an offset needs feature level 9.
pub const JUMP_OFFSET_MIN: u64 = 10_000_000_000_000;

/// Returns whether a run of aborted offsets is a gap.
pub fn is_gap(aborted: Range<u64>) -> bool {
    aborted.end.saturating_sub(aborted.start) >= GAP_MIN
}

/// Returns whether an offset is so high that a jump must have preceded it.
pub fn is_after_jump(offset: u64) -> bool {
    offset >= JUMP_OFFSET_MIN
}

/// Returns whether offsets without records are a gap, for a reader that does not know whether they are aborted. Compaction
/// can leave a hole as long as a gap, so the hole must also end after a jump.
pub fn is_jump(hole: Range<u64>) -> bool {
    is_after_jump(hole.end) && is_gap(hole)
}
