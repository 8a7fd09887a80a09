//! The gets of one stream.
//!
//! If other nodes must confirm that a read is new enough, many gets wait for that at once, and those of one shard that
//! arrived together share a task. Their values are then read one after another, so that a stream never has more of them
//! in memory than it may.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_driver::signal::lock;
use prkdb_proto::v1::{self, exchange_reply};
use tokio::sync::{Mutex, Semaphore};

use super::{Responder, share};
use crate::{
    context::Context,
    core::Phase,
    outcome::Failure,
    router::Route,
    security::{Action, Resource},
    service::kv,
};

/// A read request.
pub(super) enum Read {
    One(v1::GetRequest),
    Many(v1::MultiGetRequest),
}

/// A get of one key that waits for the read barrier of its shard.
struct Waiting {
    read: Read,
    route: Arc<Route>,
    responder: Responder,
}

/// Answers the gets of one stream.
#[derive(Clone)]
pub(super) struct Reads {
    context: Arc<Context>,
    bytes: Arc<Semaphore>,
    turn: Arc<Mutex<()>>,
    /// The gets whose read barrier has not begun, by shard. Each shard in here has a task that is about to take them.
    arrived: Arc<std::sync::Mutex<BTreeMap<u32, Vec<Waiting>>>>,
}

impl Reads {
    /// Returns the gets of a stream that has room for this many bytes.
    pub(super) fn new(context: Arc<Context>, bytes: Arc<Semaphore>) -> Self {
        Self { context, bytes, turn: Arc::default(), arrived: Arc::default() }
    }

    /// Answers a get; returns earlier if the get has to wait for other nodes.
    pub(super) async fn serve(&self, read: Read, responder: Responder) {
        if self.context.node.is_alone() {
            self.answer(read, responder).await;
        } else if let Some((shard, route)) = self.barrier_of(&read) {
            let mut arrived = lock(&self.arrived);
            let gets = arrived.entry(shard).or_default();
            gets.push(Waiting { read, route, responder });
            let is_first = gets.len() == 1;
            drop(arrived);
            if is_first {
                tokio::spawn(self.clone().answer_together(shard));
            }
        } else {
            self.answer_apart(read, responder);
        }
    }

    /// Returns the shard and the route of a get of one key that needs nothing but the read barrier of that shard.
    fn barrier_of(&self, read: &Read) -> Option<(u32, Arc<Route>)> {
        let Read::One(get) = read else { return None };
        if kv::consistency(get.consistency).ok()? == v1::Consistency::Stale {
            return None;
        }
        let route = self.context.node.route(&get.collection).ok()?;
        // The way of all other reads says why a get is refused, and has it audited.
        let may_read = self.context.may(Action::Read, Resource::Collection(&get.collection));
        let is_plain =
            may_read && route.is_keyed() && self.context.node.phase() != Phase::Replaying;
        Some((route.shard_of(&get.key).ok().filter(|_| is_plain)?, route))
    }

    /// Answers the gets of a shard that have arrived until now, after one read barrier.
    async fn answer_together(self, shard: u32) {
        // Taken first: a barrier covers only the reads that began before it.
        let gets = lock(&self.arrived).remove(&shard).unwrap_or_default();
        let barrier = async {
            let handle = self.context.node.shard(shard)?;
            handle.read_barrier().await.map(|()| handle)
        };
        let handle = barrier.await;
        let _turn = self.turn.lock().await;
        for Waiting { read, route, responder } in gets {
            match &handle {
                Ok(handle) if route.newer_version_in(shard, &handle.shard).is_some() => {
                    self.answer_apart(read, responder);
                }
                Ok(_) => self.send(self.read(&route, &read), responder).await,
                Err(failure) => self.send(Err(failure.clone()), responder).await,
            }
        }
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
            let bytes = result.encoded_len();
            if let Some(client) = self.context.client() {
                client.charge_answer(bytes);
            }
            responder.share = share(&self.bytes, bytes).await;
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
