//! Batches for shards that other nodes lead.
//!
//! A client of any release has one stream for all partitions. If the shards have several leaders, this node forwards
//! each batch to the one that leads its shard. A partition changes its route only when all its batches are answered: a
//! later one would otherwise arrive first.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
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

    /// Sends a batch to another node, which answers it.
    pub(crate) fn send(
        &mut self,
        node: &Node,
        leader: &Leader,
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
            stream.send(batch, responder, held);
        }
    }
}

/// Batches that another node has and has not answered; `None` once its stream has ended.
type Waiting = Mutex<Option<BTreeMap<u64, (Responder, HeldBytes)>>>;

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
        node: &Node,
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
        let replies = AbortOnDropHandle::new(tokio::spawn(async move {
            let opened = match call {
                BatchCall::BatchPut => client.batch_put(queue).await,
                BatchCall::Produce => client.produce(queue).await,
            };
            if let Ok(opened) = opened {
                let mut replies = opened.into_inner();
                while let Ok(Some(reply)) = replies.message().await {
                    answer(&answered, reply);
                }
            }
            let unanswered = lock(&answered).take().unwrap_or_default();
            for (responder, _held) in unanswered.into_values() {
                responder.send(Err(lost(leader_id, CLOSED)));
            }
        }));
        Ok(Self { leader_id, requests, waiting, next_id: 0, _replies: replies })
    }

    fn is_over(&self) -> bool {
        lock(&self.waiting).is_none()
    }

    fn send(&mut self, batch: produce_request::Batch, responder: Responder, held: HeldBytes) {
        let id = self.next_id;
        self.next_id += 1;
        match lock(&self.waiting).as_mut() {
            Some(waiting) => waiting.insert(id, (responder, held)),
            None => return responder.send(Err(lost(self.leader_id, CLOSED))),
        };
        let batch = produce_request::Batch { id, ..batch };
        let message = Some(produce_request::Message::Batch(batch));
        // The channel has a slot for each pending batch. If it is closed, the stream ends and answers its waiters.
        let _queued = self.requests.try_send(v1::ProduceRequest { message });
    }
}

fn answer(waiting: &Waiting, reply: v1::ProduceReply) {
    let id = match &reply.message {
        Some(produce_reply::Message::Ack(ack)) => ack.id,
        Some(produce_reply::Message::Failed(failed)) => failed.id,
        _ => return,
    };
    let answered = lock(waiting).as_mut().and_then(|waiting| waiting.remove(&id));
    if let (Some((responder, _held)), Some(message)) = (answered, reply.message) {
        responder.pass_on(message);
    }
}
