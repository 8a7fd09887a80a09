//! `Kv.Exchange`: single operations over one stream, answered in any order.
//!
//! One task reads the stream. A get is answered at once, or waits concurrently (`reads`); a write's reply goes from the
//! task that applies it straight into the stream. Pending operations are bounded: beyond the limit nothing more is
//! read, and HTTP/2 flow control makes the client wait. When the node stops, the stream ends with that as its reason,
//! after the replies to everything that was read.

mod queues;
mod reads;

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::StreamExt as _;
use prkdb_proto::v1::{self, exchange_reply, exchange_request};
use prkdb_types::{ErrorCode, limits::STREAM_CREDIT_BYTES};
use prost::Message as _;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::{Status, Streaming};

use queues::Queues;
use reads::{Read, Reads};

use super::{
    convert::{ReplyShape, Routed, write_reply},
    kv::{self, Replies, stopping},
    rates::cost,
    split_repeats::Change,
};
use crate::{
    context::{Context, check_deadline, deadline_after},
    core::Submission,
    limits::HeldBytes,
    metrics::Method,
    outcome::{Failure, Reply, to_detail, to_status},
    proposer::queue::Flow,
    quotas::Direction,
};

/// Operations of one stream in flight at once.
const OPERATIONS_MAX: u32 = 1024;
/// One more slot, for the reason why the stream ends.
const PLACES: usize = 1025;

/// A reply, with the permits that it holds until it leaves the channel. The channel has a slot for each permit, so it
/// is never full.
type Sender = mpsc::Sender<(Result<v1::ExchangeReply, Status>, Option<Permits>)>;

/// A slot in the channel, and a share of the bytes that one stream may have in memory.
struct Permits {
    _place: OwnedSemaphorePermit,
    _share: Option<OwnedSemaphorePermit>,
}

/// Serves one stream.
pub(super) fn serve(
    context: Context,
    requests: Streaming<v1::ExchangeRequest>,
    stop: CancellationToken,
) -> Replies<v1::ExchangeReply> {
    let (replies, stream) = mpsc::channel(PLACES);
    let context = Arc::new(context);
    let bytes = Arc::new(Semaphore::new(STREAM_CREDIT_BYTES));
    let reader = Reader {
        reads: Reads::new(Arc::clone(&context), Arc::clone(&bytes)),
        context,
        flow: Flow::new(),
        replies,
        places: Arc::new(Semaphore::new(PLACES - 1)),
        bytes,
    };
    // Ends when the client disconnects or drops the replies.
    let task = AbortOnDropHandle::new(tokio::spawn(reader.run(requests, stop)));
    Box::pin(ReceiverStream::new(stream).map(move |(reply, _permits)| {
        let _owned = &task;
        reply
    }))
}

/// Waits until a stream has room for this many bytes.
async fn share(bytes: &Arc<Semaphore>, size: usize) -> Option<OwnedSemaphorePermit> {
    let size = u32::try_from(size.min(STREAM_CREDIT_BYTES)).unwrap_or(u32::MAX);
    // Never closed.
    Arc::clone(bytes).acquire_many_owned(size).await.ok()
}

/// Reads one stream.
#[derive(Clone)]
struct Reader {
    context: Arc<Context>,
    flow: Flow,
    replies: Sender,
    places: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    reads: Reads,
}

impl Reader {
    async fn run(self, mut requests: Streaming<v1::ExchangeRequest>, stop: CancellationToken) {
        let replies = self.replies.clone();
        // Outside the loop, so that they do not register a waiter for each request.
        let (mut closed, mut stopped) = (pin!(replies.closed()), pin!(stop.cancelled()));
        let mut queues = None;
        loop {
            let Ok(place) = Arc::clone(&self.places).acquire_owned().await else { return };
            let request = tokio::select! {
                request = requests.message() => request,
                () = &mut closed => return,
                () = &mut stopped => {
                    drop(place);
                    return self.end().await;
                }
            };
            // The client has sent its last request, or has disconnected; pending replies are still sent.
            let Ok(Some(request)) = request else { return };
            self.begin(request, place, &mut queues).await;
        }
    }

    /// Sends the reason why the stream ends, once every reply has left.
    async fn end(self) {
        if let Ok(_all) = self.places.acquire_many(OPERATIONS_MAX).await {
            // If the channel is closed, the client has disconnected and needs no reason.
            let _sent = self.replies.try_send((Err(to_status(&stopping())), None));
        }
    }

