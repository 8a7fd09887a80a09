//! Puts that share a batch.
//!
//! A client with a producer ID sends them as one request, because a retry must have the same batch. Puts without a producer
//! are combined here, if they arrive together.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_proto::v1::{self, exchange_reply, exchange_request::Operation};
use prkdb_storage::sequencer::{PutRun, RunPut, WriteRequest};
use prkdb_types::{command::PartitionPlace, limits::RUN_PUT_BYTES_MAX};
use tokio::time::Instant;

use super::{Reader, Ready, Responder, deadline_of, share};
use crate::{
    Node,
    core::Submission,
    limits::HeldBytes,
    metrics::Method,
    outcome::{Failure, Reply, Written, invalid},
    proposer::queue::{BYTES_MIN, Flow},
    quotas::Direction,
    router::Route,
    security::Action,
    service::{
        convert::{Claim, place_of_put, record_reply, stamp},
        expire, kv,
        rates::cost,
    },
};

/// Returns the put of a request, if the node may combine it with others.
fn as_plain_put((request, size): &(v1::ExchangeRequest, usize)) -> Option<&v1::PutRequest> {
    let Some(Operation::Put(put)) = &request.operation else { return None };
    let is_plain = put.producer.is_none() && put.condition.is_none() && !put.want_previous;
    (is_plain && *size <= RUN_PUT_BYTES_MAX).then_some(put)
}

/// The puts of one partition, while they are collected.
struct Collected {
    place: PartitionPlace,
    ids: Vec<u64>,
    puts: Vec<RunPut>,
    bytes: usize,
}

/// Where a run goes, and what it holds until its response.
struct Admitted {
    route: Arc<Route>,
    place: PartitionPlace,
    deadline: Instant,
    held: HeldBytes,
}

impl Reader {
    /// Starts the plain puts at the front of `ready` that have the same collection and timeout. Returns false, and takes
    /// nothing, unless there are several.
    pub(super) async fn begin_puts(&self, ready: &mut Ready) -> bool {
        let Some(front) = ready.front() else { return false };
        let Some(first) = as_plain_put(front) else { return false };
        let timeout_ms = front.0.timeout_ms;
        let neighbours = ready.iter().take_while(|next| {
            next.0.timeout_ms == timeout_ms
                && as_plain_put(next).is_some_and(|put| put.collection == first.collection)
        });
        let count = neighbours.count();
        if count == 1 {
            return false;
        }
        // If clients choose the partitions, grouping by partition could reorder the puts of a key.
        let route = self.route_of_run(Action::Write, &first.collection);
        let Some(route) = route.filter(|route| !route.has_client_partitioner()) else {
            return false;
        };
        let deadline = deadline_of(timeout_ms);
        let by_partition = self.collect(&route, ready.drain(..count));
        for Collected { place, ids, puts, bytes } in by_partition.into_values() {
            let mut responder = Responder::new(self, Method::ExchangePut, ids);
            responder.share = share(&self.bytes, bytes).await;
            match self.context.hold(bytes) {
                Ok(held) => {
                    let collection = route.collection.id;
                    let run =
                        PutRun { partition: place.partition, collection, producer: None, puts };
                    let admitted = Admitted { route: Arc::clone(&route), place, deadline, held };
                    submit(Arc::new(admitted), run, self.flow, responder);
                }
                Err(failure) => responder.fail(&failure),
            }
        }
        true
    }

    /// Groups puts by partition, and responds to the invalid ones.
    fn collect(
        &self,
        route: &Route,
        requests: impl Iterator<Item = (v1::ExchangeRequest, usize)>,
    ) -> BTreeMap<u32, Collected> {
        let node = &self.context.node;
        let now_ms = node.clock().wall_ms();
        let mut by_partition = BTreeMap::new();
        let mut costs = 0;
        for (request, size) in requests {
            let Some(Operation::Put(put)) = request.operation else { continue };
            costs += cost(Direction::Write, size);
            let claim = Claim::new(put.partition, put.producer.as_ref());
            let checked = place_of_put(node, route, (&put.key, &put.value), claim)
                .and_then(|place| Ok((place, put.ttl_ms.map(expire::ttl).transpose()?)));
            let (place, ttl) = match checked {
                Ok(checked) => checked,
                Err(failure) => {
                    Responder::new(self, Method::ExchangePut, vec![request.id]).fail(&failure);
                    continue;
                }
            };
            let empty = || Collected { place, ids: Vec::new(), puts: Vec::new(), bytes: 0 };
            let collected = by_partition.entry(place.number).or_insert_with(empty);
            let timestamp_ms = if put.timestamp_ms == 0 { now_ms } else { put.timestamp_ms };
            collected.puts.push(RunPut { key: put.key, value: put.value, timestamp_ms, ttl });
            collected.ids.push(request.id);
            collected.bytes += size;
        }
        self.charge(Direction::Write, costs);
        by_partition
    }

