//! `Stream.Produce` and `Kv.BatchPut`: opaque batches in, an acknowledgement or a failure for each out.
//!
//! Batches are checked and forwarded in the order they came. The bytes that are in progress are
//! bounded by the client's credit; a client that sends more is not read from. After a failure the
//! rest of the partition's window fails by itself: its sequences leave a gap.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt as _;
use prkdb_proto::{
    direct::Batches,
    v1::{
        self, produce_reply,
        produce_request::{self, IfUnknown},
    },
};
use prkdb_storage::sequencer::WriteRequest;
use prkdb_types::{ErrorCode, batch::Keyless, limits};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::{Response, Status};

use super::{
    convert,
    forwarder::Forwarder,
    kv::{Replies, admit_stream, stopping},
};
use crate::{
    batches::write_of,
    context::Context,
    core::Submission,
    limits::HeldBytes,
    metrics::Method,
    outcome::{Failure, Reply, Written, WrittenKind, invalid, to_detail, to_status},
    proposer::queue::Flow,
    quotas::Direction,
    reshape::{InFlight, ShardPins},
    router::Route,
    security::Action,
};

/// Batches of one stream in flight at once.
const BATCHES_MAX: u32 = 1024;
/// Two more slots: for the opening, and for an error that ends the stream.
pub(crate) const PLACES: usize = 1026;

type Message = Result<v1::ProduceReply, Status>;
type ReplySender = mpsc::Sender<(Message, Option<Permits>)>;

/// A slot in the channel, the batch's share of the credit, and the pin of its partition's route.
type Permits = (OwnedSemaphorePermit, OwnedSemaphorePermit, Option<InFlight>);

/// The call a stream came by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchCall {
    /// `Kv.BatchPut`: every record has a key, and the collection has a key index.
    BatchPut,
    /// `Stream.Produce`: a record without a key is an event.
    Produce,
}

impl BatchCall {
    /// Returns the method its batches are counted under.
    pub(crate) fn method(self) -> Method {
        match self {
            Self::BatchPut => Method::BatchPut,
            Self::Produce => Method::Produce,
        }
    }
}

/// The sender of a stream of batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// A client: batches for shards that other nodes lead are forwarded.
    Client,
    /// Another node, which found that this one leads.
    Node,
}

/// Serves the stream of a client, unless it is refused.
pub(super) async fn open(
    call: BatchCall,
    context: Context,
    requests: Batches,
    stop: &CancellationToken,
) -> Result<Response<Replies<v1::ProduceReply>>, Status> {
    // Batches are counted, each by itself; so is a stream that is not opened.
    match admit_stream(&context, stop) {
        Ok(()) => Ok(Response::new(serve((call, Sender::Client), context, requests, stop.clone()))),
        Err(failure) => context.open(call.method(), async { Err(failure) }).await,
    }
}

/// Serves one stream.
pub(crate) fn serve(
    (call, sender): (BatchCall, Sender),
    context: Context,
    requests: Batches,
    stop: CancellationToken,
) -> Replies<v1::ProduceReply> {
    let (replies, stream) = mpsc::channel(PLACES);
    // Ends with its stream.
    let task = AbortOnDropHandle::new(tokio::spawn(async move {
        let places = Arc::new(Semaphore::new(PLACES - 2));
        let reader = Reader { call, sender, context: Arc::new(context), replies, places };
        if let Err(failure) = reader.run(requests, &stop).await
            && let Ok(_all) = reader.places.acquire_many(BATCHES_MAX).await
        {
            // Earlier batches are answered. If the channel is closed, the client has disconnected and needs no reason.
            let _sent = reader.replies.try_send((Err(to_status(&failure)), None));
        }
    }));
    Box::pin(ReceiverStream::new(stream).map(move |(message, _permits)| {
        let _owned = &task;
        message
    }))
}

/// Reads one stream.
struct Reader {
    call: BatchCall,
    sender: Sender,
    context: Arc<Context>,
    replies: ReplySender,
    places: Arc<Semaphore>,
}

