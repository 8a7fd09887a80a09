//! Tells from the arrival of responses whether a leader is partitioned from its quorum.
//!
//! The messages of such a leader may still arrive, and each of them postpones the election. So it sends only probes until a
//! quorum responds again. Raft's lease cannot decide this, because it counts from the request, and only one heartbeat is in
//! flight: on a link with a round trip of half the lease, it expires although every heartbeat gets its response.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
    time::Duration,
};

use prkdb_driver::signal::lock;
use prkdb_proto::tally::is_quorum;
use tokio::time::Instant;

/// When the other replicas of a shard last responded to a heartbeat, a probe or a request for a vote.
#[derive(Debug)]
pub(super) struct Responses {
    own: u64,
    /// How long a response counts: the longest election timeout.
    pub(super) lease: Duration,
    arrivals: Mutex<BTreeMap<u64, Instant>>,
}

impl Responses {
    pub(super) fn new(own: u64, lease: Duration) -> Self {
        Self { own, lease, arrivals: Mutex::default() }
    }

    pub(super) fn note(&self, replica: u64) {
        let (mut arrivals, now) = (lock(&self.arrivals), Instant::now());
        if arrivals.insert(replica, now).is_none() {
            arrivals.retain(|_, at| now - *at < self.lease);
        }
    }

    /// Returns whether a quorum of each set of voters has responded within the lease.
    pub(super) fn have_quorum(&self, voter_sets: &[BTreeSet<u64>]) -> bool {
        let arrivals = lock(&self.arrivals);
        let counts = |voter: &&u64| {
            **voter == self.own || arrivals.get(voter).is_some_and(|at| at.elapsed() < self.lease)
        };
        voter_sets
            .iter()
            .all(|voters| is_quorum(voters.iter().filter(counts).count(), voters.len()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_set_of_voters_needs_a_quorum_of_responses_within_the_lease() {
        let (responses, half) = (Responses::new(1, Duration::from_secs(2)), Duration::from_secs(1));
        let (old, new) = (BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5]));
        let found = || {
            [vec![old.clone()], vec![old.clone(), new.clone()]].map(|it| responses.have_quorum(&it))
        };
        assert!(responses.have_quorum(&[BTreeSet::from([1])]));
        responses.note(4);
        assert_eq!(found(), [false, false]);
        advance(half).await;
        responses.note(3);
        assert_eq!(found(), [true, true]);
        advance(half).await;
        assert_eq!(found(), [true, false]);
        advance(half).await;
        assert_eq!(found(), [false, false]);
    }
}
