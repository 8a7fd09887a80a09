//! Detects a replica that cannot write its next entry because the disk is full.
//!
//! Such a replica cannot recover through a drop or a truncation, because it would have to write the earlier entries first.

/// A replica is blocked after this many consecutive checks: 5 seconds. Until then, its own cleaning may still free space.
const CHECKS_MAX: u32 = 20;

/// Counts the consecutive checks that have found a full replica waiting at the same entry.
#[derive(Debug, Default)]
pub(super) struct Blockage {
    applied: u64,
    checks: u32,
}

impl Blockage {
    /// Records a check of a replica with these last applied and appended entries. Returns whether it is blocked.
    pub(super) fn check(&mut self, is_full: bool, applied: u64, appended: u64) -> bool {
        let is_waiting = is_full && applied < appended && applied == self.applied;
        self.checks = if is_waiting { self.checks.saturating_add(1) } else { 0 };
        self.applied = applied;
        self.checks >= CHECKS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_blocked(state: impl Fn(u64) -> (bool, u64, u64)) -> bool {
        let mut blockage = Blockage::default();
        let mut checks = (0..=u64::from(CHECKS_MAX)).map(state);
        checks.any(|(is_full, applied, appended)| blockage.check(is_full, applied, appended))
    }

    #[test]
    fn a_replica_is_blocked_only_if_it_is_full_has_entries_waiting_and_makes_no_progress() {
        assert!(is_blocked(|_| (true, 7, 9)));
        assert!(!is_blocked(|_| (false, 7, 9)));
        assert!(!is_blocked(|_| (true, 9, 9)));
        assert!(!is_blocked(|check| (true, check / 2, 99)));
    }
}
