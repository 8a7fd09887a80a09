//! The gets of one stream.
//!
//! Gets of one shard that arrive together share a read barrier, whether they are single requests or parts of runs. If other
//! nodes must confirm the barrier, several barriers wait at once. Values are read by one task at a time, so that a stream
//! never has more of them in memory than it may.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use prkdb_proto::v1::{self, exchange_reply, exchange_request::Operation};
use prkdb_storage::bug::bug;
use prkdb_types::limits::{RUN_BYTES_MAX, RUN_GETS_MAX};
use prost::Message as _;
use tokio::sync::{Mutex, Semaphore};

use super::{Reader, Ready, Responder, share};
use crate::{
    context::Context,
    metrics::Method,
    outcome::{Failure, invalid, of_a_read},
    quotas::{Direction, REQUEST_BYTES_MIN},
    router::Route,
    security::Action,
    service::kv,
    shards::ShardHandle,
};

/// A read request.
pub(super) enum Read {
    One(v1::GetRequest),
    Many(v1::MultiGetRequest),
}

/// The collection and the consistency of gets that are served together.
#[derive(Clone)]
struct Source {
    route: Arc<Route>,
    consistency: v1::Consistency,
}

/// The gets of one shard that share a read barrier.
struct Gets {
    keys: Vec<Bytes>,
    /// Divides `keys` by response, because a response never has the gets of two runs.
    parts: Vec<Part>,
}

/// The gets of one run, or consecutive single gets.
struct Part {
    /// The position of the run among the requests that were taken together.
    run: Option<usize>,
    count: usize,
}

/// The gets of one shard, with their IDs and the memory that they hold while they wait.
struct Collected {
    gets: Gets,
    ids: Vec<u64>,
    bytes: usize,
}

/// Returns the collection and the consistency of a get or a run of gets.
fn target_of(request: &v1::ExchangeRequest) -> Option<(&str, i32)> {
    match &request.operation {
        Some(Operation::Get(get)) => Some((&get.collection, get.consistency)),
        Some(Operation::GetRun(run)) => Some((&run.collection, run.consistency)),
        _ => None,
    }
}

fn as_run(request: &v1::ExchangeRequest) -> Option<&v1::GetRunRequest> {
    if let Some(Operation::GetRun(run)) = &request.operation { Some(run) } else { None }
}

fn has_valid_length(run: &v1::GetRunRequest) -> bool {
    (1..=RUN_GETS_MAX).contains(&run.gets.len())
}

impl Reader {
    /// Starts the gets and runs at the front of `ready` that have the same collection and consistency. Returns whether there
    /// was one.
    pub(super) async fn begin_gets(&self, ready: &mut Ready) -> bool {
        let target = ready.front().and_then(|(request, _)| target_of(request));
        let Some(source) = target.and_then(|target| self.source(target)) else { return false };
        let is_alone = self.context.node.is_alone();
        let (requests, shards) = self.select_gets(ready, &source.route, is_alone);
        for (shard, Collected { gets, ids, bytes }) in by_shard(ready.drain(..requests), &shards) {
            self.charge(Direction::Read, ids.len() * REQUEST_BYTES_MIN);
            let mut responder = Responder::new(self, Method::ExchangeGet, ids);
            if is_alone {
                self.reads.answer_gets(&source, shard, gets, responder).await;
            } else {
                responder.share = share(&self.bytes, bytes).await;
                let (reads, source) = (self.reads.clone(), source.clone());
                // The barrier has a timeout, and sending to a closed stream returns at once.
                tokio::spawn(
                    async move { reads.answer_gets(&source, shard, gets, responder).await },
                );
            }
        }
        requests > 0
    }

    /// Returns how many requests at the front of `ready` can be served together, and the shard of each of their gets.
    fn select_gets(&self, ready: &Ready, route: &Route, is_alone: bool) -> (usize, Vec<u32>) {
        let mut shards = Vec::with_capacity(ready.len());
        let Some((first, _)) = ready.front() else { return (0, shards) };
        let places = self.places.available_permits();
        for (index, (request, _)) in ready.iter().enumerate() {
            // A single node has no confirmation to share. It serves each run alone, so that the client gets a response sooner.
            let is_separate = is_alone && index > 0 && as_run(first).or(as_run(request)).is_some();
            if is_separate || target_of(request) != target_of(first) {
                return (index, shards);
            }
            let selected = shards.len();
            let mut add = |key: &Bytes| route.shard_of(key).map(|it| shards.push(it)).is_ok();
            let is_routed = match &request.operation {
                Some(Operation::Get(get)) => add(&get.key),
                Some(Operation::GetRun(run)) => {
                    has_valid_length(run) && run.gets.iter().all(|get| add(&get.key))
                }
                _ => false,
            };
            // Each get needs a place, and so does each request that stays in `ready`.
            let remaining = ready.len() - index - 1;
            if !is_routed || shards.len() + remaining > places {
                shards.truncate(selected);
                return (index, shards);
            }
        }
        (ready.len(), shards)
    }

