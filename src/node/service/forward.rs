//! Batches for shards that other nodes lead.
//!
//! A client of any release has one stream for all partitions. If the shards have several leaders,
//! this node hands each batch to the one that leads its shard. A partition changes its route only
//! when all its batches are answered: a later one would otherwise arrive first.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use prkdb_proto::v1::{self, produce_reply, produce_request};
use prkdb_types::ErrorCode;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

use super::produce::{BatchCall, PLACES, Responder};
use crate::{Node, limits::HeldBytes, outcome::Failure, raft::of_peer};

/// Where the batches of a partition go.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Way {
    Here,
    /// To the node at this address.
    To(String),
}

/// Pins a partition's route until the batch is answered.
pub(super) type OnItsWay = Arc<()>;

/// The routes of one client's batches.
pub(super) struct Ways {
    call: BatchCall,
    open: produce_request::Open,
    partitions: BTreeMap<u32, (Way, OnItsWay)>,
    nodes: BTreeMap<String, Stream>,
}

impl Ways {
    /// Returns the routes of a stream that was opened for a collection.
    pub(super) fn new(call: BatchCall, open: produce_request::Open) -> Self {
        Self { call, open, partitions: BTreeMap::new(), nodes: BTreeMap::new() }
    }

    /// Returns which other node gets the next batch of a partition; `None`: this one decides it.
    pub(super) fn next(
        &mut self,
        node: &Node,
        (number, shard): (u32, u32),
    ) -> (Option<String>, OnItsWay) {
        let known = self.partitions.get(&number);
        let (way, batch) = match known.filter(|(_, batches)| Arc::strong_count(batches) > 1) {
            Some((way, batches)) => (way.clone(), Arc::clone(batches)),
            None => {
                let way = way(node, shard);
                let batch = OnItsWay::default();
                self.partitions.insert(number, (way.clone(), Arc::clone(&batch)));
                (way, batch)
            }
        };
        match way {
            Way::Here => (None, batch),
            Way::To(address) => (Some(address), batch),
        }
    }

    /// Hands a batch to another node, which answers it.
    pub(super) fn hand_on(
        &mut self,
        node: &Node,
        address: &str,
        batch: Bytes,
        (responder, held): (Responder, HeldBytes),
    ) {
        if self.nodes.get(address).is_none_or(Stream::is_over) {
            match Stream::open(node, address, self.call, self.open.clone()) {
                Ok(stream) => self.nodes.insert(address.to_owned(), stream),
                Err(failure) => return responder.send(Err(failure)),
            };
        }
        if let Some(stream) = self.nodes.get_mut(address) {
            stream.send(batch, responder, held);
        }
    }
}

fn way(node: &Node, shard: u32) -> Way {
    let Ok(handle) = node.shard(shard) else { return Way::Here };
    match handle.leader_elsewhere() {
        Some(leader) if !handle.is_leading() => Way::To(node.connections().address(&leader)),
        _ => Way::Here,
    }
}

/// Batches that another node has and has not answered; `None` once its stream has ended.
type Waiting = Mutex<Option<BTreeMap<u64, (Responder, HeldBytes)>>>;

fn lock(waiting: &Waiting) -> MutexGuard<'_, Option<BTreeMap<u64, (Responder, HeldBytes)>>> {
    waiting.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A stream to another node.
struct Stream {
    requests: mpsc::Sender<v1::ProduceRequest>,
    waiting: Arc<Waiting>,
    next_id: u64,
    _replies: AbortOnDropHandle<()>,
}

impl Stream {
    fn open(
        node: &Node,
        address: &str,
        call: BatchCall,
        open: produce_request::Open,
    ) -> Result<Self, Failure> {
        let client = node.connections().for_requests(address).map(of_peer);
        let mut client = client
            .map_err(|error| Failure::new(ErrorCode::NoLeader, format!("{address}: {error}")))?;
        let (requests, queue) = mpsc::channel(PLACES);
        let first = v1::ProduceRequest { message: Some(produce_request::Message::Open(open)) };
        // The queue is empty, so this fits.
        let _queued = requests.try_send(first);
        let waiting = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let answered = Arc::clone(&waiting);
        let replies = AbortOnDropHandle::new(tokio::spawn(async move {
            let queue = ReceiverStream::new(queue);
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
                responder.send(Err(leader_lost()));
            }
        }));
        Ok(Self { requests, waiting, next_id: 0, _replies: replies })
    }

    fn is_over(&self) -> bool {
        lock(&self.waiting).is_none()
    }

    fn send(&mut self, batch: Bytes, responder: Responder, held: HeldBytes) {
        let (id, partition) = (self.next_id, responder.partition());
        self.next_id += 1;
        match lock(&self.waiting).as_mut() {
            Some(waiting) => waiting.insert(id, (responder, held)),
            None => return responder.send(Err(leader_lost())),
        };
        let batch = produce_request::Batch { id, partition, batch };
        let message = Some(produce_request::Message::Batch(batch));
        // The channel has a slot for each pending batch. If it is closed, the stream ends and answers its waiters.
        let _queued = self.requests.try_send(v1::ProduceRequest { message });
    }
}

/// The failure of a batch that the leader did not answer. With this code clients repeat it until an election has ended;
/// with `unknown_outcome` they would use up their retries first.
fn leader_lost() -> Failure {
    let unknown = Failure::unknown("the connection to the shard's leader was lost");
    Failure { code: ErrorCode::NoLeader, ..unknown }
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
