//! Counts the available voters of a shard. Nodes and commands decide by this count whether a shard keeps its quorum.

use crate::v1::ShardVoters;

/// How many voters of a shard are available.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tally {
    available: usize,
    all: usize,
    /// Why the other counted voters are unavailable, each as "; node 2 is drained".
    faults: String,
}

impl ShardVoters {
    /// Counts the voters without a fault among those that remain. A quorum is a majority of `all`.
    #[doc(hidden)]
    pub fn tally(&self, all: usize, remains: impl Fn(u64) -> bool) -> Tally {
        let remaining = self.voters.iter().filter(|it| remains(it.node));
        let (available, faulty): (Vec<_>, Vec<_>) = remaining.partition(|it| it.fault.is_empty());
        let faults: Vec<_> =
            faulty.iter().map(|it| format!("; node {} {}", it.node, it.fault)).collect();
        Tally { available: available.len(), all, faults: faults.concat() }
    }
}

impl Tally {
    /// Returns how many more voters may fail; `None` if the available voters are not a quorum.
    pub fn spare(&self) -> Option<usize> {
        self.available.checked_sub(self.all / 2 + 1)
    }

    /// Describes a missing quorum, as in "1 of 3 voters `are` available, which is not a quorum; node 2 is drained".
    pub fn shortfall(&self, are: &str) -> Option<String> {
        let Self { available, all, faults } = self;
        self.spare().is_none().then(|| {
            format!("{available} of {all} voters {are} available, which is not a quorum{faults}")
        })
    }
}