    /// Starts the run at the front of `ready`, which the client has put together. If its gets cannot be served together, or
    /// must wait for a rate, they take its place in `ready` as single requests.
    pub(super) async fn begin_get_run(&self, ready: &mut Ready, is_limited: bool) {
        let Some(run) = ready.front().and_then(|(request, _)| as_run(request)) else { return };
        let count = run.gets.len();
        if !has_valid_length(run) {
            let Some((request, _)) = ready.pop_front() else { return };
            let message = format!("the run has {count} gets; send 1 to {RUN_GETS_MAX} (run-gets)");
            let responder = Responder::new(self, Method::ExchangeGet, vec![request.id]);
            return responder.send(Err(of_a_read(invalid(message))));
        }
        // Only the first run waits for places. Further runs join it if their places are free.
        let places = u32::try_from(count + ready.len() - 1).unwrap_or(u32::MAX);
        drop(self.places.acquire_many(places).await);
        if !is_limited && self.begin_gets(ready).await {
            if !ready.is_empty() {
                // The transport sends this response first, so that the client can work during the next run.
                tokio::task::yield_now().await;
            }
            return;
        }
        let Some((request, _)) = ready.pop_front() else { return };
        let v1::ExchangeRequest { timeout_ms, operation, .. } = request;
        let Some(Operation::GetRun(run)) = operation else { return };
        for v1::get_run_request::Get { id, key } in run.gets.into_iter().rev() {
            let (collection, consistency) = (run.collection.clone(), run.consistency);
            let operation = Some(Operation::Get(v1::GetRequest { collection, key, consistency }));
            let request = v1::ExchangeRequest { id, timeout_ms, operation };
            let size = request.encoded_len();
            ready.push_front((request, size));
        }
    }

    fn source(&self, (collection, consistency): (&str, i32)) -> Option<Source> {
        let consistency = kv::consistency(consistency).ok()?;
        Some(Source { route: self.route_of_run(Action::Read, collection)?, consistency })
    }
}

/// Groups the gets of some requests by shard. `shards` has the shard of each get.
fn by_shard(
    requests: impl Iterator<Item = (v1::ExchangeRequest, usize)>,
    shards: &[u32],
) -> BTreeMap<u32, Collected> {
    let mut by_shard = BTreeMap::new();
    let mut next_shards = shards.iter();
    let mut add = |run: Option<usize>, id: u64, key: Bytes, size: usize| {
        let Some(shard) = next_shards.next() else { return };
        let Collected { gets, ids, bytes } = by_shard.entry(*shard).or_insert_with(|| {
            let count = shards.iter().filter(|other| *other == shard).count();
            let gets = Gets { keys: Vec::with_capacity(count), parts: Vec::new() };
            Collected { gets, ids: Vec::with_capacity(count), bytes: 0 }
        });
        match gets.parts.last_mut() {
            Some(part) if part.run == run => part.count += 1,
            _ => gets.parts.push(Part { run, count: 1 }),
        }
        gets.keys.push(key);
        ids.push(id);
        *bytes += size;
    };
    for (index, (request, size)) in requests.enumerate() {
        match request.operation {
            Some(Operation::Get(get)) => add(None, request.id, get.key, size),
            Some(Operation::GetRun(run)) => {
                let size = size / run.gets.len();
                run.gets.into_iter().for_each(|get| add(Some(index), get.id, get.key, size));
            }
            _ => {}
        }
    }
    by_shard
}

/// Answers the gets of one stream.
#[derive(Clone)]
pub(super) struct Reads {
    context: Arc<Context>,
    bytes: Arc<Semaphore>,
    turn: Arc<Mutex<()>>,
}

impl Reads {
    /// Returns the gets of a stream that has room for this many bytes.
    pub(super) fn new(context: Arc<Context>, bytes: Arc<Semaphore>) -> Self {
        Self { context, bytes, turn: Arc::default() }
    }

    /// Answers a get; returns earlier if the get has to wait for other nodes.
    pub(super) async fn serve(&self, read: Read, responder: Responder) {
        if self.context.node.is_alone() {
            self.answer(read, responder).await;
        } else {
            self.answer_apart(read, responder);
        }
    }

