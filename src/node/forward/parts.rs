//! Reads of shards that this node lacks. It asks a node that has one for that shard's *part* of the answer, by the same call
//! and in the name of the same caller. A part is never passed on again.

use std::{pin::Pin, sync::Arc};

use futures_util::{Stream, StreamExt as _, stream};
use prkdb_proto::v1::{self, admin_client::AdminClient, groups_client::GroupsClient};
use prkdb_storage::bug::bug;
use prkdb_types::ErrorCode;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status, Streaming, metadata::MetadataValue};

use super::{connect, failure_of, is_of_transport, lost};
use crate::{
    context::Context,
    fence::Channel,
    outcome::{Failure, of_a_read, to_status},
    placement::Leader,
    router::Route,
    timeouts::PeerTimeout,
};

/// The header of a call for one shard's part.
const HEADER: &str = "prkdb-part";
/// How long another node may take to begin its answer. The client then tries again, and finds the next leader.
const ANSWER_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(5);

/// The replies of another node.
pub type PartReplies<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The part of an answer that one shard has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    pub shard: u32,
    /// The id and the version of the collection's row by which the asking node has divided the read; zeros for none.
    row: (u32, u64),
}

impl Part {
    /// Returns the part of a read that is not about one collection.
    pub fn whole(shard: u32) -> Self {
        Self { shard, row: (0, 0) }
    }

    pub(crate) fn of(route: &Route, shard: u32) -> Self {
        Self { shard, row: (route.collection.id, route.collection.version) }
    }

    /// Returns the part that a request asks for, if it names one.
    pub(crate) fn asked<T>(request: &Request<T>) -> Option<Self> {
        let mut numbers = request.metadata().get(HEADER)?.to_str().ok()?.split(' ');
        let shard = numbers.next()?.parse().ok()?;
        Some(Self { shard, row: (numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?) })
    }
}

impl Context {
    /// Returns whether a shard belongs to what the caller asks for.
    pub fn covers(&self, shard: u32) -> bool {
        self.part.is_none_or(|part| part.shard == shard)
    }

    /// Returns whether the answer has to be gathered from other nodes, too.
    ///
    /// # Errors
    /// [`ErrorCode::NoLeader`] if a part is asked for by another version of the route: partitions may have moved between
    /// the two, and the parts together would lack them.
    pub(crate) fn must_gather(
        &self,
        route: &Route,
        mut shards: impl Iterator<Item = u32>,
    ) -> Result<bool, Failure> {
        match self.part {
            None => {
                let here = self.node.shards();
                Ok(shards.any(|shard| here.get(shard).is_none() && here.has_row(shard)))
            }
            Some(part) if part == Part::of(route, part.shard) || bug!(PartOfAnyRoute) => Ok(false),
            Some(_) => {
                let message = format!("collection '{}' is being changed", route.collection.name);
                Err(Failure::new(ErrorCode::NoLeader, message))
            }
        }
    }

    /// Returns the context of one part of this call, for a shard that runs here.
    pub(crate) fn for_part(&self, part: Part) -> Self {
        let mut context = self.clone();
        context.part = Some(part);
        context
    }

    fn part_request<T>(&self, Part { shard, row: (id, version) }: Part, message: T) -> Request<T> {
        let mut request = self.forwarded(Request::new(message));
        let header = MetadataValue::try_from(format!("{shard} {id} {version}"));
        request.metadata_mut().insert(HEADER, header.expect("digits are valid in a header"));
        request
    }

    /// Asks another node for a part that fits into one message.
    pub(crate) async fn ask_part<Q, R>(
        &self,
        (holder, part): (&Leader, Part),
        message: Q,
        call: impl AsyncFnOnce(Channel, Request<Q>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        let call = call(connect(&self.node, holder)?, self.part_request(part, message));
        answer_by(
            self.deadline.min(Instant::now() + self.node.timeouts().of(ANSWER_TIME_MAX)),
            holder,
            call,
        )
        .await
    }

    /// Asks another node for a part that is a stream.
    pub(crate) async fn open_part<Q, R: 'static>(
        &self,
        (holder, part): (&Leader, Part),
        message: Q,
        call: impl AsyncFnOnce(Channel, Request<Q>) -> Result<Response<Streaming<R>>, Status>,
    ) -> Result<PartReplies<R>, Failure> {
        let deadline = self.deadline.min(Instant::now() + self.node.timeouts().of(ANSWER_TIME_MAX));
        let replies = self.open_part_by(deadline, (holder, part), message, call).await?;
        let state = (replies, Arc::clone(&self.node.read_memory));
        let paced = stream::unfold(state, |(mut replies, memory)| async move {
            // Wait for memory as a local reader does. The reservation is not held, because the other node may be idle.
            drop(memory.reserve().await);
            Some((replies.next().await?, (replies, memory)))
        });
        Ok(Box::pin(paced.fuse()))
    }

    async fn open_part_by<Q, R: 'static>(
        &self,
        deadline: Instant,
        (holder, part): (&Leader, Part),
        message: Q,
        call: impl AsyncFnOnce(Channel, Request<Q>) -> Result<Response<Streaming<R>>, Status>,
    ) -> Result<PartReplies<R>, Failure> {
        let (channel, node_id) =
            (self.node.connections().for_streams(&holder.address), holder.node_id);
        let channel = channel.map_err(|error| lost(node_id, &error.to_string()))?;
        let replies =
            answer_by(deadline, holder, call(channel, self.part_request(part, message))).await?;
        let explained = move |status: Status| {
            if is_of_transport(&status) {
                to_status(&of_a_read(lost(node_id, status.message())))
            } else {
                status
            }
        };
        Ok(Box::pin(replies.map(move |reply| reply.map_err(explained))))
    }

    /// Lets another node describe the groups whose rows are in a shard: all of them, or the named ones.
    pub(crate) async fn describe_groups_at(
        &self,
        (holder, shard): (&Leader, u32),
        groups: Vec<String>,
    ) -> Result<Vec<v1::GroupDescription>, Failure> {
        let call = async |channel, request| {
            GroupsClient::new(channel)
                .max_decoding_message_size(usize::MAX)
                .describe_groups(request)
                .await
        };
        let request = v1::DescribeGroupsRequest { groups };
        Ok(self.ask_part((holder, Part::whole(shard)), request, call).await?.groups)
    }

    /// Lets another node send a backup of one shard. It first writes a checkpoint, which takes time.
    pub async fn backup_at(
        &self,
        (holder, shard): (&Leader, u32),
        request: v1::BackupRequest,
    ) -> Result<PartReplies<v1::BackupReply>, Failure> {
        let call = async |channel, request| AdminClient::new(channel).backup(request).await;
        self.open_part_by(self.deadline, (holder, Part::whole(shard)), request, call).await
    }
}

/// Waits for another node's answer to a read.
pub(super) async fn answer_by<T>(
    deadline: Instant,
    holder: &Leader,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Failure> {
    match timeout_at(deadline, Box::pin(call)).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(of_a_read(failure_of(holder.node_id, &status))),
        Err(_) => Err(of_a_read(lost(holder.node_id, "no answer in time"))),
    }
}

/// Returns the failure in the status of a part.
pub fn failure_in(status: &Status) -> Failure {
    let other = || Failure::new(ErrorCode::NoLeader, status.message().to_owned());
    crate::outcome::from_status(status).unwrap_or_else(other)
}
