//! The service `Kv`: single calls, and the entry points of its streams.

use std::{collections::BTreeMap, pin::Pin, sync::Arc};

use bytes::Bytes;
use futures_util::Stream;
use prkdb_proto::v1::{self, kv_server::Kv};
use prkdb_storage::{Newest, kv::tree::PREFETCH_KEYS, sequencer::WriteRequest};
use prkdb_types::{batch::check_key, command::PartitionPlace, limits::MAX_KEY_CEILING};
use prost::Message as _;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::{
    convert::{self, ReplyShape, Routed, write_reply},
    exchange, expire, gathered, inbound, pages,
    produce::{self, BatchCall},
    scan,
    split_repeats::Change,
};
use crate::{
    context::{Admission, Context},
    core::Submission,
    forward::keys,
    limits::HeldBytes,
    metrics::Method,
    outcome::{Failure, Reply, Written, invalid},
    quotas::Direction,
    router::Route,
    security::{Action, Resource},
    shards::ShardHandle,
};

/// A stream of replies.
pub(super) type Replies<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Maximum number of keys of one read.
const KEYS_MAX: usize = 4096;

/// The service.
#[derive(Clone, Debug)]
pub struct KvService {
    admission: Admission,
    stop: CancellationToken,
}

impl KvService {
    /// Returns the service of a node. Its streams end when `stop` is cancelled.
    pub fn new(admission: Admission, stop: CancellationToken) -> Self {
        Self { admission, stop }
    }

    /// Admits and opens a scan.
    pub(super) async fn open_scan(
        &self,
        request: Request<v1::ScanRequest>,
    ) -> Result<(Context, Response<scan::Pages>), Status> {
        let context = self.admission.of(&request);
        context.begin(Method::Scan, Direction::Read, request.get_ref()).await?;
        let opening = async {
            let stop = self.stop.clone();
            let stream = scan::serve(&context, request.into_inner(), stop).await?;
            context.check_deadline()?;
            Ok(stream)
        };
        let opened = context.open_read(Method::Scan, opening).await?;
        Ok((context, opened))
    }
}

/// Admits a stream; each of its requests is authorised separately.
pub(super) fn admit_stream(context: &Context, stop: &CancellationToken) -> Result<(), Failure> {
    context.authorise(Action::Observe, Resource::Cluster)?;
    if stop.is_cancelled() { Err(stopping()) } else { Ok(()) }
}

/// The error that ends streams when the node stops.
pub(super) fn stopping() -> Failure {
    Failure::new(prkdb_types::ErrorCode::Stopping, "the node is stopping")
}

/// A write, and the shard that it goes to.
pub(super) struct Write {
    pub(super) shard: u32,
    pub(super) request: WriteRequest,
    /// As in [`Submission`].
    pub(super) routes: Vec<Arc<Route>>,
    /// As in [`Submission`].
    pub(super) term: Option<u64>,
    /// As in [`Submission`].
    pub(super) may_arrive_again: bool,
}

/// Writes and waits. The bytes are held until the write is answered, even if the caller no longer waits: a client that
/// gives up does not make room for more.
///
/// Cancel safety: dropped, the write may still be applied.
pub(super) async fn submit(
    context: &Context,
    held: HeldBytes,
    write: Write,
) -> Result<Written, Failure> {
    let Write { shard, request, routes, term, may_arrive_again } = write;
    let (answer, answered) = oneshot::channel();
    let (flow, bytes) = (context.flow(), held.bytes());
    let reply: Reply = Box::new(move |result| {
        drop(held);
        // The caller may have stopped waiting.
        let _gone = answer.send(result);
    });
    let deadline = Some(context.deadline);
    let write = Submission {
        request,
        routes,
        from: flow,
        bytes,
        term,
        deadline,
        may_arrive_again,
        refusal: None,
        reply,
    };
    context.node.submit(shard, write);
    match tokio::time::timeout_at(context.deadline, answered).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(Failure::unknown("the node stopped before the write was applied")),
        Err(_) => Err(Failure::unknown("the deadline passed; the write may still be applied")),
    }
}

/// As [`submit`], a put or a delete.
pub(super) async fn write(context: &Context, change: Change) -> Result<v1::WriteReply, Failure> {
    let bytes = change.bytes();
    let routed = route(context, change).await?;
    context.check_deadline()?;
    let held = context.hold(bytes)?;
    let Routed { route, place, request, wants_previous, may_arrive_again } = routed;
    let PartitionPlace { shard: to, number, .. } = place;
    let shard = Arc::clone(&context.node.shard(to)?.shard);
    let write = Write { shard: to, request, routes: vec![route], term: None, may_arrive_again };
    let written = submit(context, held, write).await?;
    write_reply(&written, &ReplyShape { shard, number, wants_previous })
}