    /// Starts a run that the client has put together.
    pub(super) async fn put_run(
        &self,
        (request, size): (v1::PutRunRequest, usize),
        responder: Responder,
        deadline: Instant,
    ) {
        let context = &self.context;
        let route =
            kv::route_to_write(context, &request.collection, request.producer.as_ref()).await;
        let admitted = route.and_then(|route| {
            let (place, run) = check_run(&context.node, &route, request)?;
            Ok((Admitted { route, place, deadline, held: context.hold(size)? }, run))
        });
        match admitted {
            Ok((admitted, run)) => submit(Arc::new(admitted), run, self.flow, responder),
            Err(failure) => responder.fail(&failure),
        }
    }
}

fn check_run(
    node: &Node,
    route: &Route,
    request: v1::PutRunRequest,
) -> Result<(PartitionPlace, PutRun), Failure> {
    let count = request.puts.len();
    if !(1..=PutRun::PUTS_MAX).contains(&count) {
        let limit = PutRun::PUTS_MAX;
        return Err(invalid(format!("the run has {count} puts; send 1 to {limit} (run-puts)")));
    }
    if request.producer.is_none() {
        return Err(invalid("a run of puts needs a producer; without one, send single puts"));
    }
    let claim = Claim::new(Some(request.partition), request.producer.as_ref());
    let mut puts = Vec::with_capacity(count);
    for v1::put_run_request::Put { key, value, timestamp_ms, ttl_ms } in request.puts {
        place_of_put(node, route, (&key, &value), claim)?;
        puts.push(RunPut { key, value, timestamp_ms, ttl: ttl_ms.map(expire::ttl).transpose()? });
    }
    let place = route.place(request.partition)?;
    let producer = stamp(request.producer)?;
    Ok((
        place,
        PutRun { partition: place.partition, collection: route.collection.id, producer, puts },
    ))
}

fn submit(admitted: Arc<Admitted>, run: PutRun, from: Flow, responder: Responder) {
    let context = Arc::clone(&responder.context);
    let shard = admitted.place.shard;
    let run = Arc::new(run);
    let write = Submission {
        request: WriteRequest::Puts(Arc::clone(&run)),
        routes: vec![Arc::clone(&admitted.route)],
        from,
        bytes: admitted.held.bytes().max(run.puts.len() as u64 * BYTES_MIN),
        term: None,
        deadline: Some(admitted.deadline),
        may_arrive_again: false,
        refusal: None,
        reply: callback(admitted, run, responder),
    };
    context.node.submit(shard, write);
}

fn callback(admitted: Arc<Admitted>, run: Arc<PutRun>, mut responder: Responder) -> Reply {
    Box::new(move |written| match written {
        Ok(written) => {
            let number = admitted.place.number;
            // Release the memory before the client can send more.
            drop(admitted);
            acknowledge(&run, &written, number, responder);
        }
        Err(failure) if run.must_split_after(failure.code) => {
            for put in &run.puts {
                let single = PutRun { puts: vec![put.clone()], ..*run };
                submit(Arc::clone(&admitted), single, Flow::Parts, responder.split_front(1));
            }
        }
        Err(failure) => responder.fail(&failure),
    })
}

fn acknowledge(run: &PutRun, written: &Written, partition: u32, responder: Responder) {
    let replies = (0..run.puts.len()).map(|position| record_reply(written, partition, position));
    if run.producer.is_none() {
        return responder.send_all(replies.map(|reply| Ok(exchange_reply::Result::Write(reply))));
    }
    let first = Some(record_reply(written, partition, 0));
    let existed = replies.map(|reply| reply.existed).collect();
    responder.send(Ok(exchange_reply::Result::PutRun(v1::PutRunReply { first, existed })));
}