    async fn begin(
        &self,
        request: v1::ExchangeRequest,
        place: OwnedSemaphorePermit,
        queues: &mut Option<Queues>,
    ) {
        let size = request.encoded_len();
        let responder = Responder {
            id: request.id,
            context: Arc::clone(&self.context),
            method: method_of(request.operation.as_ref()),
            began: self.context.now(),
            replies: self.replies.clone(),
            place: Some(place),
            share: share(&self.bytes, size).await,
        };
        if let Some(client) = self.context.client() {
            let direction = match responder.method {
                Method::ExchangeGet | Method::ExchangeMultiGet => Direction::Read,
                _ => Direction::Write,
            };
            // The queues stay when the quota ends, so that no write overtakes one that waits.
            if queues.is_some() || client.has_rate(direction) {
                let queues = queues.get_or_insert_with(|| Queues::start(self));
                return queues.push(&self.context, direction, request, responder);
            }
            client.charge(direction, cost(direction, size));
        }
        self.carry_out((request, size), responder, None).await;
    }

    /// Carries out an operation of `size` bytes. One that has waited brings its deadline.
    async fn carry_out(
        &self,
        (request, size): (v1::ExchangeRequest, usize),
        responder: Responder,
        deadline: Option<Instant>,
    ) {
        let change = match request.operation {
            Some(exchange_request::Operation::Put(put)) => Change::Put(put),
            Some(exchange_request::Operation::Delete(delete)) => Change::Delete(delete),
            Some(exchange_request::Operation::Get(get)) => {
                return self.reads.serve(Read::One(get), responder).await;
            }
            Some(exchange_request::Operation::MultiGet(get)) => {
                return self.reads.serve(Read::Many(get), responder).await;
            }
            None => {
                let message = "the request has no operation";
                return responder.send(Err(Failure::new(ErrorCode::InvalidArgument, message)));
            }
        };
        let deadline = deadline.unwrap_or_else(|| deadline_of(request.timeout_ms));
        let context = &self.context;
        if let Some(answer) = change.earlier_answer(context).await.transpose() {
            return responder.send(answer.map(exchange_reply::Result::Write));
        }
        let routed = kv::route(context, change).await;
        let prepared = routed.and_then(|routed| {
            check_deadline(deadline)?;
            let held = context.hold(size)?;
            let handle = context.node.shard(routed.place.shard)?;
            Ok((routed, handle, held))
        });
        match prepared {
            Ok((routed, handle, held)) => {
                let shard = Arc::clone(&handle.shard);
                let Routed { route, place, request, wants_previous, may_arrive_again } = routed;
                let shape = ReplyShape { shard, number: place.number, wants_previous };
                let reply = responder.into_reply(shape, held);
                let write = Submission {
                    request,
                    routes: vec![route],
                    from: self.flow,
                    bytes: size as u64,
                    term: None,
                    deadline: Some(deadline),
                    may_arrive_again,
                    refusal: None,
                    reply,
                };
                handle.group.run_here(|| context.node.submit(place.shard, write));
            }
            Err(failure) => responder.send(Err(failure)),
        }
    }
}

fn deadline_of(timeout_ms: u32) -> Instant {
    deadline_after((timeout_ms > 0).then(|| Duration::from_millis(timeout_ms.into())))
}

fn method_of(operation: Option<&exchange_request::Operation>) -> Method {
    match operation {
        Some(exchange_request::Operation::Put(_)) => Method::ExchangePut,
        Some(exchange_request::Operation::Get(_)) => Method::ExchangeGet,
        Some(exchange_request::Operation::Delete(_)) => Method::ExchangeDelete,
        Some(exchange_request::Operation::MultiGet(_)) => Method::ExchangeMultiGet,
        None => Method::Exchange,
    }
}

/// Sends the reply to one operation; dropped unused, it reports an unknown outcome.
struct Responder {
    id: u64,
    context: Arc<Context>,
    method: Method,
    began: Duration,
    replies: Sender,
    place: Option<OwnedSemaphorePermit>,
    share: Option<OwnedSemaphorePermit>,
}

impl Responder {
    fn send(mut self, result: Result<exchange_reply::Result, Failure>) {
        self.send_once(result);
    }

    fn send_once(&mut self, result: Result<exchange_reply::Result, Failure>) {
        let Some(place) = self.place.take() else { return };
        self.context.count(self.method, self.began, result.as_ref().err());
        let result =
            result.unwrap_or_else(|failure| exchange_reply::Result::Error(to_detail(&failure)));
        let reply = v1::ExchangeReply { id: self.id, result: Some(result) };
        let permits = Permits { _place: place, _share: self.share.take() };
        // If the channel is closed, the client has disconnected.
        let _sent = self.replies.try_send((Ok(reply), Some(permits)));
    }

    fn into_reply(self, shape: ReplyShape, held: HeldBytes) -> Reply {
        let wants_previous = shape.wants_previous;
        let here = Handle::current();
        Box::new(move |written| {
            drop(held);
            let answer = move || {
                let reply = written.and_then(|written| write_reply(&written, &shape));
                self.send(reply.map(exchange_reply::Result::Write));
            };
            if wants_previous {
                // The previous value is read from the log, which must not block the task that applies.
                let _task = here.spawn(async move { answer() });
            } else {
                answer();
            }
        })
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        let message = "the node stopped before the write was applied";
        self.send_once(Err(Failure::unknown(message)));
    }
}