/// Returns the route of a collection, once this replica meets the requested consistency for the keys.
pub(super) async fn wait_to_read(
    context: &Context,
    collection: &str,
    keys: &[Bytes],
    consistency: v1::Consistency,
) -> Result<Arc<Route>, Failure> {
    let route = context.known_route(Action::Read, collection).await?;
    if consistency == v1::Consistency::Stale || has_caught_up(context, &route, keys).await? {
        return keyed(route);
    }
    // This node has not heard of a change yet. After the wait, the route is as new as the request.
    let route = Box::pin(context.current_route(Action::Read, collection)).await?;
    Box::pin(has_caught_up(context, &route, keys)).await?;
    keyed(route)
}

/// Waits until this node has every acknowledged write of the keys; returns whether the route is still current.
async fn has_caught_up(context: &Context, route: &Route, keys: &[Bytes]) -> Result<bool, Failure> {
    // Most reads have one key: they allocate nothing here.
    let (mut first, mut others, mut is_current) = (None, Vec::new(), true);
    for key in keys {
        let number = route.shard_of(key)?;
        if first == Some(number) || others.contains(&number) {
            continue;
        }
        others.extend(first.replace(number));
        let handle = context.node.shard(number)?;
        handle.read_barrier().await?;
        is_current &= route.newer_version_in(number, &handle.shard).is_none();
    }
    Ok(is_current)
}

/// Reads one key from this replica.
pub(super) fn get(context: &Context, route: &Route, key: &[u8]) -> Result<v1::GetReply, Failure> {
    check_key(key, MAX_KEY_CEILING)?;
    let handle = context.node.shard(route.shard_of(key)?)?;
    KeyReader::new(context, route, &handle).get(key)
}

/// Reads keys from one state of a shard.
pub(super) struct KeyReader<'a> {
    context: &'a Context,
    route: &'a Route,
    handle: &'a ShardHandle,
    revision: u64,
    newest: Newest<1>,
    can_reshape: bool,
}

impl<'a> KeyReader<'a> {
    pub(super) fn new(context: &'a Context, route: &'a Route, handle: &'a ShardHandle) -> Self {
        let revision = handle.shard.revision();
        let newest = handle.shard.newest([route.collection.id]);
        Self {
            context,
            route,
            handle,
            revision,
            newest,
            can_reshape: route.collection.can_reshape(),
        }
    }

    fn get(&self, key: &[u8]) -> Result<v1::GetReply, Failure> {
        let Self { context, route, handle, revision, .. } = *self;
        check_key(key, MAX_KEY_CEILING)?;
        let found = self.newest.get(0, key)?;
        if self.can_reshape {
            context.node.check_served(route, handle.number, route.of(key).into_iter())?;
        }
        let found = found.map(|found| convert::value(found, route, || handle.now_ms()));
        Ok(v1::GetReply { found, revision })
    }

    /// Reads each key when the caller takes its result, and prefetches for the following keys.
    pub(super) fn get_all<T>(
        &self,
        requests: &[T],
        key_of: impl Fn(&T) -> &[u8] + Copy,
    ) -> impl Iterator<Item = Result<v1::GetReply, Failure>> {
        requests.chunks(PREFETCH_KEYS).flat_map(move |run| {
            if run.len() > 1 {
                self.newest.prefetch(0, &mut run.iter().map(key_of));
            }
            run.iter().map(move |request| self.get(key_of(request)))
        })
    }
}

/// Refuses a collection whose keys cannot be read.
pub(super) fn keyed(route: Arc<Route>) -> Result<Arc<Route>, Failure> {
    route.check_keyed().map(|()| route)
}

/// Returns a consistency by its number.
pub(super) fn consistency(number: i32) -> Result<v1::Consistency, Failure> {
    v1::Consistency::try_from(number)
        .map_err(|_| invalid(format!("consistency {number} is not known")))
}

/// Reads several keys of one collection from this replica.
pub(super) fn multi_get(
    context: &Context,
    route: &Route,
    request: &v1::MultiGetRequest,
) -> Result<v1::MultiGetReply, Failure> {
    check_key_count(request)?;
    let mut replies = vec![v1::GetReply::default(); request.keys.len()];
    let mut by_shard = BTreeMap::<u32, (Vec<&Bytes>, Vec<&mut v1::GetReply>)>::new();
    for (key, reply) in request.keys.iter().zip(&mut replies) {
        check_key(key, MAX_KEY_CEILING)?;
        let (keys, replies) = by_shard.entry(route.shard_of(key)?).or_default();
        keys.push(key);
        replies.push(reply);
    }
    let mut bytes = 0;
    for (shard, (keys, replies)) in by_shard {
        let handle = context.node.shard(shard)?;
        let reader = KeyReader::new(context, route, &handle);
        for (result, reply) in reader.get_all(&keys, |key| key).zip(replies) {
            *reply = result?;
            bytes += reply.found.as_ref().map_or(0, |found| found.value.len());
            check_values(context, request, bytes)?;
        }
    }
    Ok(v1::MultiGetReply { replies })
}

