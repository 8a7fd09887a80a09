//! The gets of one stream.
//!
//! Gets of one shard that arrive together share a read barrier and a root of the key index. If other nodes must confirm
//! the barrier, several such runs wait at once. Values are read by one task at a time, so that a stream never has more of
//! them in memory than it may.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_proto::v1::{self, exchange_reply, exchange_request::Operation};
use prkdb_storage::bug::bug;
use prkdb_types::limits::RUN_BYTES_MAX;
use tokio::sync::{Mutex, Semaphore};

use super::{Reader, Ready, Responder, share};
use crate::{
    context::Context,
    metrics::Method,
    outcome::Failure,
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

/// Gets of one collection and one shard.
struct GetRun {
    route: Arc<Route>,
    shard: u32,
    is_stale: bool,
    gets: Vec<v1::GetRequest>,
}

fn as_get(request: &v1::ExchangeRequest) -> Option<&v1::GetRequest> {
    if let Some(Operation::Get(get)) = &request.operation { Some(get) } else { None }
}

impl Reader {
    /// Starts the gets at the front of `ready` that have the same collection and consistency. Returns whether there was one.
    pub(super) async fn begin_gets(&self, ready: &mut Ready) -> bool {
        let Some(first) = ready.front().and_then(|(request, _)| as_get(request)) else {
            return false;
        };
        let Ok(consistency) = kv::consistency(first.consistency) else { return false };
        let Some(route) = self.route_of_run(Action::Read, &first.collection) else { return false };
        let shard_of = |(request, _): &(v1::ExchangeRequest, usize)| {
            let get = as_get(request)?;
            let is_alike =
                get.consistency == first.consistency && get.collection == first.collection;
            route.shard_of(&get.key).ok().filter(|_| is_alike)
        };
        let mut shards = Vec::with_capacity(ready.len());
        shards.extend(ready.iter().map_while(shard_of));
        let mut by_shard = BTreeMap::<u32, (Vec<u64>, Vec<v1::GetRequest>, usize)>::new();
        for ((request, size), shard) in ready.drain(..shards.len()).zip(&shards) {
            let Some(Operation::Get(get)) = request.operation else { continue };
            let (ids, gets, bytes) = by_shard.entry(*shard).or_insert_with(|| {
                let count = shards.iter().filter(|other| *other == shard).count();
                (Vec::with_capacity(count), Vec::with_capacity(count), 0)
            });
            ids.push(request.id);
            gets.push(get);
            *bytes += size;
        }
        self.charge(Direction::Read, shards.len() * REQUEST_BYTES_MIN);
        let is_stale = consistency == v1::Consistency::Stale
            || (consistency == v1::Consistency::Follower && bug!(FollowerReadIsStale));
        for (shard, (ids, gets, bytes)) in by_shard {
            let mut responder = Responder::new(self, Method::ExchangeGet, ids);
            let run = GetRun { route: Arc::clone(&route), shard, is_stale, gets };
            if self.context.node.is_alone() {
                self.reads.answer_run(run, responder).await;
            } else {
                responder.share = share(&self.bytes, bytes).await;
                let reads = self.reads.clone();
                // The barrier has a timeout, and sending to a closed stream returns at once.
                tokio::spawn(async move { reads.answer_run(run, responder).await });
            }
        }
        !shards.is_empty()
    }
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

    async fn answer_run(&self, run: GetRun, mut responder: Responder) {
        let GetRun { route, shard, is_stale, gets } = run;
        let barrier = async {
            let handle = self.context.node.shard(shard)?;
            if is_stale { Ok(handle) } else { handle.read_barrier().await.map(|()| handle) }
        };
        let handle = match barrier.await {
            Ok(handle) => handle,
            Err(failure) => return responder.fail(&self.context.node.read_failed(failure)),
        };
        if !is_stale && route.newer_version_in(shard, &handle.shard).is_some() {
            for get in gets {
                self.answer_apart(Read::One(get), responder.split_front(1));
            }
            return;
        }
        let _turn = self.turn.lock().await;
        responder.share = None;
        let mut gets = gets.as_slice();
        loop {
            let (results, bytes) = self.read_some(&route, &handle, gets);
            gets = gets.get(results.len()..).unwrap_or_default();
            let share = share(&self.bytes, bytes).await;
            if gets.is_empty() {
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
        gets: &[v1::GetRequest],
    ) -> (Vec<Result<exchange_reply::Result, Failure>>, usize) {
        let reader = kv::KeyReader::new(&self.context, route, handle);
        let mut results = Vec::with_capacity(gets.len());
        let mut bytes = 0;
        for result in reader.get_all(gets, |get| &get.key) {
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
