//! The service `Peer`: requests between nodes.

use std::sync::Arc;

use futures_util::StreamExt as _;
use prkdb_proto::v1::{self, peer_server::Peer};
use prkdb_types::command::TransactionRecord;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::{
    inbound,
    kv::Replies,
    paced,
    produce::{self, BatchCall},
};
use crate::{
    catalog::{Definition, define_here, write_commands},
    cluster::{hand_over, recovery},
    context::Admission,
    forward::figures,
    outcome::{Failure, to_status},
    raft::Group,
    repeats::{self, Attempt},
    security::{Action, Principal, Resource},
    shards::ShardHandle,
    timeouts::PeerTimeout,
};

/// How long a change of the catalogue may take that another node asks for.
const COMMAND_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(5);

/// The service `Peer`.
#[derive(Clone, Debug)]
pub struct PeerService {
    admission: Admission,
    stop: CancellationToken,
}

impl PeerService {
    /// Returns the service of a node; its streams end with `stop`.
    pub fn new(admission: Admission, stop: CancellationToken) -> Self {
        Self { admission, stop }
    }

    /// Refuses a request from a caller that is not a node of the cluster.
    fn admit<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let allowed = self.admission.of(request).permits(Action::Replicate, Resource::Cluster);
        allowed.map_err(|failure| to_status(&failure))
    }

    /// Serves batches that another node forwards. That node has counted them for its client.
    fn take_batches(
        &self,
        call: BatchCall,
        request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Replies<v1::ProduceReply>>, Status> {
        self.admit(&request)?;
        let context = self.admission.admit(Principal::Producer, None, None);
        let batches = (call, produce::Sender::Node);
        let requests = inbound::decode(&context.node, request).into_inner();
        let replies = produce::serve(batches, context, requests, self.stop.clone());
        Ok(Response::new(replies))
    }

    fn group(&self, to: Option<&v1::ReplicaAddress>) -> Result<Arc<Group>, Status> {
        Ok(Arc::clone(&self.replica(to)?.group))
    }

    /// Returns the replica that a message is for.
    fn replica(&self, to: Option<&v1::ReplicaAddress>) -> Result<Arc<ShardHandle>, Status> {
        let to =
            to.ok_or_else(|| Status::invalid_argument("the message does not specify a replica"))?;
        let node = &self.admission.node;
        if to.cluster_id != node.cluster_id().as_slice() {
            return Err(Status::failed_precondition("this node belongs to another cluster"));
        }
        if node.shards().both(to.shard).next().is_none() {
            return Err(Status::unavailable(format!(
                "shard {} is not open on this node yet",
                to.shard
            )));
        }
        let handle = node.shards().both(to.shard).find(|it| it.group.replica() == to.replica);
        handle.ok_or_else(|| {
            Status::failed_precondition(format!(
                "node {} does not have this replica any more",
                node.node_id()
            ))
        })
    }
}

#[prkdb_macros::service]
impl Peer for PeerService {
    type AppendStream = Replies<v1::AppendReply>;
    type BatchPutStream = Replies<v1::ProduceReply>;
    type ProduceStream = Replies<v1::ProduceReply>;
    type InstallSnapshotStream = Replies<v1::SnapshotReply>;

    async fn introduce(
        &self,
        request: Request<v1::IntroduceRequest>,
    ) -> Result<Response<v1::IntroduceReply>, Status> {
        self.admit(&request)?;
        let node = &self.admission.node;
        node.cluster().note_caller(request.get_ref());
        let mut fence = None;
        if let Some(peer) = request.into_inner().from {
            if peer.replica == 0 && node.fencing().number() > 0 {
                fence = Some(v1::Fence::clone(&node.fencing().get()));
            }
            node.peers().announce(peer.node_id, &peer.address);
            // Of a process that is no member, for example a second one with a member's id, nothing is kept.
            if peer.replica != 0 && peer.cluster_id == node.cluster_id().as_slice() {
                node.peers().note_call(peer);
            }
        }
        let from = Some(node.cluster().introduction());
        Ok(Response::new(v1::IntroduceReply { from, members: node.cluster().members(), fence }))
    }

    async fn admit(
        &self,
        request: Request<v1::AdmitRequest>,
    ) -> Result<Response<v1::AdmitReply>, Status> {
        self.admit(&request)?;
        Ok(Response::new(self.admission.node.cluster().answer_admit(request.into_inner()).await))
    }

    async fn replace(
        &self,
        request: Request<v1::ReplaceRequest>,
    ) -> Result<Response<v1::ReplaceReply>, Status> {
        self.admit(&request)?;
        Ok(Response::new(self.admission.node.cluster().answer_replace(request.into_inner()).await))
    }