pub(super) fn check_key_count(request: &v1::MultiGetRequest) -> Result<(), Failure> {
    if request.keys.len() <= KEYS_MAX {
        return Ok(());
    }
    let message = format!("{} keys, limit {KEYS_MAX} (multi-get-keys)", request.keys.len());
    Err(Failure::new(prkdb_types::ErrorCode::MessageTooLarge, message))
}

/// Refuses values that do not fit into one reply. A single value is treated like a get: it may have been written under a
/// higher limit.
pub(super) fn check_values(
    context: &Context,
    request: &v1::MultiGetRequest,
    bytes: usize,
) -> Result<(), Failure> {
    let limit = context.node.config().max_message;
    if bytes <= limit || request.keys.len() <= 1 {
        return Ok(());
    }
    let message = format!("the values are more than {limit} bytes (max-message)");
    Err(Failure::new(prkdb_types::ErrorCode::MessageTooLarge, message))
}

/// Reads keys of which some are on other nodes. Returns `None` if this node has the shards of all.
pub(super) async fn gather(
    context: &Context,
    request: &v1::MultiGetRequest,
) -> Result<Option<v1::MultiGetReply>, Failure> {
    let route = context.known_route(Action::Read, &request.collection).await?;
    let shards = request.keys.iter().filter_map(|key| route.shard_of(key).ok());
    // Each key is checked against the route of the node that reads it, so the versions need not be equal.
    if context.part.is_some() || !context.must_gather(&route, shards)? {
        return Ok(None);
    }
    Box::pin(gathered::keys::get(context, &*keyed(route)?, request)).await.map(Some)
}

/// Returns the route of a write, unless its producer's sequence belongs to an earlier collection with this name.
pub(super) async fn route_to_write(
    context: &Context,
    collection: &str,
    producer: Option<&v1::Producer>,
) -> Result<Arc<Route>, Failure> {
    let id = producer.map_or(0, |producer| producer.collection_id);
    let route = context.known_route(Action::Write, collection).await?;
    if route.check_id(id).is_ok() {
        return Ok(route);
    }
    // The client may know a newer catalogue than this node.
    let route = Box::pin(context.current_route(Action::Write, collection)).await?;
    route.check_id(id).map(|()| route)
}

/// Returns the routed write of a put or a delete.
pub(super) async fn route(context: &Context, change: Change) -> Result<Routed, Failure> {
    let (Change::Put(v1::PutRequest { collection, producer, .. })
    | Change::Delete(v1::DeleteRequest { collection, producer, .. })) = &change;
    let route = route_to_write(context, collection, producer.as_ref()).await?;
    match change {
        Change::Put(put) => convert::put(&context.node, route, put),
        Change::Delete(delete) => convert::delete(&context.node, route, &delete),
    }
}

/// As [`write`], unless an attempt before a split was applied.
async fn write_once(context: &Context, change: Change) -> Result<v1::WriteReply, Failure> {
    match change.earlier_answer(context).await? {
        Some(reply) => Ok(reply),
        None => write(context, change).await,
    }
}

/// Waits for the caller's rates. The read rate comes before the write too, so that a refusal means that nothing was written.
async fn begin_write(
    context: &Context,
    method: Method,
    request: &impl prost::Message,
    wants_previous: bool,
) -> Result<(), Status> {
    if wants_previous {
        context.begin(method, Direction::Read, request).await?;
    }
    context.begin(method, Direction::Write, request).await
}

/// Charges the previous value that a write returns as a read.
pub(super) fn charge_previous(context: &Context, reply: &v1::WriteReply) {
    if let (Some(previous), Some(client)) = (&reply.previous, context.client()) {
        client.charge_answer(previous.len());
    }
}

#[prkdb_macros::service]
impl Kv for KvService {
    async fn put(
        &self,
        request: Request<v1::PutRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let context = self.admission.of(&request);
        let wants_previous = request.get_ref().want_previous;
        begin_write(&context, Method::Put, request.get_ref(), wants_previous).await?;
        // PrkDB's own clients name the partition, and go to its leader by themselves.
        let response = if let v1::PutRequest { collection, key, partition: None, .. } =
            request.get_ref()
            && let Some(leader) = keys::leader(&context, &request, (collection, key)).await
        {
            keys::write(&context, &leader, request, async |mut kv, put| kv.put(put).await).await
        } else {
            let put = write_once(&context, Change::Put(request.into_inner()));
            context.answer(Method::Put, put).await
        };
        response.inspect(|response| charge_previous(&context, response.get_ref()))
    }

