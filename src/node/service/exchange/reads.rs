//! The gets of one stream.
//!
//! Gets of one shard that arrive together share a read barrier and a root of the key index. If other nodes must confirm
//! the barrier, several such runs wait at once. Values are read by one task at a time, so that a stream never has more of
//! them in memory than it may.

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

/// The gets of a run for one shard.
struct Collected {
    ids: Vec<u64>,
    keys: Vec<Bytes>,
    bytes: usize,
}

/// A get of a run: its ID, its key, and the memory that it holds while it waits.
type RunGet = (u64, Bytes, usize);

fn as_get(request: &v1::ExchangeRequest) -> Option<&v1::GetRequest> {
    if let Some(Operation::Get(get)) = &request.operation { Some(get) } else { None }
}

impl Reader {
    /// Starts the gets at the front of `ready` that have the same collection and consistency. Returns whether there was one.
    pub(super) async fn begin_gets(&self, ready: &mut Ready) -> bool {
        let Some(first) = ready.front().and_then(|(request, _)| as_get(request)) else {
            return false;
        };
        let Some(source) = self.source(&first.collection, first.consistency) else { return false };
        let shard_of = |(request, _): &(v1::ExchangeRequest, usize)| {
            let get = as_get(request)?;
            let is_alike =
                get.consistency == first.consistency && get.collection == first.collection;
            source.route.shard_of(&get.key).ok().filter(|_| is_alike)
        };
        let mut shards = Vec::with_capacity(ready.len());
        shards.extend(ready.iter().map_while(shard_of));
        let gets = ready.drain(..shards.len()).filter_map(|(request, size)| {
            let Some(Operation::Get(get)) = request.operation else { return None };
            Some((request.id, get.key, size))
        });
        self.start_gets(&source, by_shard(gets, &shards), false).await;
        !shards.is_empty()
    }

    /// Starts the run at the front of `ready`, which the client has put together. If its gets cannot be served together, or
    /// must wait for a rate, they take its place in `ready` as single requests.
    pub(super) async fn begin_get_run(&self, ready: &mut Ready, is_limited: bool) {
        let Some((request, size)) = ready.pop_front() else { return };
        let v1::ExchangeRequest { id, timeout_ms, operation } = request;
        let Some(Operation::GetRun(run)) = operation else { return };
        let count = run.gets.len();
        if !(1..=RUN_GETS_MAX).contains(&count) {
            let message = format!("the run has {count} gets; send 1 to {RUN_GETS_MAX} (run-gets)");
            let responder = Responder::new(self, Method::ExchangeGet, vec![id]);
            return responder.send(Err(of_a_read(invalid(message))));
        }
        // Each get needs a place, and so does each request that was read with the run.
        let places = u32::try_from(count + ready.len()).unwrap_or(u32::MAX);
        drop(self.places.acquire_many(places).await);
        let source = self.source(&run.collection, run.consistency).filter(|_| !is_limited);
        let shards = source.as_ref().and_then(|source| {
            run.gets
                .iter()
                .map(|get| source.route.shard_of(&get.key).ok())
                .collect::<Option<Vec<_>>>()
        });
        if let (Some(source), Some(shards)) = (source, shards) {
            let gets = run.gets.into_iter().map(|get| (get.id, get.key, size / count));
            self.start_gets(&source, by_shard(gets, &shards), true).await;
            if !ready.is_empty() {
                // The transport sends this response first, so that the client can work during the next run.
                tokio::task::yield_now().await;
            }
            return;
        }
        for v1::get_run_request::Get { id, key } in run.gets.into_iter().rev() {
            let (collection, consistency) = (run.collection.clone(), run.consistency);
            let operation = Some(Operation::Get(v1::GetRequest { collection, key, consistency }));
            let request = v1::ExchangeRequest { id, timeout_ms, operation };
            let size = request.encoded_len();
            ready.push_front((request, size));
        }
    }

    fn source(&self, collection: &str, consistency: i32) -> Option<Source> {
        let consistency = kv::consistency(consistency).ok()?;
        Some(Source { route: self.route_of_run(Action::Read, collection)?, consistency })
    }

    async fn start_gets(&self, source: &Source, gets: BTreeMap<u32, Collected>, is_get_run: bool) {
        for (shard, Collected { ids, keys, bytes }) in gets {
            self.charge(Direction::Read, ids.len() * REQUEST_BYTES_MIN);
            let mut responder = Responder::new(self, Method::ExchangeGet, ids);
            responder.is_get_run = is_get_run;
            if self.context.node.is_alone() {
                self.reads.answer_run(source, shard, keys, responder).await;
            } else {
                responder.share = share(&self.bytes, bytes).await;
                let (reads, source) = (self.reads.clone(), source.clone());
                // The barrier has a timeout, and sending to a closed stream returns at once.
                tokio::spawn(
                    async move { reads.answer_run(&source, shard, keys, responder).await },
                );
            }
        }
    }
}

/// Groups gets by shard. `shards` has the shard of each get.
fn by_shard(gets: impl Iterator<Item = RunGet>, shards: &[u32]) -> BTreeMap<u32, Collected> {
    let mut by_shard = BTreeMap::new();
    for ((id, key, size), shard) in gets.zip(shards) {
        let collected = by_shard.entry(*shard).or_insert_with(|| {
            let count = shards.iter().filter(|other| *other == shard).count();
            Collected { ids: Vec::with_capacity(count), keys: Vec::with_capacity(count), bytes: 0 }
        });
        collected.ids.push(id);
        collected.keys.push(key);
        collected.bytes += size;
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

    async fn answer_run(
        &self,
        Source { route, consistency }: &Source,
        shard: u32,
        keys: Vec<Bytes>,
        mut responder: Responder,
    ) {
        let is_stale = *consistency == v1::Consistency::Stale
            || (*consistency == v1::Consistency::Follower && bug!(FollowerReadIsStale))
            || (responder.is_get_run && bug!(SharedGetsAreStale));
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
        loop {
            let (results, bytes) = self.read_some(route, &handle, keys);
            keys = keys.get(results.len()..).unwrap_or_default();
            let share = share(&self.bytes, bytes).await;
            if keys.is_empty() {
                responder.share = share;
                return responder.send_all(results);
            }
            let mut front = responder.split_front(results.len());
            front.share = share;
            front.send_all(results);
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
