//! Batches for shards that other nodes lead.
//!
//! A client of any release has one stream for all partitions. If the shards have several leaders, this node forwards
//! each batch to the one that leads its shard. A partition changes its route only when all its batches are answered: a
//! later one would otherwise arrive first.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use prkdb_driver::signal::lock;
use prkdb_proto::v1::{self, produce_reply, produce_request};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

use super::produce::{BatchCall, PLACES, Responder};
use crate::{
    Node,
    forward::{connect, in_cluster, lost},
    limits::HeldBytes,
    outcome::Failure,
    placement::Leader,
    raft::of_peer,
    reshape::InFlight,
};

const CLOSED: &str = "the connection was lost";
const REPLACED: &str = "another node has become the leader";
/// The interval of checks whether a batch waits for a former leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The routes of one client's batches.
pub(crate) struct Forwarder {
    call: BatchCall,
    open: produce_request::Open,
    /// The leader that gets the batches of each partition; `None`: this node.
    partitions: BTreeMap<u32, (Option<Leader>, InFlight)>,
    /// By the leader's address.
    streams: BTreeMap<String, Stream>,
}

impl Forwarder {
    /// Returns the routes of a stream that was opened for a collection.
    pub(crate) fn new(call: BatchCall, open: produce_request::Open) -> Self {
        Self { call, open, partitions: BTreeMap::new(), streams: BTreeMap::new() }
    }

    /// Returns which other node gets the next batch of a partition; `None`: this one decides it.
    pub(crate) fn route(
        &mut self,
        node: &Node,
        (number, shard): (u32, u32),
    ) -> (Option<Leader>, InFlight) {
        let (leader, in_flight) = self.partitions.entry(number).or_default();
        if Arc::strong_count(in_flight) == 1 {
            *leader = node.leader_elsewhere(shard);
        }
        (leader.clone(), Arc::clone(in_flight))
    }

    /// Sends a batch to the leader of its shard, which answers it.
    pub(crate) fn send(
        &mut self,
        node: &Arc<Node>,
        (shard, leader): (u32, &Leader),
        batch: produce_request::Batch,
        responder: Responder,
        held: HeldBytes,
    ) {
        if self.streams.get(&leader.address).is_none_or(Stream::is_over) {
            match Stream::open(node, leader, self.call, self.open.clone()) {
                Ok(stream) => self.streams.insert(leader.address.clone(), stream),
                Err(failure) => return responder.send(Err(failure)),
            };
        }
        if let Some(stream) = self.streams.get_mut(&leader.address) {
            stream.send(batch, Forwarded { shard, responder, _held: held });
        }
    }
}

/// A batch that another node has and has not answered.
struct Forwarded {
    shard: u32,
    responder: Responder,
    _held: HeldBytes,
}

/// The unanswered batches of a stream; `None` once it has ended.
type Waiting = Mutex<Option<BTreeMap<u64, Forwarded>>>;

/// A stream to another node.
struct Stream {
    leader_id: u64,
    requests: mpsc::Sender<v1::ProduceRequest>,
    waiting: Arc<Waiting>,
    next_id: u64,
    _replies: AbortOnDropHandle<()>,
}

impl Stream {
    fn open(
        node: &Arc<Node>,
        leader: &Leader,
        call: BatchCall,
        open: produce_request::Open,
    ) -> Result<Self, Failure> {
        let (mut client, leader_id) = (of_peer(connect(node, leader)?), leader.node_id);
        let (requests, queue) = mpsc::channel(PLACES);
        let first = v1::ProduceRequest { message: Some(produce_request::Message::Open(open)) };
        // The queue is empty, so this fits.
        let _queued = requests.try_send(first);
        let waiting = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let answered = Arc::clone(&waiting);
        let queue = in_cluster(node.cluster_id(), tonic::Request::new(ReceiverStream::new(queue)));
        let node = Arc::clone(node);
        let replies = AbortOnDropHandle::new(tokio::spawn(async move {
            let receiving = async {
                let opened = match call {
                    BatchCall::BatchPut => client.batch_put(queue).await,
                    BatchCall::Produce => client.produce(queue).await,
                };
                let Ok(mut replies) = opened.map(tonic::Response::into_inner) else { return };
                while let Ok(Some(reply)) = replies.message().await {
                    answer(&answered, reply);
                }
            };
            let reason = tokio::select! {
                biased;
                () = receiving => CLOSED,
                () = await_replacement(&node, leader_id, &answered) => REPLACED,
            };
            let unanswered = lock(&answered).take().unwrap_or_default();
            for batch in unanswered.into_values() {
                batch.responder.send(Err(lost(leader_id, reason)));
            }
        }));
        Ok(Self { leader_id, requests, waiting, next_id: 0, _replies: replies })
    }

    fn is_over(&self) -> bool {
        lock(&self.waiting).is_none()
    }

    fn send(&mut self, batch: produce_request::Batch, forwarded: Forwarded) {
        let id = self.next_id;
        self.next_id += 1;
        match lock(&self.waiting).as_mut() {
            Some(waiting) => waiting.insert(id, forwarded),
            None => return forwarded.responder.send(Err(lost(self.leader_id, CLOSED))),
        };
        let batch = produce_request::Batch { id, ..batch };
        let message = Some(produce_request::Message::Batch(batch));
        // The channel has a slot for each pending batch. If it is closed, the stream ends and answers its waiters.
        let _queued = self.requests.try_send(v1::ProduceRequest { message });
    }
}

/// Waits until two checks find the same batch unanswered, although another node leads its shard. A former leader that works
/// answers in between. Behind a broken link, the batch would wait until the pings of the connection time out.
async fn await_replacement(node: &Node, leader_id: u64, waiting: &Waiting) {
    let is_replaced = |shard| node.leader_of_shard(shard).is_some_and(|id| id != leader_id);
    let mut stranded = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let batches: Vec<_> =
            lock(waiting).iter().flatten().map(|(id, it)| (*id, it.shard)).collect();
        let before = stranded;
        stranded = batches.into_iter().find(|(_, shard)| is_replaced(*shard));
        if stranded.is_some() && stranded == before {
            return;
        }
    }
}

fn answer(waiting: &Waiting, reply: v1::ProduceReply) {
    let id = match &reply.message {
        Some(produce_reply::Message::Ack(ack)) => ack.id,
        Some(produce_reply::Message::Failed(failed)) => failed.id,
        _ => return,
    };
    let answered = lock(waiting).as_mut().and_then(|waiting| waiting.remove(&id));
    if let (Some(batch), Some(message)) = (answered, reply.message) {
        batch.responder.pass_on(message);
    }
}
