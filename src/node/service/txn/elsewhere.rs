//! Transactions on shards that other nodes lead: the leader keeps the snapshot, and this node forwards the calls.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use prkdb_proto::v1::{self, txn_client::TxnClient};
use prkdb_types::ErrorCode;
use tokio::time::Instant;
use tonic::{Request, Response, Status, metadata::MetadataValue, transport::Channel};

use super::snapshots::{AGE_MAX, SNAPSHOTS_MAX};
use crate::{
    Node, context::Context, outcome::Failure, service::to_status, shard_handle::ShardHandle,
};

/// Marks a call that a node has forwarded: it is not forwarded again.
const HANDED_ON: &str = "prkdb-handed-on";

/// The nodes that keep snapshots for this node's clients, by snapshot number.
#[derive(Debug, Default)]
pub(super) struct Elsewhere(Mutex<BTreeMap<u64, Remote>>);

#[derive(Debug)]
struct Remote {
    address: String,
    owner: String,
    began: Instant,
}

/// Returns where the leader of a shard is, if that is another node and the call was not forwarded.
pub(super) fn leader_of<T>(
    node: &Node,
    handle: &ShardHandle,
    request: &Request<T>,
) -> Option<String> {
    let leader = handle.leader_elsewhere().filter(|_| !handle.is_leading())?;
    let is_handed_on = request.metadata().contains_key(HANDED_ON);
    (!is_handed_on).then(|| node.connections().address(&leader))
}

fn client(node: &Node, address: &str) -> Result<TxnClient<Channel>, Status> {
    let channel = node.connections().for_requests(address).map_err(|error| {
        to_status(&Failure::new(ErrorCode::NoLeader, format!("{address}: {error}")))
    })?;
    Ok(TxnClient::new(channel)
        .max_decoding_message_size(usize::MAX)
        .max_encoding_message_size(usize::MAX))
}

impl Elsewhere {
    fn known(&self) -> MutexGuard<'_, BTreeMap<u64, Remote>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a transaction at the leader of its shard.
    pub(super) async fn begin(
        &self,
        context: &Context,
        address: String,
        mut request: Request<v1::BeginTxnRequest>,
    ) -> Result<Response<v1::BeginTxnReply>, Status> {
        request.metadata_mut().insert(HANDED_ON, MetadataValue::from_static("1"));
        let begun = client(&context.node, &address)?.begin(request).await?;
        let (mut known, now) = (self.known(), Instant::now());
        // The leader keeps no more than this for all its clients.
        if known.len() >= SNAPSHOTS_MAX {
            known.retain(|_, remote| now.duration_since(remote.began) < AGE_MAX);
        }
        let owner = context.principal().name().to_owned();
        known.insert(begun.get_ref().snapshot, Remote { address, owner, began: now });
        Ok(begun)
    }

    /// Returns the node that keeps a snapshot; `None` if this one does, or no node does.
    pub(super) fn keeper(
        &self,
        node: &Node,
        snapshot: u64,
    ) -> Option<Result<TxnClient<Channel>, Status>> {
        let address = self.known().get(&snapshot).map(|remote| remote.address.clone())?;
        Some(client(node, &address))
    }

    /// Forgets a snapshot.
    pub(super) fn forget(&self, snapshot: u64, owner: &str) {
        let mut known = self.known();
        if known.get(&snapshot).is_some_and(|remote| remote.owner == owner) {
            known.remove(&snapshot);
        }
    }
}
