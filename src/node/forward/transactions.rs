//! Transactions on shards that other nodes lead: the leader keeps the snapshot, and this node forwards the calls.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use prkdb_driver::signal::lock;
use prkdb_proto::v1::{self, txn_client::TxnClient};
use prkdb_types::command::{EndTransaction, TransactionRecord};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{connect, is_forwarded, is_of_transport, lost, mark};
use crate::{
    Node,
    context::Context,
    fence::Channel,
    outcome::{Failure, of_a_read, to_status},
    placement::Leader,
    timeouts::PeerTimeout,
};

/// How long a leader may take to end a Kafka transaction. The request is then repeated, perhaps at the next leader.
const END_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(3);

/// The nodes that keep snapshots for this node's clients.
#[derive(Debug)]
pub(crate) struct RemoteSnapshots {
    by_number: Mutex<BTreeMap<u64, Remote>>,
    /// How many snapshots a leader keeps, and for how long.
    limits: (usize, Duration),
}

#[derive(Debug)]
struct Remote {
    shard: u32,
    /// The replica that keeps it.
    keeper: u64,
    owner: String,
    began: Instant,
}

/// Returns the leader of a shard, if that is another node and the call was not forwarded.
pub(crate) fn leader_of<T>(node: &Node, shard: u32, request: &Request<T>) -> Option<Leader> {
    node.leader_elsewhere(shard).filter(|_| !is_forwarded(request))
}

/// Forwards a call that changes nothing.
pub(crate) async fn read<T>(
    node: &Node,
    leader: &Leader,
    call: impl AsyncFnOnce(TxnClient<Channel>) -> Result<Response<T>, Status>,
) -> Result<Response<T>, Status> {
    send(node, leader, call).await.unwrap_or_else(|failure| Err(to_status(&of_a_read(failure))))
}

/// Forwards a commit.
pub(crate) async fn commit(
    node: &Node,
    leader: &Leader,
    call: impl AsyncFnOnce(TxnClient<Channel>) -> Result<Response<v1::CommitTxnReply>, Status>,
) -> Result<Response<v1::CommitTxnReply>, Status> {
    send(node, leader, call).await.unwrap_or_else(|failure| Err(to_status(&failure)))
}

/// Lets the leader of a shard end a Kafka transaction.
pub(crate) async fn end(
    node: &Node,
    leader: &Leader,
    shard: u32,
    end: EndTransaction,
) -> Result<(), Failure> {
    let commands = vec![TransactionRecord::End(end).into_record()];
    let request =
        v1::CommandRequest { to: Some(super::replica_address(node, shard, leader)), commands };
    let mut client = crate::raft::of_peer(connect(node, leader)?);
    super::answer(leader, node.timeouts().of(END_TIME_MAX), client.command(request)).await.map(drop)
}

/// Returns the leader's own answer, or the failure to get one.
async fn send<T>(
    node: &Node,
    leader: &Leader,
    call: impl AsyncFnOnce(TxnClient<Channel>) -> Result<Response<T>, Status>,
) -> Result<Result<Response<T>, Status>, Failure> {
    let client = TxnClient::new(connect(node, leader)?)
        .max_decoding_message_size(usize::MAX)
        .max_encoding_message_size(usize::MAX);
    match call(client).await {
        Err(status) if is_of_transport(&status) => Err(lost(leader.node_id, status.message())),
        answer => Ok(answer),
    }
}

impl RemoteSnapshots {
    pub(crate) fn new(count_max: usize, age_max: Duration) -> Self {
        Self { by_number: Mutex::default(), limits: (count_max, age_max) }
    }

    /// Begins a transaction at the leader of its shard.
    pub(crate) async fn begin(
        &self,
        context: &Context,
        keeper: Leader,
        request: Request<v1::BeginTxnRequest>,
    ) -> Result<Response<v1::BeginTxnReply>, Status> {
        let request = mark(request);
        let begun =
            read(&context.node, &keeper, async |mut client| client.begin(request).await).await?;
        let (mut known, now, (count_max, age_max)) =
            (lock(&self.by_number), Instant::now(), self.limits);
        if known.len() >= count_max {
            known.retain(|_, remote| now.duration_since(remote.began) < age_max);
        }
        let owner = context.principal().name().to_owned();
        let v1::BeginTxnReply { snapshot, shard, .. } = *begun.get_ref();
        known.insert(snapshot, Remote { shard, keeper: keeper.replica, owner, began: now });
        Ok(begun)
    }

    /// Returns the other node that keeps a snapshot, as long as it leads. A snapshot ends with the term of its keeper.
    pub(crate) fn keeper(&self, node: &Node, snapshot: u64) -> Option<Leader> {
        let (shard, keeper) =
            lock(&self.by_number).get(&snapshot).map(|remote| (remote.shard, remote.keeper))?;
        node.leader_elsewhere(shard).filter(|leader| leader.replica == keeper)
    }

    /// Forgets a snapshot.
    pub(crate) fn forget(&self, snapshot: u64, owner: &str) {
        let mut known = lock(&self.by_number);
        if known.get(&snapshot).is_some_and(|remote| remote.owner == owner) {
            known.remove(&snapshot);
        }
    }
}
