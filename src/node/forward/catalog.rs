//! Changes of collections and of the metadata shard that another node decides.

use std::time::Duration;

use prkdb_proto::v1::{self, collections_client::CollectionsClient};
use prkdb_types::{ErrorCode, ShardCommand};
use prost::Message as _;
use tokio::time::Instant;
use tonic::{Code, Request, Response};

use super::{answer, connect, mark, replica_address};
use crate::{Node, context::Context, outcome::Failure, placement::Leader, raft::of_peer};

/// How long the leader of a data shard may take to write commands.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(10);
/// How long the leader of the metadata shard may take to write a definition, and the commands for it.
const DEFINITION_TIME_MAX: Duration = Duration::from_secs(15);

/// Lets the leader of a data shard write commands.
pub(crate) async fn commands(
    node: &Node,
    leader: &Leader,
    shard: u32,
    commands: &[ShardCommand],
) -> Result<(), Failure> {
    let commands = commands.iter().map(|command| command.encode_to_vec().into()).collect();
    let request = v1::CommandRequest { to: Some(replica_address(node, shard, leader)), commands };
    let mut client = of_peer(connect(node, leader)?);
    answer(leader, COMMAND_TIME_MAX, client.command(request)).await.map(drop)
}

/// Lets the leader of the metadata shard write the definition of a collection.
pub(crate) async fn definition(
    node: &Node,
    leader: &Leader,
    request: v1::DefineRequest,
) -> Result<(), Failure> {
    let mut client = of_peer(connect(node, leader)?);
    let reply = answer(leader, DEFINITION_TIME_MAX, client.define(request)).await?;
    match reply.code.as_str() {
        "" => Ok(()),
        code => Err(Failure::new(
            ErrorCode::from_name(code).unwrap_or(ErrorCode::Internal),
            reply.message,
        )),
    }
}

/// Lets the leader of the metadata shard note a repeat. An older release notes none.
pub(crate) async fn repeat(
    node: &Node,
    leader: &Leader,
    request: v1::NoteRepeatRequest,
) -> Result<(), Failure> {
    let mut client = of_peer(connect(node, leader)?);
    let noted = async {
        match client.note_repeat(request).await {
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(Response::new(v1::NoteRepeatReply {}))
            }
            reply => reply,
        }
    };
    answer(leader, COMMAND_TIME_MAX, noted).await.map(drop)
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