    async fn answer_gets(
        &self,
        Source { route, consistency }: &Source,
        shard: u32,
        Gets { keys, parts }: Gets,
        mut responder: Responder,
    ) {
        let is_stale = *consistency == v1::Consistency::Stale
            || (*consistency == v1::Consistency::Follower && bug!(FollowerReadIsStale))
            || (bug!(SharedGetsAreStale) && parts.iter().any(|part| part.run.is_some()));
        let barrier = async {
            let handle = self.context.node.shard(shard)?;
            if is_stale { Ok(handle) } else { handle.read_barrier().await.map(|()| handle) }
        };
        let handle = match barrier.await {
            Ok(handle) => handle,
            Err(failure) => return responder.fail(&self.context.node.read_failed(failure)),
        };
        if !is_stale && route.newer_version_in(shard, &handle.shard).is_some() {
            for key in keys {
                let collection = route.collection.name.as_str().to_owned();
                let get = v1::GetRequest { collection, key, consistency: (*consistency).into() };
                self.answer_apart(Read::One(get), responder.split_front(1));
            }
            return;
        }
        let _turn = self.turn.lock().await;
        responder.share = None;
        let mut keys = keys.as_slice();
        for Part { run, count } in parts {
            let (mut unread, later) = keys.split_at(count);
            keys = later;
            while !unread.is_empty() {
                let (results, bytes) = self.read_some(route, &handle, unread);
                unread = unread.get(results.len()..).unwrap_or_default();
                let mut front = responder.split_front(results.len());
                front.is_get_run = run.is_some();
                front.share = share(&self.bytes, bytes).await;
                front.send_all(results);
            }
        }
    }

    /// Reads keys until their values have reached [`RUN_BYTES_MAX`]. Returns the results and their size.
    fn read_some(
        &self,
        route: &Route,
        handle: &ShardHandle,
        keys: &[Bytes],
    ) -> (Vec<Result<exchange_reply::Result, Failure>>, usize) {
        let reader = kv::KeyReader::new(&self.context, route, handle);
        let mut results = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        for result in reader.get_all(keys, |key| key) {
            let result = result.map(exchange_reply::Result::Get);
            bytes += result.as_ref().map_or(0, |result| self.charge(result));
            results.push(result.map_err(|failure| self.context.node.read_failed(failure)));
            if bytes >= RUN_BYTES_MAX {
                break;
            }
        }
        (results, bytes)
    }

    /// Counts a response towards its user's rate, and returns its size.
    fn charge(&self, result: &exchange_reply::Result) -> usize {
        let bytes = result.encoded_len();
        if let Some(client) = self.context.client() {
            client.charge_answer(bytes);
        }
        bytes
    }

    /// Answers a read in a task of its own.
    fn answer_apart(&self, read: Read, responder: Responder) {
        let reads = self.clone();
        // The task ends by itself: waiting has a time limit, and sending to a closed stream returns at once.
        tokio::spawn(async move { reads.answer(read, responder).await });
    }

    async fn answer(&self, read: Read, responder: Responder) {
        let mut turn = None;
        let read = async {
            // The client of a single get follows `not_leader`, and then asks the right node from the start.
            if let Read::Many(get) = &read
                && self.context.node.shards().is_placed()
            {
                // The values arrive with the answer, so only one is asked for at a time.
                turn = Some(self.turn.lock().await);
                if let Some(reply) = kv::gather(&self.context, get).await? {
                    return Ok(exchange_reply::Result::MultiGet(reply));
                }
                turn = None;
            }
            let waited = self.wait(&read).await;
            turn = Some(self.turn.lock().await);
            self.read(&*waited?, &read)
        };
        let read = read.await;
        self.send(read, responder).await;
        drop(turn);
    }

    /// Sends an answer, as soon as the stream has room for it.
    async fn send(&self, read: Result<exchange_reply::Result, Failure>, mut responder: Responder) {
        // The request is finished; its share of memory passes to the reply.
        responder.share = None;
        if let Ok(result) = &read {
            responder.share = share(&self.bytes, self.charge(result)).await;
        }
        responder.send(read.map_err(|failure| self.context.node.read_failed(failure)));
    }

    /// Waits until this replica is fresh enough for the read; returns its route.
    async fn wait(&self, read: &Read) -> Result<Arc<Route>, Failure> {
        let (collection, keys, consistency) = match read {
            Read::One(get) => (&get.collection, std::slice::from_ref(&get.key), get.consistency),
            Read::Many(get) => (&get.collection, get.keys.as_slice(), get.consistency),
        };
        kv::wait_to_read(&self.context, collection, keys, kv::consistency(consistency)?).await
    }

    fn read(&self, route: &Route, read: &Read) -> Result<exchange_reply::Result, Failure> {
        match read {
            Read::One(get) => {
                kv::get(&self.context, route, &get.key).map(exchange_reply::Result::Get)
            }
            Read::Many(get) => {
                kv::multi_get(&self.context, route, get).map(exchange_reply::Result::MultiGet)
            }
        }
    }
}