    async fn figures(
        &self,
        request: Request<v1::FiguresRequest>,
    ) -> Result<Response<v1::FiguresReply>, Status> {
        self.admit(&request)?;
        if request.get_ref().cluster_id != self.admission.node.cluster_id().as_slice() {
            return Err(Status::failed_precondition("this node belongs to another cluster"));
        }
        let figures = figures::answer(&self.admission.node, request.get_ref()).await;
        figures.map(Response::new).map_err(|failure| to_status(&failure))
    }

    async fn adopt(
        &self,
        request: Request<v1::AdoptRequest>,
    ) -> Result<Response<v1::AdoptReply>, Status> {
        self.admit(&request)?;
        let adopted = self.admission.node.cluster().adopt_into(request.into_inner());
        let refused = adopted.err().map(|failure| failure.message.into_owned());
        Ok(Response::new(v1::AdoptReply { refused: refused.unwrap_or_default() }))
    }

    async fn append(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        self.admit(&request)?;
        let mut requests = request.into_inner();
        let opening = requests.message().await?.unwrap_or_default();
        // The leader opens another stream when the node is back.
        let stop = self.stop.clone();
        if opening.ballot.is_some() {
            let replies = self.group(opening.to.as_ref())?.confirm(requests);
            return Ok(Response::new(replies.take_until(stop.cancelled_owned()).boxed()));
        }
        let requests = paced::entries(&self.admission.node, opening.to.as_ref(), requests);
        let handle = self.replica(opening.to.as_ref())?;
        let replies = handle.group.append(requests, &stop);
        // An idle stream must not keep the files of a deleted replica open.
        let handle = Arc::downgrade(&handle);
        Ok(Response::new(Box::pin(replies.map(move |reply| {
            let mut reply = reply.map_err(Status::unavailable)?;
            if let Some(handle) = handle.upgrade() {
                handle.report_space(&mut reply);
            }
            Ok(reply)
        }))))
    }

