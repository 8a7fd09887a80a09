//! The types openraft is used with, and how they map to those of the storage engine.

use std::{fmt, io, sync::Arc};

use super::{
    membership::{Member, membership_from_bytes, membership_to_bytes},
    runtime::Runtime,
};
use openraft::{
    EntryPayload, OptionalSend, RaftTypeConfig,
    impls::{BoxedErrorSource, InlineBatch, leader_id_std},
    raft::responder::Responder,
    type_config::alias::{CommittedLeaderIdOf, EntryOf, LogIdOf, VoteOf},
};
use prkdb_storage::{
    kv::state::Applied,
    log::entry::{Entry, LogId, Payload, Vote, Write},
};

/// The types of every group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Proposal;
    type R = Response;
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = openraft::impls::Membership<u64, Member>;
    type MembershipEdit = openraft::impls::ChangeMembers<u64, Member>;
    type Payload = EntryPayload<Proposal, Self::Membership>;
    type Entry =
        openraft::Entry<<Self::LeaderId as openraft::vote::RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Once<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// A proposed entry of the sequencer.
#[derive(Clone, Debug)]
pub(super) struct Proposal(pub(super) Arc<Write>);

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0.sequencer_term, self.0.sequence)
    }
}

/// The result of applying an entry; `None` for entries without frames.
#[derive(Clone, Debug)]
pub(super) struct Response(pub(super) Option<Applied>);

/// A responder that is a closure. Dropped unanswered, it means that the outcome is unknown.
pub(super) struct Once<T>(pub(super) Box<dyn FnOnce(T) + Send>);

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for Once<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

/// Returns openraft's name of an entry.
pub(super) fn to_log_id(id: LogId) -> LogIdOf<TypeConfig> {
    openraft::LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(id.term), id.index)
}

/// Returns our name of an entry.
pub(super) fn from_log_id(id: &LogIdOf<TypeConfig>) -> LogId {
    LogId { term: **id.committed_leader_id(), index: id.index() }
}

/// Returns openraft's vote.
pub(super) fn to_vote(vote: Vote) -> VoteOf<TypeConfig> {
    if vote.is_committed {
        VoteOf::<TypeConfig>::new_committed(vote.term, vote.replica)
    } else {
        VoteOf::<TypeConfig>::new(vote.term, vote.replica)
    }
}

/// Returns our vote.
pub(super) fn from_vote(vote: &VoteOf<TypeConfig>) -> Vote {
    Vote {
        term: vote.leader_id.term,
        replica: vote.leader_id.voted_for,
        is_committed: vote.committed,
    }
}

/// Returns an entry as openraft has it; its payload is shared.
///
/// # Errors
/// A membership in the log cannot be read.
pub(super) fn to_entry(entry: &Entry) -> io::Result<EntryOf<TypeConfig>> {
    let payload = match &entry.payload {
        Payload::Blank => EntryPayload::Blank,
        Payload::Normal(write) => EntryPayload::Normal(Proposal(Arc::clone(write))),
        Payload::Membership(bytes) => EntryPayload::Membership(membership_from_bytes(bytes)?),
    };
    Ok(openraft::Entry { log_id: to_log_id(entry.id), payload })
}

/// Returns an entry as the log of a cluster has it. The log itself finds out whether it is void.
pub(super) fn from_entry(entry: EntryOf<TypeConfig>, cluster_id: [u8; 16]) -> Entry {
    let payload = match entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Normal(Proposal(write)) => Payload::Normal(write),
        EntryPayload::Membership(membership) => {
            Payload::Membership(membership_to_bytes(&membership, cluster_id))
        }
    };
    Entry { id: from_log_id(&entry.log_id), is_void: false, payload }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_and_names_of_entries_read_back() {
        for vote in [
            Vote { term: 3, replica: u64::MAX, is_committed: false },
            Vote { term: 4, replica: 2, is_committed: true },
        ] {
            assert_eq!(from_vote(&to_vote(vote)), vote);
        }
        let id = LogId { term: 2, index: 9 };
        assert_eq!(from_log_id(&to_log_id(id)), id);
    }
}
