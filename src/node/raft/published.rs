//! The part of a replica's Raft state that reads use without the thread of consensus.
//!
//! openraft updates its metrics after a change has taken effect. These values are raised before it does.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use prkdb_storage::bug::bug;

/// The term, the commit index and the last membership entry of a replica.
#[derive(Debug, Default)]
pub(super) struct Published {
    term: AtomicU64,
    committed: AtomicU64,
    membership: AtomicU64,
}

impl Published {
    /// Must be called before the replica votes in a term, or accepts its leader.
    pub(super) fn enter_term(&self, term: u64) {
        if self.term.fetch_max(term, SeqCst) < term {
            // The new leader may truncate that entry.
            self.membership.store(0, SeqCst);
        }
    }

    /// Makes the replica refuse all confirmations, because it may be started again and then vote.
    pub(super) fn stop(&self) {
        self.term.store(u64::MAX, SeqCst);
    }

    /// Returns whether the replica is in this term, and so has not helped to elect a later leader.
    pub(super) fn confirms(&self, term: u64) -> bool {
        let own = self.term.load(SeqCst);
        own == term || (own > term && bug!(ReadConfirmedAfterVote))
    }

    /// Must be called before this replica applies an entry, or allows another replica to apply it.
    pub(super) fn commit(&self, index: u64) {
        self.committed.fetch_max(index, SeqCst);
    }

    pub(super) fn committed(&self) -> u64 {
        self.committed.load(SeqCst)
    }

    /// Must be called before a membership entry is appended.
    pub(super) fn change_members(&self, index: u64) {
        self.membership.store(index, SeqCst);
    }

    /// Returns the index of the last membership entry that was appended during this term, or 0.
    pub(super) fn membership(&self) -> u64 {
        self.membership.load(SeqCst)
    }
}
