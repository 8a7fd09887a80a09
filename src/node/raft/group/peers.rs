//! Handles the requests of other replicas.

use futures_util::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use openraft::type_config::alias::VoteOf;
use prkdb_proto::v1;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{Group, backlog};
use crate::raft::{messages, types::TypeConfig};

pub(super) fn failed(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl Group {
    /// Returns this replica's id.
    pub(crate) fn replica(&self) -> u64 {
        self.options.own.id
    }

    /// Appends the leader's entries, and answers each request when it is synced. A request that
    /// cannot be read ends the stream, as `stop` does.
    pub(crate) fn append(
        &self,
        requests: BoxStream<'static, Result<v1::AppendRequest, Status>>,
        stop: &CancellationToken,
    ) -> impl Stream<Item = Result<v1::AppendReply, String>> + Send + 'static {
        let shard = self.options.shard;
        let requests = stream::unfold(requests, move |mut requests| async move {
            let request = requests.next().await?.ok()?;
            match messages::to_append(request) {
                Ok(request) => Some((request, requests)),
                Err(error) => {
                    tracing::warn!(shard, %error, "entries of the leader were refused");
                    None
                }
            }
        });
        // Raft reads the requests in a task of its own, which must not keep waiting after the responses have ended.
        let stop = stop.child_token();
        let stop_on_drop = stop.clone().drop_guard();
        let requests =
            Box::pin(backlog::limited(self, requests).take_until(stop.cancelled_owned()));
        let appended = self.raft.stream_append(requests).inspect(move |_| {
            let _owned = &stop_on_drop;
        });
        appended.map(|result| Ok(messages::from_appended(&result.map_err(failed)?)))
    }

    /// Answers a candidate.
    ///
    /// # Errors
    /// For a message that cannot be read; that consensus has stopped.
    pub(crate) async fn vote(&self, request: &v1::VoteRequest) -> Result<v1::VoteReply, String> {
        let mut asked = messages::to_vote_request(request).map_err(failed)?;
        if request.is_transfer {
            // A term has one leader, and its successor campaigns in the next term.
            let (own, term) = (self.own_vote().await?, asked.vote.leader_id.term);
            asked.leadership_transfer_from = (own.leader_id.term + 1 == term).then_some(own);
        }
        let answered = self.answer_candidate(asked, request.is_pre_vote).await;
        answered.map(|response| messages::from_vote_response(&response))
    }

    /// Returns this replica's vote. A request that names it overrides the lease of that leader.
    pub(super) async fn own_vote(&self) -> Result<VoteOf<TypeConfig>, String> {
        self.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(failed)
    }

    /// Takes over from the leader, if it can. Returns why not.
    ///
    /// # Errors
    /// As [`Group::vote`].
    pub(crate) async fn take_over(
        &self,
        request: &v1::TakeOverRequest,
    ) -> Result<Option<String>, String> {
        if let Some(reason) = self.reluctance().filter(|_| request.next == self.replica()) {
            return Ok(Some(reason.to_owned()));
        }
        let asked = messages::to_transfer(request).map_err(failed)?;
        let answered = self.raft.handle_transfer_leader(asked).await.map_err(failed)?;
        Ok(answered.err().map(failed))
    }
}