    async fn vote(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<Response<v1::VoteReply>, Status> {
        self.admit(&request)?;
        let request = request.into_inner();
        let group = self.group(request.to.as_ref())?;
        group.vote(&request).await.map(Response::new).map_err(Status::unavailable)
    }

    async fn take_over(
        &self,
        request: Request<v1::TakeOverRequest>,
    ) -> Result<Response<v1::TakeOverReply>, Status> {
        self.admit(&request)?;
        let request = request.into_inner();
        let group = self.group(request.to.as_ref())?;
        let refused =
            group.take_over(&request).await.map_err(Status::unavailable)?.unwrap_or_default();
        Ok(Response::new(v1::TakeOverReply { refused }))
    }

    async fn read_index(
        &self,
        request: Request<v1::ReadIndexRequest>,
    ) -> Result<Response<v1::ReadIndexReply>, Status> {
        self.admit(&request)?;
        let group = self.group(request.into_inner().to.as_ref())?;
        let index = group.read_index().await.map_err(Status::unavailable)?;
        Ok(Response::new(v1::ReadIndexReply { index }))
    }

    async fn batch_put(
        &self,
        request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::BatchPutStream>, Status> {
        self.take_batches(BatchCall::BatchPut, request)
    }

    async fn produce(
        &self,
        request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        self.take_batches(BatchCall::Produce, request)
    }

    async fn hand_over(
        &self,
        request: Request<v1::HandOverRequest>,
    ) -> Result<Response<v1::HandOverReply>, Status> {
        self.admit(&request)?;
        let v1::HandOverRequest { to, node } = request.into_inner();
        self.group(to.as_ref())?;
        let shard = to.map_or(0, |to| to.shard);
        let handle = self.admission.node.shard(shard).map_err(|failure| to_status(&failure))?;
        if handle.leads_group() {
            hand_over(&self.admission.node, &handle, node).await;
        }
        Ok(Response::new(v1::HandOverReply {}))
    }

    async fn forward_drain(
        &self,
        request: Request<v1::DrainRequest>,
    ) -> Result<Response<v1::DrainReply>, Status> {
        self.admit(&request)?;
        let (node, request) = (&self.admission.node, request.into_inner());
        if request.node != node.node_id() {
            return Err(Status::failed_precondition("another node responds at its address"));
        }
        Box::pin(node.cluster().drain_member(request))
            .await
            .map_err(|failure| to_status(&failure))?;
        Ok(Response::new(v1::DrainReply {}))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotRequest>>,
    ) -> Result<Response<Self::InstallSnapshotStream>, Status> {
        self.admit(&request)?;
        let mut requests = request.into_inner();
        let opening = requests.message().await?.and_then(|request| request.message);
        let Some(v1::snapshot_request::Message::Offer(offer)) = opening else {
            return Err(Status::invalid_argument("a transfer begins with an offer"));
        };
        let requests = paced::snapshot(&self.admission.node, offer.to.as_ref(), requests);
        let replies = self.group(offer.to.as_ref())?.receive(offer, requests);
        let replies = replies.map(|reply| reply.map_err(Status::unavailable));
        Ok(Response::new(Box::pin(replies.take_until(self.stop.clone().cancelled_owned()))))
    }

    async fn shared_index(
        &self,
        request: Request<v1::SharedIndexRequest>,
    ) -> Result<Response<v1::SharedIndexReply>, Status> {
        self.admit(&request)?;
        let group = self.group(request.into_inner().to.as_ref())?;
        let index = group.index_all_have().map_err(Status::unavailable)?;
        Ok(Response::new(v1::SharedIndexReply { index }))
    }

    async fn recovery_step(
        &self,
        request: Request<v1::RecoveryStepRequest>,
    ) -> Result<Response<v1::RecoveryStepReply>, Status> {
        self.admit(&request)?;
        Ok(Response::new(recovery::answer(&self.admission.node, request.into_inner()).await))
    }

    async fn archive_step(
        &self,
        request: Request<v1::ArchiveStepRequest>,
    ) -> Result<Response<v1::ArchiveStepReply>, Status> {
        self.admit(&request)?;
        let answered =
            Box::pin(crate::archive::answer(&self.admission.node, request.get_ref())).await;
        answered.map(Response::new).map_err(|failure| to_status(&failure))
    }

    async fn define(
        &self,
        request: Request<v1::DefineRequest>,
    ) -> Result<Response<v1::DefineReply>, Status> {
        self.admit(&request)?;
        let definition = Definition::from_message(request.into_inner())
            .ok_or_else(|| Status::invalid_argument("the definition cannot be read"))?;
        let failure = define_here(&self.admission.node, definition).await.err();
        let reply = failure.map(|failure| v1::DefineReply {
            code: failure.code.name().to_owned(),
            message: failure.to_string(),
        });
        Ok(Response::new(reply.unwrap_or_default()))
    }

    async fn note_repeat(
        &self,
        request: Request<v1::NoteRepeatRequest>,
    ) -> Result<Response<v1::NoteRepeatReply>, Status> {
        self.admit(&request)?;
        let attempt = Attempt::from_message(request.get_ref())
            .ok_or_else(|| Status::invalid_argument("the id of a request has 16 bytes"))?;
        let noted = repeats::note(
            &self.admission.node,
            attempt,
            Instant::now() + self.admission.node.timeouts().of(COMMAND_TIME_MAX),
        )
        .await;
        noted.map(|()| Response::new(v1::NoteRepeatReply {})).map_err(|failure| to_status(&failure))
    }

    async fn command(
        &self,
        request: Request<v1::CommandRequest>,
    ) -> Result<Response<v1::CommandReply>, Status> {
        self.admit(&request)?;
        let v1::CommandRequest { to, commands } = request.into_inner();
        // Only the leader decides: on another replica the write fails with that error.
        self.group(to.as_ref())?;
        let (node, shard) = (&self.admission.node, to.map_or(0, |to| to.shard));
        let written =
            match commands.first().and_then(|record| TransactionRecord::parse_record(record)) {
                Some(TransactionRecord::End(end)) => {
                    crate::transactions::end_here(node, shard, end).await
                }
                _ => {
                    write_commands(
                        node,
                        shard,
                        commands,
                        Instant::now() + self.admission.node.timeouts().of(COMMAND_TIME_MAX),
                    )
                    .await
                }
            };
        written.map_err(|failure: Failure| to_status(&failure))?;
        Ok(Response::new(v1::CommandReply {}))
    }

    async fn reshape(
        &self,
        request: Request<v1::ReshapeRequest>,
    ) -> Result<Response<v1::ReshapeReply>, Status> {
        self.admit(&request)?;
        let v1::ReshapeRequest { to, partition, step } = request.into_inner();
        self.group(to.as_ref())?;
        let step =
            step.ok_or_else(|| Status::invalid_argument("the request does not specify a step"))?;
        let place = (to.map_or(0, |to| to.shard), partition);
        let reply = crate::reshape::answer(&self.admission.node, place, step).await;
        Ok(Response::new(reply.unwrap_or_else(|failure| v1::ReshapeReply {
            error: Some(super::to_detail(&failure)),
            ..v1::ReshapeReply::default()
        })))
    }
}