impl Reader {
    async fn run(&self, mut requests: Batches, stop: &CancellationToken) -> Result<(), Failure> {
        let replies = &self.replies;
        let opened = tokio::select! {
            opened = self.open(&mut requests) => opened?,
            () = stop.cancelled() => return Err(stopping()),
        };
        let Some((name, collection_id)) = opened else { return Ok(()) };
        let credit = Arc::new(Semaphore::new(limits::STREAM_CREDIT_BYTES));
        let flow = Flow::new();
        let open = produce_request::Open { collection: name.clone(), collection_id };
        let mut forwarder = Forwarder::new(self.call, open);
        let mut pins = ShardPins::default();
        loop {
            let request = tokio::select! {
                request = requests.next() => request,
                () = replies.closed() => return Ok(()),
                () = stop.cancelled() => return Err(stopping()),
            };
            let batch = match request {
                Some(v1::ProduceRequest {
                    message: Some(produce_request::Message::Batch(batch)),
                }) => batch,
                Some(_) => {
                    return Err(invalid("only batches may follow the opening of a batch stream"));
                }
                None => return Ok(()),
            };
            self.context.take_turn(Direction::Write, batch.batch.len(), None).await?;
            let bytes = batch.batch.len().clamp(1, limits::STREAM_CREDIT_BYTES);
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            let (Ok(place), Ok(share)) = (
                Arc::clone(&self.places).acquire_owned().await,
                Arc::clone(&credit).acquire_many_owned(bytes).await,
            ) else {
                return Ok(());
            };
            self.take(
                batch,
                (place, share, None),
                (&name, collection_id),
                flow,
                (&mut forwarder, &mut pins),
            );
        }
    }

    /// Passes a batch to the leader of its shard.
    fn take(
        &self,
        batch: produce_request::Batch,
        permits: Permits,
        (name, collection_id): (&str, u32),
        flow: Flow,
        (forwarder, pins): (&mut Forwarder, &mut ShardPins),
    ) {
        let (context, size) = (&self.context, batch.batch.len());
        let mut responder = Responder {
            method: self.call.method(),
            id: batch.id,
            partition: batch.partition,
            context: Arc::clone(context),
            began: context.now(),
            replies: self.replies.clone(),
            permits: Some(permits),
            pin: None,
        };
        // The collection may have been dropped since the stream was opened, or the right revoked.
        let admitted = context.route(Action::Write, name).and_then(|route| {
            route.check_id(collection_id)?;
            let place = route.place(batch.partition)?;
            responder.pin = pins.pin(&route, place)?;
            Ok((context.hold(size)?, place.shard, route))
        });
        let (held, shard, route) = match admitted {
            Ok(admitted) => admitted,
            Err(failure) => return responder.send(Err(failure)),
        };
        // If one node leads all shards, clients find it. They also leave a node that has stepped aside.
        if self.sender == Sender::Client
            && !context.node.catalog().leaders.is_empty()
            && !context.node.is_aside()
        {
            let (elsewhere, in_flight) = forwarder.route(&context.node, (batch.partition, shard));
            if let Some((_, _, kept)) = &mut responder.permits {
                *kept = Some(in_flight);
            }
            if let Some(leader) = elsewhere {
                return forwarder.send(&context.node, (shard, &leader), batch, responder, held);
            }
        }
        match self.check(&route, batch) {
            Ok((shard, request)) => {
                let write = Submission {
                    request,
                    routes: vec![route],
                    from: flow,
                    bytes: size as u64,
                    term: None,
                    deadline: None,
                    // A batch has no condition, so a refusal depends only on its content.
                    may_arrive_again: false,
                    refusal: None,
                    reply: responder.into_reply(held),
                };
                context.node.submit(shard, write);
            }
            Err(failure) => responder.send(Err(failure)),
        }
    }

