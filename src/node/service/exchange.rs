//! `Kv.Exchange`: single operations over one stream, answered in any order.
//!
//! One task reads the stream. It takes all requests that are ready, and handles neighbouring gets (`reads`) or puts (`puts`) of
//! a collection as a *run*, which shares the route, the permission check and the permits. A write's reply goes from the
//! task that applies it straight into the stream. Pending operations are bounded: beyond the limit nothing more is
//! read, and HTTP/2 flow control makes the client wait. When the node stops, the stream ends with that as its reason,
//! after the replies to everything that was read.

mod changes;
mod puts;
mod queues;
mod reads;
mod responder;

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{self, Poll},
    time::Duration,
};

use futures_util::StreamExt as _;
use prkdb_proto::v1::{self, exchange_reply, exchange_request::Operation};
use prkdb_types::{
    ErrorCode,
    limits::{RUN_BYTES_MAX, RUN_CHANGES_MAX, RUN_PUTS_MAX, STREAM_CREDIT_BYTES},
};
use prost::Message as _;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::Streaming;

use queues::Queues;
use reads::{Read, Reads};
use responder::{Outgoing, Responder, ResponseStream, Sender};

use super::{
    convert::{ReplyShape, Routed},
    kv::{self, Replies, stopping},
    rates::cost,
    split_repeats::Change,
};
use crate::{
    context::{Context, check_deadline, deadline_after},
    core::Submission,
    metrics::Method,
    outcome::{Failure, to_status},
    proposer::queue::Flow,
    quotas::Direction,
    router::Route,
    security::{Action, Resource},
};

/// Operations of one stream in flight at once.
const OPERATIONS_MAX: u32 = 1024;
/// One more slot, for the reason why the stream ends.
const PLACES: usize = 1025;

