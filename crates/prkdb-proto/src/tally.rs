//! Counts the available voters of a shard. Nodes and commands decide by this count whether a shard keeps its quorum.

use crate::v1::{ShardVoter, ShardVoters};

/// A tolerance is computed from the subsets of at most this many voters. No shard has that many.
const SUBSET_VOTERS_MAX: usize = 12;

/// Returns how many of a shard's voters are a quorum.
#[doc(hidden)]
pub const fn quorum_of(all: usize) -> usize {
    all / 2 + 1
}

/// Returns whether `count` of `all` voters are a quorum.
#[doc(hidden)]
pub const fn is_quorum(count: usize, all: usize) -> bool {
    count >= quorum_of(all)
}

/// How many voters of a shard are available, and reach each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tally {
    /// Each available voter, and how many available voters it reaches, including itself.
    reached: Vec<(u64, usize)>,
    all: usize,
    /// Why the other counted voters are unavailable, each as "; node 2 is drained".
    faults: String,
}

fn is_linked(one: &ShardVoter, other: &ShardVoter) -> bool {
    !one.unlinked.contains(&other.node) && !other.unlinked.contains(&one.node)
}

impl ShardVoters {
    /// Counts the voters without a fault among those that remain. A quorum is a majority of `all`, and one of its voters must
    /// reach the others, because it has to lead them.
    #[doc(hidden)]
    pub fn tally(&self, all: usize, remains: impl Fn(u64) -> bool) -> Tally {
        let remaining = self.voters.iter().filter(|it| remains(it.node));
        let (available, faulty): (Vec<_>, Vec<_>) = remaining.partition(|it| it.fault.is_empty());
        let mut faults: Vec<_> =
            faulty.iter().map(|it| format!("; node {} {}", it.node, it.fault)).collect();
        let mut reached = Vec::new();
        for one in &available {
            let (linked, unlinked): (Vec<&ShardVoter>, Vec<_>) =
                available.iter().partition(|other| is_linked(one, other));
            reached.push((one.node, linked.len()));
            faults.extend(unlinked.iter().filter(|other| one.node < other.node).map(|other| {
                format!("; the link between nodes {} and {} is broken", one.node, other.node)
            }));
        }
        Tally { reached, all, faults: faults.concat() }
    }

    /// Returns how many more voters may fail, whichever they are.
    #[doc(hidden)]
    pub fn tolerance(&self) -> usize {
        let all = self.voters.len();
        let is_fatal = |failed: &usize| {
            let has_failed = |(place, _): &(usize, _)| failed >> place & 1 == 1;
            let voters = self.voters.iter().take(SUBSET_VOTERS_MAX).enumerate();
            let failed: Vec<u64> = voters.filter(has_failed).map(|(_, it)| it.node).collect();
            !self.tally(all, |node| !failed.contains(&node)).has_quorum()
        };
        let fatal = (0..1_usize << all.min(SUBSET_VOTERS_MAX)).filter(is_fatal);
        fatal.map(|failed| failed.count_ones().saturating_sub(1) as usize).min().unwrap_or(0)
    }
}

impl Tally {
    /// Returns the available voters that reach a quorum.
    pub fn possible_leaders(&self) -> impl Iterator<Item = u64> {
        self.reached.iter().filter(|(_, count)| is_quorum(*count, self.all)).map(|(node, _)| *node)
    }

    /// Returns whether the available voters can elect a leader, and commit its entries.
    pub fn has_quorum(&self) -> bool {
        self.possible_leaders().next().is_some()
    }

    /// Describes a missing quorum, as in "1 of 3 voters `are` available, which is not a quorum; node 2 is drained".
    pub fn shortfall(&self, are: &str) -> Option<String> {
        let Self { reached, all, faults } = self;
        let available = reached.iter().map(|(_, count)| *count).max().unwrap_or(0);
        (!self.has_quorum()).then(|| {
            format!("{available} of {all} voters {are} available, which is not a quorum{faults}")
        })
    }
}