    /// Reads the opening message and answers it. `None`: the client disconnected first.
    async fn open(&self, requests: &mut Batches) -> Result<Option<(String, u32)>, Failure> {
        let Some(first) = requests.next().await else { return Ok(None) };
        let Some(produce_request::Message::Open(open)) = first.message else {
            return Err(invalid("a batch stream must begin with the collection it is for"));
        };
        let route = self.context.current_route(Action::Write, &open.collection).await?;
        route.check_id(open.collection_id)?;
        if self.call == BatchCall::BatchPut && !route.is_keyed() {
            let message = format!("collection '{}' has no key index", open.collection);
            return Err(Failure::new(ErrorCode::InvalidArgument, message)
                .with_hint(format!("prkdb produce {}", open.collection)));
        }
        let opened = produce_reply::Opened {
            limits: Some(convert::limits(&self.context.node)),
            credit_bytes: limits::STREAM_CREDIT_BYTES as u64,
            collection_id: route.collection.id,
        };
        let message = Some(produce_reply::Message::Opened(opened));
        let _sent = self.replies.try_send((Ok(v1::ProduceReply { message }), None));
        Ok(Some((open.collection, route.collection.id)))
    }

    fn check(
        &self,
        route: &Route,
        batch: produce_request::Batch,
    ) -> Result<(u32, WriteRequest), Failure> {
        let keyless = match self.call {
            BatchCall::BatchPut => Keyless::Refused,
            BatchCall::Produce => Keyless::Allowed,
        };
        let if_unknown = batch.if_unknown();
        let (shard, mut request) =
            write_of(&self.context.node, route, batch.partition, batch.batch, keyless)?;
        if let WriteRequest::Batch { batch, .. } = &mut request {
            match if_unknown {
                IfUnknown::Unspecified => {}
                IfUnknown::Accept => *batch = batch.clone().with_any_first_sequence(),
                IfUnknown::Refuse => *batch = batch.clone().with_known_producer(),
            }
        }
        if request.producer().is_none() {
            // Without sequences, batches after a failure would not be refused.
            let message = "a batch of a stream must have producer, epoch and sequence";
            return Err(Failure::new(ErrorCode::BatchInvalid, message));
        }
        Ok((shard, request))
    }
}

/// Sends the answer to one batch; dropped unused, it reports an unknown outcome.
pub(crate) struct Responder {
    method: Method,
    id: u64,
    partition: u32,
    context: Arc<Context>,
    began: Duration,
    replies: ReplySender,
    permits: Option<Permits>,
    /// Released after the answer.
    pin: Option<InFlight>,
}

impl Responder {
    /// Passes the answer of another node on.
    pub(crate) fn pass_on(mut self, mut message: produce_reply::Message) {
        let Some(permits) = self.permits.take() else { return };
        let id = match &mut message {
            produce_reply::Message::Ack(ack) => {
                ack.handed_on = true;
                &mut ack.id
            }
            produce_reply::Message::Failed(failed) => &mut failed.id,
            _ => return,
        };
        *id = self.id;
        // The other node counts it as well, with its error.
        self.context.count(self.method, self.began, None);
        let _sent =
            self.replies.try_send((Ok(v1::ProduceReply { message: Some(message) }), Some(permits)));
    }

    pub(crate) fn send(mut self, result: Result<Written, Failure>) {
        self.send_once(result);
    }

    fn send_once(&mut self, result: Result<Written, Failure>) {
        let Some(permits) = self.permits.take() else { return };
        self.context.count(self.method, self.began, result.as_ref().err());
        let (id, partition) = (self.id, self.partition);
        let message = Some(match result {
            Ok(written) => produce_reply::Message::Ack(produce_reply::Ack {
                id,
                partition,
                base_offset: written.base_offset,
                revision: written.revision,
                append_time_ms: written.append_time_ms,
                duplicate: written.kind == WrittenKind::Duplicate,
                handed_on: false,
            }),
            Err(failure) => produce_reply::Message::Failed(produce_reply::Failed {
                id,
                partition,
                detail: Some(to_detail(&failure)),
            }),
        });
        // The permits are released when the message leaves the channel.
        let _sent = self.replies.try_send((Ok(v1::ProduceReply { message }), Some(permits)));
    }

    fn into_reply(self, held: HeldBytes) -> Reply {
        Box::new(move |written| {
            drop(held);
            self.send(written);
        })
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        let message = "the node stopped before the batch was applied";
        self.send_once(Err(Failure::unknown(message)));
    }
}
