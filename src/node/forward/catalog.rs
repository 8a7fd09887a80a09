//! Changes of collections and of the metadata shard that another node decides.

use bytes::Bytes;
use prkdb_proto::v1::{self, collections_client::CollectionsClient};
use prkdb_types::ErrorCode;
use tokio::time::Instant;
use tonic::Request;

use super::{answer, connect, mark, replica_address};
use crate::{
    Node, context::Context, outcome::Failure, placement::Leader, raft::of_peer,
    timeouts::PeerTimeout,
};

/// How long the leader of a data shard may take to write commands.
const COMMAND_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(10);
/// How long the leader of the metadata shard may take to write a definition, and the commands for it.
const DEFINITION_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(15);

/// Lets the leader of a data shard write commands.
pub(crate) async fn commands(
    node: &Node,
    leader: &Leader,
    shard: u32,
    commands: Vec<Bytes>,
) -> Result<(), Failure> {
    let request = v1::CommandRequest { to: Some(replica_address(node, shard, leader)), commands };
    let mut client = of_peer(connect(node, leader)?);
    answer(leader, node.timeouts().of(COMMAND_TIME_MAX), client.command(request)).await.map(drop)
}

/// Lets the leader of a data shard take one step of a split or a move.
pub(crate) async fn reshape(
    node: &Node,
    leader: &Leader,
    (shard, partition): (u32, u32),
    step: v1::reshape_request::Step,
) -> Result<v1::ReshapeReply, Failure> {
    let to = Some(replica_address(node, shard, leader));
    let request = v1::ReshapeRequest { to, partition, step: Some(step) };
    let mut client = of_peer(connect(node, leader)?);
    let mut reply =
        answer(leader, node.timeouts().of(DEFINITION_TIME_MAX), client.reshape(request)).await?;
    let Some(error) = reply.error.take() else { return Ok(reply) };
    let code = ErrorCode::from_name(&error.code).unwrap_or(ErrorCode::Internal);
    Err(Failure::new(code, error.message).with_hint(error.hint))
}

/// Lets the leader of the metadata shard write the definition of a collection.
pub(crate) async fn definition(
    node: &Node,
    leader: &Leader,
    request: v1::DefineRequest,
) -> Result<(), Failure> {
    let mut client = of_peer(connect(node, leader)?);
    let reply = answer(
        leader,
        node.timeouts().of(DEFINITION_TIME_MAX),
        client.define(super::in_cluster(node.cluster_id(), Request::new(request))),
    )
    .await?;
    match reply.code.as_str() {
        "" => Ok(()),
        code => Err(Failure::new(
            ErrorCode::from_name(code).unwrap_or(ErrorCode::Internal),
            reply.message,
        )),
    }
}

/// Lets the leader of the metadata shard note a repeat.
pub(crate) async fn repeat(
    node: &Node,
    leader: &Leader,
    request: v1::NoteRepeatRequest,
) -> Result<(), Failure> {
    let mut client = of_peer(connect(node, leader)?);
    let noted = client.note_repeat(super::in_cluster(node.cluster_id(), Request::new(request)));
    answer(leader, node.timeouts().of(COMMAND_TIME_MAX), noted).await.map(drop)
}

/// Lets the leader of a shard truncate one of its partitions, in the name of the caller.
pub async fn truncate(
    context: &Context,
    leader: &Leader,
    request: v1::TruncateCollectionRequest,
) -> Result<(), Failure> {
    let mut client = CollectionsClient::new(connect(&context.node, leader)?);
    let request = mark(context.forwarded(Request::new(request)));
    let time_max = context.deadline.duration_since(Instant::now());
    answer(leader, time_max, client.truncate(request)).await.map(drop)
}
