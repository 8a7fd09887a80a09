//! Finds the voters that answer their leader, but take none of the entries that they lack.

use std::{collections::BTreeMap, time::Duration};

use crate::raft::Replica;

/// A voter is stalled after this many consecutive checks: 30 seconds. A pause of the leader counts as one check.
const CHECKS_MAX: u32 = 120;
/// After this many checks, five seconds, it already does not count for stopping another voter.
const AVAILABLE_CHECKS_MAX: u32 = 20;
/// A voter that has been silent for longer is reported as down instead, unless its node says that it runs.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The voters of a shard that lacked applied entries at the last check, by the id of the replica.
#[derive(Debug, Default)]
pub(crate) struct Stalls(BTreeMap<u64, Stall>);

#[derive(Debug)]
struct Stall {
    node: u64,
    matched: Option<u64>,
    /// The consecutive checks that have found it at `matched`.
    checks: u32,
}

impl Stalls {
    /// Records a check of the `followers` of a leader that has applied the entries up to `applied`.
    pub(super) fn check(
        &mut self,
        followers: &[Replica],
        applied: u64,
        runs: impl Fn(&Replica) -> bool,
    ) {
        let before = std::mem::take(&mut self.0);
        for replica in followers.iter().filter(|it| it.is_voter && !it.is_getting_snapshot) {
            let (node, matched) = (replica.member.node_id, replica.matched);
            // A replica does not answer its leader while a sync hangs.
            let responds = || replica.silence.is_some_and(|it| it <= SILENCE_MAX) || runs(replica);
            if matched < Some(applied) && responds() {
                let same = before.get(&replica.id).filter(|it| it.matched == matched);
                let checks = same.map_or(1, |it| it.checks.saturating_add(1));
                self.0.insert(replica.id, Stall { node, matched, checks });
            }
        }
    }

    /// Returns the nodes whose voters are stalled.
    pub(crate) fn nodes(&self) -> Vec<u64> {
        self.since(CHECKS_MAX)
    }

    /// Returns the nodes whose voters could not replace another voter now.
    pub(crate) fn unavailable(&self) -> Vec<u64> {
        self.since(AVAILABLE_CHECKS_MAX)
    }

    fn since(&self, checks: u32) -> Vec<u64> {
        self.0.values().filter(|it| it.checks >= checks).map(|it| it.node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a voter counts as stalled after `checks`, before each of which `change` is applied to it.
    fn is_stalled(checks: u32, change: impl Fn(&mut Replica)) -> bool {
        let (matched, silence) = (Some(10), Some(Duration::ZERO));
        let mut voters = [Replica { is_voter: true, matched, silence, ..Replica::default() }];
        let mut stalls = Stalls::default();
        for _ in 0..checks {
            change(&mut voters[0]);
            stalls.check(&voters, 5000, |_| false);
        }
        !stalls.nodes().is_empty()
    }

    #[test]
    fn a_silent_voter_whose_node_runs_is_first_unavailable_and_then_stalled() {
        let (matched, silence) = (Some(10), Some(2 * SILENCE_MAX));
        let voters = [Replica { is_voter: true, matched, silence, ..Replica::default() }];
        let mut stalls = Stalls::default();
        for checks in 1..=CHECKS_MAX {
            stalls.check(&voters, 11, |_| true);
            assert_eq!(stalls.unavailable().is_empty(), checks < AVAILABLE_CHECKS_MAX);
            assert_eq!(stalls.nodes().is_empty(), checks < CHECKS_MAX);
        }
    }

    #[test]
    fn only_a_voter_that_answers_and_stays_behind_is_stalled() {
        assert!(is_stalled(CHECKS_MAX, |_| {}));
        assert!(!is_stalled(CHECKS_MAX - 1, |_| {}));
        assert!(!is_stalled(CHECKS_MAX, |it| it.matched = it.matched.map(|index| index + 1)));
        assert!(!is_stalled(CHECKS_MAX, |it| it.matched = Some(5000)));
        assert!(!is_stalled(CHECKS_MAX, |it| it.silence = Some(2 * SILENCE_MAX)));
        assert!(!is_stalled(CHECKS_MAX, |it| it.is_getting_snapshot = true));
        assert!(!is_stalled(CHECKS_MAX, |it| it.is_voter = false));
    }
}
