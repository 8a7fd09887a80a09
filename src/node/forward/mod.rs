//! Sends work to the node that leads a shard, which [`Node::leader_elsewhere`] names.
//!
//! Everything here reaches the leader by [`connect`], and reports an answer that never came by [`lost`].

pub mod catalog;
pub mod figures;
pub(crate) mod keys;
pub mod parts;
pub(crate) mod transactions;

use std::time::Duration;

use prkdb_proto::v1;
use prkdb_types::ErrorCode;
use tonic::{Code, Request, Response, Status, metadata::MetadataValue};

use crate::{
    Node,
    fence::Channel,
    outcome::{Failure, from_status},
    placement::Leader,
};

/// The header of a client's call that a node has forwarded: it is not forwarded again.
const FORWARDED: &str = "prkdb-handed-on";

fn mark<T>(mut request: Request<T>) -> Request<T> {
    request.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
    request
}

/// Names the cluster of a call: another cluster may have taken the address of the node that is called.
pub(crate) fn in_cluster<T>(cluster_id: [u8; 16], mut request: Request<T>) -> Request<T> {
    if let Some(id) = prkdb_proto::cluster_header(&cluster_id) {
        request.metadata_mut().as_mut().insert(prkdb_proto::CLUSTER_HEADER, id);
    }
    request
}

/// Returns whether another node has forwarded a call.
pub fn is_forwarded<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(FORWARDED)
}

/// Returns a connection to a leader for forwarded work.
pub(crate) fn connect(node: &Node, leader: &Leader) -> Result<Channel, Failure> {
    let channel = node.connections().for_requests(&leader.address);
    channel
        .map_err(|error| Failure::new(ErrorCode::NoLeader, format!("{}: {error}", leader.address)))
}

/// Returns the failure of work that the leader did not answer. With this code clients repeat it until an election has
/// ended; with `unknown_outcome` they would use up their retries first.
pub(crate) fn lost(leader_id: u64, reason: &str) -> Failure {
    let unknown =
        Failure::unknown(format!("node {leader_id} leads the shard and did not confirm: {reason}"));
    Failure { code: ErrorCode::NoLeader, ..unknown }
}

/// Returns whether a status comes from the connection, and not from the other node's handler.
fn is_of_transport(status: &Status) -> bool {
    status.details().is_empty()
        && matches!(
            status.code(),
            Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal
        )
}

/// Returns the failure that another node has answered with, or that of a lost connection.
pub(crate) fn failure_of(node_id: u64, status: &Status) -> Failure {
    from_status(status).unwrap_or_else(|| lost(node_id, status.message()))
}

/// Waits for the leader's answer to a call.
async fn answer<T>(
    leader: &Leader,
    time_max: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Failure> {
    match tokio::time::timeout(time_max, Box::pin(call)).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(lost(leader.node_id, status.message())),
        Err(_) => Err(lost(leader.node_id, "no answer in time")),
    }
}

/// Names the leader's replica of a shard in a request.
pub(crate) fn replica_address(node: &Node, shard: u32, leader: &Leader) -> v1::ReplicaAddress {
    v1::ReplicaAddress {
        cluster_id: node.cluster_id().to_vec().into(),
        shard,
        replica: leader.replica,
    }
}
