//! Finds the voters that run, but store none of the entries that they lack. The leader may be one of them.

use std::collections::BTreeMap;

use prkdb_proto::tally::is_quorum;

use crate::{health::STALLED_SILENCE_MAX, raft::Replica};

/// A voter is stalled after this many consecutive checks: 30 seconds. A pause of the leader counts as one check.
const CHECKS_MAX: u32 = 120;
/// After this many checks, five seconds, it already does not count for stopping another voter.
const AVAILABLE_CHECKS_MAX: u32 = 20;

/// The voters of a shard that lacked entries at the last check of its leader.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    /// The followers that lacked applied entries, by the id of the replica.
    followers: BTreeMap<u64, Stall>,
    /// The leader, if it had not synced all its entries.
    leader: Option<Stall>,
    /// The followers that had more entries than the leader had synced were a quorum.
    is_quorum_ahead: bool,
}

#[derive(Debug)]
struct Stall {
    node: u64,
    matched: Option<u64>,
    /// The consecutive checks that have found it at `matched`.
    checks: u32,
}

impl Stall {
    fn of(replica: &Replica, before: Option<&Self>) -> Self {
        let same = before.filter(|it| it.matched == replica.matched);
        let checks = same.map_or(1, |it| it.checks.saturating_add(1));
        Self { node: replica.member.node_id, matched: replica.matched, checks }
    }
}

impl Stalls {
    /// Records a check of the `followers` of a leader that has applied the entries up to `applied`.
    pub(super) fn check(
        &mut self,
        followers: &[Replica],
        applied: u64,
        runs: impl Fn(&Replica) -> bool,
    ) {
        let before = std::mem::take(&mut self.followers);
        for replica in followers.iter().filter(|it| it.is_voter && !it.is_getting_snapshot) {
            // A replica does not answer its leader while a sync hangs.
            let responds =
                || replica.silence.is_some_and(|it| it <= STALLED_SILENCE_MAX) || runs(replica);
            if replica.matched < Some(applied) && responds() {
                self.followers.insert(replica.id, Stall::of(replica, before.get(&replica.id)));
            }
        }
    }

    /// Records a check of a `leader` that has appended the entries up to `appended`.
    pub(super) fn check_leader(
        &mut self,
        leader: Option<&Replica>,
        followers: &[Replica],
        appended: u64,
    ) {
        let leader = leader.filter(|it| it.matched < Some(appended));
        self.leader = leader.map(|it| Stall::of(it, self.leader.as_ref()));
        let others = || followers.iter().filter(|it| it.is_voter);
        let voters = others().count() + 1;
        self.is_quorum_ahead = leader.is_some_and(|leader| {
            is_quorum(others().filter(|it| it.matched > leader.matched).count(), voters)
        });
    }

    /// Returns whether the leader holds up writes that the other voters could commit without it.
    pub(crate) fn is_leader_overtaken(&self) -> bool {
        self.is_quorum_ahead
            && self.leader.as_ref().is_some_and(|it| it.checks >= AVAILABLE_CHECKS_MAX)
    }

    /// Returns the nodes whose followers are stalled.
    pub(crate) fn nodes(&self) -> Vec<u64> {
        let stalled = self.followers.values().filter(|it| it.checks >= CHECKS_MAX);
        stalled.map(|it| it.node).collect()
    }

    /// Returns the nodes whose voters could not replace another voter now.
    pub(crate) fn unavailable(&self) -> Vec<u64> {
        let all = self.followers.values().chain(&self.leader);
        all.filter(|it| it.checks >= AVAILABLE_CHECKS_MAX).map(|it| it.node).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
        let (matched, silence) = (Some(10), Some(2 * STALLED_SILENCE_MAX));
        let voters = [Replica { is_voter: true, matched, silence, ..Replica::default() }];
        let mut stalls = Stalls::default();
        for checks in 1..=CHECKS_MAX {
            stalls.check(&voters, 11, |_| true);
            assert_eq!(stalls.unavailable().is_empty(), checks < AVAILABLE_CHECKS_MAX);
            assert_eq!(stalls.nodes().is_empty(), checks < CHECKS_MAX);
        }
    }

    #[test]
    fn a_leader_is_overtaken_only_if_it_stands_still_behind_a_quorum() {
        let voter = |index| Replica { is_voter: true, matched: Some(index), ..Replica::default() };
        let is_overtaken = |checks, step, followers: &[u64]| {
            let followers: Vec<_> = followers.iter().copied().map(voter).collect();
            let mut stalls = Stalls::default();
            for check in 0..checks {
                stalls.check_leader(Some(&voter(10 + u64::from(check) * step)), &followers, 99);
            }
            stalls.is_leader_overtaken()
        };
        assert!(is_overtaken(AVAILABLE_CHECKS_MAX, 0, &[11, 99]));
        assert!(!is_overtaken(AVAILABLE_CHECKS_MAX - 1, 0, &[11, 99]));
        assert!(!is_overtaken(AVAILABLE_CHECKS_MAX, 1, &[99, 99]));
        assert!(!is_overtaken(AVAILABLE_CHECKS_MAX, 0, &[10, 99]));
        assert!(!is_overtaken(AVAILABLE_CHECKS_MAX, 0, &[99]));
    }

    #[test]
    fn only_a_voter_that_answers_and_stays_behind_is_stalled() {
        assert!(is_stalled(CHECKS_MAX, |_| {}));
        assert!(!is_stalled(CHECKS_MAX - 1, |_| {}));
        assert!(!is_stalled(CHECKS_MAX, |it| it.matched = it.matched.map(|index| index + 1)));
        assert!(!is_stalled(CHECKS_MAX, |it| it.matched = Some(5000)));
        assert!(!is_stalled(CHECKS_MAX, |it| it.silence = Some(2 * STALLED_SILENCE_MAX)));
        assert!(!is_stalled(CHECKS_MAX, |it| it.is_getting_snapshot = true));
        assert!(!is_stalled(CHECKS_MAX, |it| it.is_voter = false));
    }
}