    async fn get(
        &self,
        request: Request<v1::GetRequest>,
    ) -> Result<Response<v1::GetReply>, Status> {
        let context = self.admission.of(&request);
        context.begin(Method::Get, Direction::Read, request.get_ref()).await?;
        let read = async {
            let request = request.into_inner();
            context.authorise(Action::Read, Resource::Collection(&request.collection))?;
            context.check_deadline()?;
            if context.node.shards().is_placed() {
                let (collection, keys) = (request.collection.clone(), vec![request.key.clone()]);
                let one =
                    v1::MultiGetRequest { collection, keys, consistency: request.consistency };
                if let Some(mut reply) = gather(&context, &one).await? {
                    return Ok(reply.replies.pop().unwrap_or_default());
                }
            }
            let (key, consistency) =
                (std::slice::from_ref(&request.key), consistency(request.consistency)?);
            let route = wait_to_read(&context, &request.collection, key, consistency).await?;
            get(&context, &route, &request.key)
        };
        context.answer_read(Method::Get, read).await.inspect(|answer| context.charge_answer(answer))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let context = self.admission.of(&request);
        let wants_previous = request.get_ref().want_previous;
        begin_write(&context, Method::Delete, request.get_ref(), wants_previous).await?;
        let response = if let v1::DeleteRequest { collection, key, partition: None, .. } =
            request.get_ref()
            && let Some(leader) = keys::leader(&context, &request, (collection, key)).await
        {
            keys::write(&context, &leader, request, async |mut kv, it| kv.delete(it).await).await
        } else {
            let delete = write_once(&context, Change::Delete(request.into_inner()));
            context.answer(Method::Delete, delete).await
        };
        response.inspect(|response| charge_previous(&context, response.get_ref()))
    }

    async fn expire(
        &self,
        request: Request<v1::ExpireRequest>,
    ) -> Result<Response<v1::ExpireReply>, Status> {
        let context = self.admission.of(&request);
        context.begin(Method::Expire, Direction::Write, request.get_ref()).await?;
        let v1::ExpireRequest { collection, key, .. } = request.get_ref();
        if let Some(leader) = keys::leader(&context, &request, (collection, key)).await {
            return keys::write(&context, &leader, request, async |mut kv, it| kv.expire(it).await)
                .await;
        }
        let expired = async {
            let request = request.into_inner();
            let _held = context.hold(request.encoded_len())?;
            expire::serve(&context, request).await
        };
        context.answer(Method::Expire, expired).await
    }

    async fn multi_get(
        &self,
        request: Request<v1::MultiGetRequest>,
    ) -> Result<Response<v1::MultiGetReply>, Status> {
        let context = self.admission.of(&request);
        context.begin(Method::MultiGet, Direction::Read, request.get_ref()).await?;
        let read = async {
            let request = request.into_inner();
            let bytes = request.encoded_len();
            context.authorise(Action::Read, Resource::Collection(&request.collection))?;
            context.check_deadline()?;
            let (_held, consistency) = (context.hold(bytes)?, consistency(request.consistency)?);
            if let Some(reply) = gather(&context, &request).await? {
                return Ok(reply);
            }
            let route =
                wait_to_read(&context, &request.collection, &request.keys, consistency).await?;
            multi_get(&context, &route, &request)
        };
        context
            .answer_read(Method::MultiGet, read)
            .await
            .inspect(|answer| context.charge_answer(answer))
    }

    type ExchangeStream = Replies<v1::ExchangeReply>;

    async fn exchange(
        &self,
        request: Request<Streaming<v1::ExchangeRequest>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let context = self.admission.of(&request);
        let opened = async {
            admit_stream(&context, &self.stop)?;
            // The clone counts references.
            Ok(exchange::serve(context.clone(), request.into_inner(), self.stop.clone()))
        };
        let mut response = context.open(Method::Exchange, opened).await?;
        response.metadata_mut().insert(prkdb_proto::GET_RUNS_HEADER, 1.into());
        Ok(response)
    }

    type BatchPutStream = Replies<v1::ProduceReply>;

    async fn batch_put(
        &self,
        request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::BatchPutStream>, Status> {
        let context = self.admission.of(&request);
        let requests = inbound::decode(&context.node, request).into_inner();
        produce::open(BatchCall::BatchPut, context, requests, &self.stop).await
    }

    type ScanStream = Replies<v1::ScanReply>;

    async fn scan(
        &self,
        request: Request<v1::ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        let (context, opened) = self.open_scan(request).await?;
        Ok(pages::send(&context, opened))
    }
}
