//! The requests of an exchange stream, as the transport takes them from the queue.
//!
//! Gets that are next to each other in the queue leave as one `GetRun`. No get waits for others, and none joins a request that
//! has been sent, so reads stay linearizable. Each get keeps its own ID, deadline and retries.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use prkdb_proto::v1::{
    ExchangeRequest, GetRequest, GetRunRequest, exchange_request::Operation, get_run_request,
};
use prkdb_types::limits::{RUN_BYTES_MAX, RUN_GETS_MAX};
use tokio::sync::mpsc;
use tokio_stream::Stream;

use super::{Queued, Waiting};
use crate::runs::DEADLINE_TOLERANCE;

/// An upper bound of the bytes that a get needs in a run besides its key.
const GET_OVERHEAD_BYTES: usize = 20;
/// If nothing is in flight, more gets than this are sent as two runs, so that the client and the node work at the same time.
const UNSPLIT_GETS_MAX: usize = 16;

/// The facts about a server that decide the size of runs.
#[derive(Clone, Debug)]
pub(crate) struct RunLimits {
    pub(crate) message_bytes_max: u64,
    /// Whether the server gets all gets of the collection that was read last. Only then are runs split: several leaders already work
    /// at the same time, and each second half would wait for a second confirmation of its leader.
    pub(crate) serves_all_gets: Arc<AtomicBool>,
}

pub(crate) struct Requests {
    queue: mpsc::Receiver<Queued>,
    waiting: Arc<Waiting>,
    run_bytes_max: usize,
    may_split: Arc<AtomicBool>,
    /// The second half of a run that was split.
    second: Option<ExchangeRequest>,
    /// The request that has ended the last run.
    following: Option<Queued>,
}

fn as_get(queued: &Queued) -> Option<&GetRequest> {
    if let Some(Operation::Get(get)) = &queued.request.operation { Some(get) } else { None }
}

/// Returns whether two timeouts may count as one. 0 means no limit.
fn is_same_timeout(one_ms: u32, other_ms: u32) -> bool {
    (one_ms == 0) == (other_ms == 0)
        && u128::from(one_ms.abs_diff(other_ms)) <= DEADLINE_TOLERANCE.as_millis()
}

impl Requests {
    pub(super) fn new(
        queue: mpsc::Receiver<Queued>,
        waiting: Arc<Waiting>,
        limits: RunLimits,
    ) -> Self {
        let message_max = usize::try_from(limits.message_bytes_max).unwrap_or(usize::MAX);
        let run_bytes_max = RUN_BYTES_MAX.min(message_max / 2);
        Self {
            queue,
            waiting,
            run_bytes_max,
            may_split: limits.serves_all_gets,
            second: None,
            following: None,
        }
    }

    /// Takes the gets from the queue that may share a request with `first`, and returns them with that get. Returns
    /// nothing if there are none.
    fn take_run(&mut self, first: &ExchangeRequest, get: &GetRequest) -> Vec<get_run_request::Get> {
        let mut gets = Vec::new();
        let mut bytes = get.collection.len() + get.key.len() + GET_OVERHEAD_BYTES;
        while let Ok(next) = self.queue.try_recv() {
            let joins = as_get(&next).is_some_and(|other| {
                bytes += other.key.len() + GET_OVERHEAD_BYTES;
                other.collection == get.collection && other.consistency == get.consistency
            });
            let has_room = gets.len() < RUN_GETS_MAX && bytes <= self.run_bytes_max;
            if !joins || !has_room || !is_same_timeout(first.timeout_ms, next.request.timeout_ms) {
                self.following = Some(next);
                break;
            }
            if gets.is_empty() {
                gets.reserve(RUN_GETS_MAX.min(self.queue.len() + 2));
                gets.push(get_run_request::Get { id: first.id, key: get.key.clone() });
            }
            if let Some(Operation::Get(GetRequest { key, .. })) = next.request.operation {
                gets.push(get_run_request::Get { id: next.request.id, key });
            }
        }
        gets
    }

    /// Returns a request as it is, or the run that it starts.
    fn combined(&mut self, first: ExchangeRequest) -> ExchangeRequest {
        let Some(Operation::Get(get)) = &first.operation else { return first };
        let mut gets = self.take_run(&first, get);
        if gets.is_empty() {
            return first;
        }
        let request = |gets: Vec<get_run_request::Get>| {
            let id = gets.first().map_or(first.id, |get| get.id);
            let (collection, consistency) = (get.collection.clone(), get.consistency);
            let run = GetRunRequest { collection, consistency, gets };
            ExchangeRequest {
                id,
                timeout_ms: first.timeout_ms,
                operation: Some(Operation::GetRun(run)),
            }
        };
        if self.may_split.load(Ordering::Relaxed)
            && gets.len() > UNSPLIT_GETS_MAX
            && self.waiting.table().answers.len() <= gets.len()
        {
            self.second = Some(request(gets.split_off(gets.len() / 2)));
        }
        request(gets)
    }
}

impl Stream for Requests {
    type Item = ExchangeRequest;

    fn poll_next(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(second) = self.second.take() {
            return Poll::Ready(Some(second));
        }
        let next = match self.following.take() {
            None => ready!(self.queue.poll_recv(task)),
            following => following,
        };
        let may_combine = self.waiting.accepts_get_runs.load(Ordering::Acquire);
        Poll::Ready(
            next.map(Queued::into_request)
                .map(|request| if may_combine { self.combined(request) } else { request }),
        )
    }
}
