//! The gets of one stream.
//!
//! If other nodes must confirm that a read is new enough, many gets wait for that at once. Their
//! values are then read one after another, so that a stream never has more of them in memory than
//! it may.

use std::sync::Arc;

use prkdb_proto::v1::{self, exchange_reply};
use tokio::sync::{Mutex, Semaphore};

use super::{Responder, share};
use crate::{context::Context, outcome::Failure, router::Route, service::kv};

/// A read request.
pub(super) enum Read {
    One(v1::GetRequest),
    Many(v1::MultiGetRequest),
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
            let reads = self.clone();
            // The task ends by itself: waiting has a time limit, and sending to a closed stream returns at once.
            tokio::spawn(async move { reads.answer(read, responder).await });
        }
    }

    async fn answer(&self, read: Read, mut responder: Responder) {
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
        // The request is finished; its share of memory passes to the reply.
        responder.share = None;
        if let Ok(result) = &read {
            responder.share = share(&self.bytes, result.encoded_len()).await;
        }
        responder.send(read.map_err(|failure| self.context.node.read_failed(failure)));
        drop(turn);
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
