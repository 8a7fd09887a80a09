//! Sends exactly one response for each request of a stream, and holds its permits until the transport has taken it.

use std::{
    pin::Pin,
    sync::Arc,
    task::{self, Poll, ready},
    time::Duration,
};

use futures_util::Stream;
use prkdb_proto::v1::{self, exchange_reply};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, mpsc},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::Reader;
use crate::{
    context::Context,
    limits::HeldBytes,
    metrics::Method,
    outcome::{Failure, Reply, to_detail},
    service::{
        convert::{ReplyShape, write_reply},
        kv::charge_previous,
    },
};

/// The channel has a slot for each of the stream's places, so it is never full.
pub(super) type Sender = mpsc::Sender<Outgoing>;

pub(super) enum Outgoing {
    Responses(Responses),
    End(Status),
}

#[derive(Default)]
pub(super) struct Responses {
    messages: std::vec::IntoIter<v1::ExchangeReply>,
    _places: Option<OwnedSemaphorePermit>,
    _share: Option<OwnedSemaphorePermit>,
}

/// The responses of a stream. Dropping it stops the task that reads the requests.
pub(super) struct ResponseStream {
    receiver: mpsc::Receiver<Outgoing>,
    current: Responses,
    _reader: AbortOnDropHandle<()>,
}

impl ResponseStream {
    pub(super) fn new(receiver: mpsc::Receiver<Outgoing>, reader: AbortOnDropHandle<()>) -> Self {
        Self { receiver, current: Responses::default(), _reader: reader }
    }
}

impl Stream for ResponseStream {
    type Item = Result<v1::ExchangeReply, Status>;

    fn poll_next(
        mut self: Pin<&mut Self>,
        task: &mut task::Context<'_>,
    ) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(message) = self.current.messages.next() {
                return Poll::Ready(Some(Ok(message)));
            }
            self.current = Responses::default();
            match ready!(self.receiver.poll_recv(task)) {
                Some(Outgoing::Responses(responses)) => self.current = responses,
                Some(Outgoing::End(status)) => return Poll::Ready(Some(Err(status))),
                None => return Poll::Ready(None),
            }
        }
    }
}

/// Responds to one request, or to those of a run. If it is dropped unused, it reports an unknown outcome.
pub(super) struct Responder {
    ids: Vec<u64>,
    pub(super) context: Arc<Context>,
    method: Method,
    /// The number of calls that one response counts as in the metrics.
    pub(super) calls_per_response: usize,
    /// Whether successful gets share one response, because they have shared a request.
    pub(super) is_get_run: bool,
    began: Duration,
    replies: Sender,
    places: Option<OwnedSemaphorePermit>,
    /// A part of the bytes that one stream may have in memory.
    pub(super) share: Option<OwnedSemaphorePermit>,
}

impl Responder {
    pub(super) fn new(reader: &Reader, method: Method, ids: Vec<u64>) -> Self {
        let count = u32::try_from(ids.len()).unwrap_or(u32::MAX);
        let places = Arc::clone(&reader.places).try_acquire_many_owned(count).ok();
        debug_assert!(places.is_some(), "a request is read only if it has a place");
        Self {
            ids,
            context: Arc::clone(&reader.context),
            method,
            calls_per_response: 1,
            is_get_run: false,
            began: reader.context.now(),
            replies: reader.replies.clone(),
            places,
            share: None,
        }
    }

    /// Moves the first requests to a new responder, with their part of the permits.
    pub(super) fn split_front(&mut self, count: usize) -> Self {
        let all = self.ids.len();
        let part =
            |permit: &mut OwnedSemaphorePermit| permit.split(permit.num_permits() * count / all);
        Self {
            places: self.places.as_mut().and_then(part),
            share: self.share.as_mut().and_then(part),
            ids: self.ids.drain(..count).collect(),
            context: Arc::clone(&self.context),
            replies: self.replies.clone(),
            ..*self
        }
    }

    /// Responds to the only request.
    pub(super) fn send(self, result: Result<exchange_reply::Result, Failure>) {
        self.send_all([result]);
    }

    /// Responds to the requests in order. `results` must have an item for each.
    pub(super) fn send_all(
        mut self,
        results: impl IntoIterator<Item = Result<exchange_reply::Result, Failure>>,
    ) {
        self.respond(results);
    }

    /// Responds to all requests with the same error.
    pub(super) fn fail(self, failure: &Failure) {
        self.send_all(std::iter::repeat_with(|| Err(failure.clone())));
    }

    fn respond(
        &mut self,
        results: impl IntoIterator<Item = Result<exchange_reply::Result, Failure>>,
    ) {
        let ids = std::mem::take(&mut self.ids);
        let mut successes = ids.len();
        let capacity = |is_used: bool| if is_used { ids.len() } else { 0 };
        let mut messages = Vec::with_capacity(capacity(!self.is_get_run));
        let mut gets = Vec::with_capacity(capacity(self.is_get_run));
        for (&id, result) in ids.iter().zip(results) {
            let result = result.unwrap_or_else(|failure| {
                successes -= 1;
                self.count_failure(&failure);
                exchange_reply::Result::Error(to_detail(&failure))
            });
            match result {
                exchange_reply::Result::Get(v1::GetReply { found, revision })
                    if self.is_get_run =>
                {
                    gets.push(v1::get_run_reply::Get { id, found, revision });
                }
                result => messages.push(v1::ExchangeReply { id, result: Some(result) }),
            }
        }
        debug_assert_eq!(messages.len() + gets.len(), ids.len(), "each request has a result");
        if let Some(id) = gets.first().map(|first| first.id) {
            let result = Some(exchange_reply::Result::GetRun(v1::GetRunReply { gets }));
            messages.push(v1::ExchangeReply { id, result });
        }
        self.context.count_successes(self.method, self.began, successes * self.calls_per_response);
        let responses = Responses {
            messages: messages.into_iter(),
            _places: self.places.take(),
            _share: self.share.take(),
        };
        // If the channel is closed, the client has disconnected.
        let _sent = self.replies.try_send(Outgoing::Responses(responses));
    }

    fn count_failure(&self, failure: &Failure) {
        match &failure.changes {
            None => {
                for _ in 0..self.calls_per_response {
                    self.context.count(self.method, self.began, Some(failure));
                }
            }
            // The other changes count when they are sent again.
            Some(changes) => {
                for (_, refusal) in &changes.0 {
                    let failure = refusal.as_ref().map(|it| Failure::new(it.code, ""));
                    self.context.count(self.method, self.began, failure.as_ref());
                }
            }
        }
    }

    pub(super) fn into_reply(self, shape: ReplyShape, held: HeldBytes) -> Reply {
        // The previous value is read from the log, which must not block the task that applies.
        let runtime = shape.wants_previous.then(Handle::current);
        Box::new(move |written| {
            drop(held);
            let answer = move || {
                let reply = written.and_then(|written| write_reply(&written, &shape));
                let reply = reply.inspect(|reply| charge_previous(&self.context, reply));
                self.send(reply.map(exchange_reply::Result::Write));
            };
            match runtime {
                Some(runtime) => drop(runtime.spawn(async move { answer() })),
                None => answer(),
            }
        })
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.ids.is_empty() {
            let message = "the node stopped before the write was applied";
            self.respond(std::iter::repeat_with(|| Err(Failure::unknown(message))));
        }
    }
}
