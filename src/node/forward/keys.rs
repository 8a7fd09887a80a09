//! Single writes of plain gRPC clients, which do not follow a `not_leader`: the node passes them to the shard's leader.

use prkdb_proto::v1::kv_client::KvClient;
use tonic::{Request, Response, Status};

use super::{connect, is_of_transport, lost, mark, transactions::leader_of};
use crate::{
    context::Context,
    fence::Channel,
    outcome::to_status,
    placement::Leader,
    security::{Action, Resource},
};

/// Returns the other node that leads the shard of a key, unless another node has passed the write on already.
pub(crate) async fn leader<T>(
    context: &Context,
    request: &Request<T>,
    (collection, key): (&str, &[u8]),
) -> Option<Leader> {
    // The handler refuses, and notes that in the audit log.
    context.may(Action::Write, Resource::Collection(collection)).then_some(())?;
    let route = context.known_route(Action::Write, collection).await.ok()?;
    leader_of(&context.node, route.shard_of(key).ok()?, request)
}

/// Passes a write on, and returns the leader's answer.
pub(crate) async fn write<Q, R>(
    context: &Context,
    leader: &Leader,
    request: Request<Q>,
    call: impl AsyncFnOnce(KvClient<Channel>, Request<Q>) -> Result<Response<R>, Status>,
) -> Result<Response<R>, Status> {
    let channel = connect(&context.node, leader).map_err(|failure| to_status(&failure))?;
    let client = KvClient::new(channel).max_decoding_message_size(usize::MAX);
    match Box::pin(call(client, mark(context.forwarded(request)))).await {
        Err(status) if is_of_transport(&status) => {
            Err(to_status(&lost(leader.node_id, status.message())))
        }
        answer => answer,
    }
}