/// Requests that were read together, each with its size.
type Ready = VecDeque<(v1::ExchangeRequest, usize)>;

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
    Box::pin(ResponseStream::new(stream, task))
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
        let mut ready = Ready::new();
        loop {
            // Only this task takes places, so those that are free now stay free.
            if self.places.available_permits() == 0 && self.places.acquire().await.is_err() {
                return;
            }
            let has_ended = tokio::select! {
                has_ended = poll_fn(|task| self.poll_requests(&mut requests, task, &mut ready)) => has_ended,
                () = &mut closed => return,
                () = &mut stopped => return self.end().await,
            };
            while !ready.is_empty() {
                self.begin_next(&mut ready, &mut queues).await;
            }
            // The client has sent its last request, or has disconnected; pending replies are still sent.
            if has_ended {
                return;
            }
        }
    }

    /// Adds the requests that have arrived to the empty `ready`, up to the size of a run. Returns whether the stream has ended.
    fn poll_requests(
        &self,
        requests: &mut Streaming<v1::ExchangeRequest>,
        task: &mut task::Context<'_>,
        ready: &mut Ready,
    ) -> Poll<bool> {
        let count_max = self.places.available_permits().min(RUN_PUTS_MAX);
        let mut bytes = 0;
        while ready.len() < count_max && bytes < RUN_BYTES_MAX {
            match requests.poll_next_unpin(task) {
                Poll::Ready(Some(Ok(request))) => {
                    let size = request.encoded_len();
                    bytes += size;
                    ready.push_back((request, size));
                }
                Poll::Ready(None | Some(Err(_))) => return Poll::Ready(true),
                Poll::Pending if ready.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready(false)
    }

    /// Sends the reason why the stream ends, once every reply has left.
    async fn end(self) {
        if let Ok(_all) = self.places.acquire_many(OPERATIONS_MAX).await {
            // If the channel is closed, the client has disconnected and needs no reason.
            let _sent = self.replies.try_send(Outgoing::End(to_status(&stopping())));
        }
    }

    /// Starts the first request, together with the following ones that can be in its run.
    async fn begin_next(&self, ready: &mut Ready, queues: &mut Option<Queues>) {
        let Some((first, _)) = ready.front() else { return };
        let direction = direction_of(first);
        let has_rate = |direction| self.context.client().is_some_and(|it| it.has_rate(direction));
        // The queues stay when the quota ends, so that no write overtakes one that waits.
        let is_limited = queues.is_some()
            || has_rate(direction)
            || (wants_previous(first) && has_rate(Direction::Read));
        if matches!(first.operation, Some(Operation::GetRun(_))) {
            return self.begin_get_run(ready, is_limited).await;
        }
        if !is_limited && (self.begin_gets(ready).await || self.begin_puts(ready).await) {
            return;
        }
        let Some((request, size)) = ready.pop_front() else { return };
        let mut responder = Responder::new(self, method_of(&request), vec![request.id]);
        responder.calls_per_response = match &request.operation {
            Some(Operation::PutRun(run)) => run.puts.len().clamp(1, RUN_PUTS_MAX),
            Some(Operation::ChangeRun(run)) => run.changes.len().clamp(1, RUN_CHANGES_MAX),
            _ => 1,
        };
        responder.share = share(&self.bytes, size).await;
        if is_limited {
            let queues = queues.get_or_insert_with(|| Queues::start(self));
            return queues.push(&self.context, direction, request, responder);
        }
        if wants_previous(&request) {
            self.charge(Direction::Read, cost(Direction::Read, size));
        }
        self.charge(direction, cost_of(&request, size));
        self.carry_out((request, size), responder, None).await;
    }

    fn charge(&self, direction: Direction, cost: usize) {
        if let Some(client) = self.context.client() {
            client.charge(direction, cost);
        }
    }

    /// Returns the route for a run. Without one, each request is handled alone, which reports and audits the reason.
    fn route_of_run(&self, action: Action, collection: &str) -> Option<Arc<Route>> {
        if !self.context.may(action, Resource::Collection(collection)) {
            return None;
        }
        self.context.route(action, collection).ok().filter(|route| route.is_keyed())
    }

    /// Carries out an operation of `size` bytes. One that has waited brings its deadline.
    async fn carry_out(
        &self,
        (request, size): (v1::ExchangeRequest, usize),
        responder: Responder,
        deadline: Option<Instant>,
    ) {
        let deadline = deadline.unwrap_or_else(|| deadline_of(request.timeout_ms));
        let change = match request.operation {
            Some(Operation::PutRun(run)) => {
                return self.put_run((run, size), responder, deadline).await;
            }
            Some(Operation::ChangeRun(run)) => {
                let routed = Box::pin(changes::route(&self.context, run)).await;
                return self.submit((routed, size), responder, deadline);
            }
            Some(Operation::Put(put)) => Change::Put(put),
            Some(Operation::Delete(delete)) => Change::Delete(delete),
            Some(Operation::Get(get)) => {
                return self.reads.serve(Read::One(get), responder).await;
            }
            Some(Operation::MultiGet(get)) => {
                return self.reads.serve(Read::Many(get), responder).await;
            }
            // A run of gets was split before.
            None | Some(Operation::GetRun(_)) => {
                let message = "the request has no operation";
                return responder.send(Err(Failure::new(ErrorCode::InvalidArgument, message)));
            }
        };
        let context = &self.context;
        if let Some(answer) = change.earlier_answer(context).await.transpose() {
            return responder.send(answer.map(exchange_reply::Result::Write));
        }
        self.submit((kv::route(context, change).await, size), responder, deadline);
    }

    /// Passes a write of `size` bytes to its shard.
    fn submit(
        &self,
        (routed, size): (Result<Routed, Failure>, usize),
        responder: Responder,
        deadline: Instant,
    ) {
        let context = &self.context;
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

fn method_of(request: &v1::ExchangeRequest) -> Method {
    match &request.operation {
        Some(Operation::ChangeRun(run)) if run.changes.iter().all(|it| it.value.is_none()) => {
            Method::ExchangeDelete
        }
        Some(Operation::Put(_) | Operation::PutRun(_) | Operation::ChangeRun(_)) => {
            Method::ExchangePut
        }
        Some(Operation::Get(_) | Operation::GetRun(_)) => Method::ExchangeGet,
        Some(Operation::Delete(_)) => Method::ExchangeDelete,
        Some(Operation::MultiGet(_)) => Method::ExchangeMultiGet,
        None => Method::Exchange,
    }
}

fn direction_of(request: &v1::ExchangeRequest) -> Direction {
    match request.operation {
        Some(Operation::Get(_) | Operation::GetRun(_) | Operation::MultiGet(_)) => Direction::Read,
        _ => Direction::Write,
    }
}

/// Returns whether a request is a write that also counts as a read.
fn wants_previous(request: &v1::ExchangeRequest) -> bool {
    match &request.operation {
        Some(Operation::Put(put)) => put.want_previous,
        Some(Operation::Delete(delete)) => delete.want_previous,
        _ => false,
    }
}

/// Returns what a request of `size` bytes counts towards a rate. Each write of a run counts as a request.
fn cost_of(request: &v1::ExchangeRequest, size: usize) -> usize {
    let whole = cost(direction_of(request), size);
    let of_write = |key: &[u8], value: &[u8]| cost(Direction::Write, key.len() + value.len());
    whole.max(match &request.operation {
        Some(Operation::PutRun(run)) => {
            run.puts.iter().map(|it| of_write(&it.key, &it.value)).sum()
        }
        Some(Operation::ChangeRun(run)) => {
            let changes = run.changes.iter();
            changes.map(|it| of_write(&it.key, it.value.as_deref().unwrap_or_default())).sum()
        }
        _ => 0,
    })
}
