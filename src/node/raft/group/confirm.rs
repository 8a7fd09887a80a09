//! Confirms a leader's term for reads, without the thread of consensus on either side.
//!
//! A confirmation is a heartbeat that has only a ballot, on a stream whose opening message has a ballot too. Nodes before
//! version 0.1.6 pass it to Raft, which gives the same response, so it does not need a feature level.

use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use openraft_rt::WatchReceiver as _;
use prkdb_proto::v1;
use tokio::sync::Mutex;
use tonic::{Status, Streaming};

use super::{Group, Leadership};
use crate::raft::{
    confirmers::{ConfirmationNetwork, Confirmers},
    messages,
};

/// The leader's side of confirmations.
pub(super) struct Confirming {
    network: Box<dyn ConfirmationNetwork>,
    /// The followers, with the term and the index of the membership for which they were chosen.
    open: Mutex<Option<((u64, u64), Confirmers)>>,
}

impl Confirming {
    pub(super) fn new(network: impl ConfirmationNetwork) -> Self {
        Self { network: Box::new(network), open: Mutex::default() }
    }
}

impl Group {
    /// Returns this leader's term and its read index, after a quorum has confirmed the term. `None` means that Raft must
    /// decide: the term has only begun, the members are changing, another round is running, or this round has failed.
    ///
    /// It has no timeout of its own. Cancel safety: the next round ignores the responses to this one.
    pub(super) async fn confirm_leadership(&self) -> Option<(u64, u64)> {
        let Leadership::Leading(term) = self.leadership() else { return None };
        let published = &self.links.published;
        let index = published.committed();
        let stored = Arc::clone(&self.metrics.borrow_watched().membership_config);
        let version = stored.log_id().as_ref()?.index;
        let [voters] = stored.membership().get_joint_config().as_slice() else { return None };
        let own = self.replica();
        if !(published.membership()..=index).contains(&version) || !voters.contains(&own) {
            return None;
        }
        let mut open = self.confirming.open.try_lock().ok()?;
        open.take_if(|(chosen_for, _)| *chosen_for != (term, version));
        let (_, confirmers) = open.get_or_insert_with(|| {
            let ballot = v1::Ballot { term, replica: own, is_committed: true };
            let followers = voters.iter().filter(|id| **id != own).map(|id| {
                let member = stored.membership().get_node(id).expect("a voter is a member");
                self.confirming.network.confirmations(*id, member, ballot)
            });
            ((term, version), Confirmers::new(followers))
        });
        if !confirmers.round().await {
            *open = None;
            return None;
        }
        // The leader is a part of the quorum.
        published.confirms(term).then_some((term, index))
    }

    /// Makes the next round open new streams, because these may belong to connections that have been given up.
    pub(super) fn forget_confirmers(&self) {
        if let Ok(mut open) = self.confirming.open.try_lock() {
            *open = None;
        }
    }

    /// Responds to a leader's requests for confirmations. A refusal ends the stream.
    pub(crate) fn confirm(
        self: &Arc<Self>,
        requests: Streaming<v1::AppendRequest>,
    ) -> impl Stream<Item = Result<v1::AppendReply, Status>> + Send + use<> {
        // An idle stream must not keep the files of a removed replica open.
        let group = Arc::downgrade(self);
        requests.map(move |request| match (group.upgrade(), request?.ballot) {
            (Some(group), Some(leader)) if group.links.published.confirms(leader.term) => {
                Ok(messages::from_appended(&Ok(None)))
            }
            _ => Err(Status::unavailable("the replica has stopped, or is in another term")),
        })
    }
}
