//! The service `Stream`: batches in, batches out, and where they are.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::stream;
use prkdb_proto::{
    direct::Batches,
    v1::{self, position::Place, stream_server::Stream},
};
use prkdb_storage::Fetched;
use prkdb_types::{ErrorCode, command::PartitionPlace};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::{
    gathered, inbound,
    kv::{Replies, stopping},
    pages,
    produce::{self, BatchCall},
};
use crate::{
    context::{Admission, Context},
    forward::figures::resolve_all,
    metrics::Method,
    outcome::{Failure, invalid, to_detail, to_status},
    quotas::Direction,
    read::{Piece, Position, Reader},
    router::Route,
    security::Action,
};

/// Bytes of batches in one reply, unless a single batch has more.
const REPLY_BYTES: u64 = 1 << 20;
/// How long a fetch waits by default, and at most.
const WAIT_DEFAULT: Duration = Duration::from_millis(500);
const WAIT_MAX: Duration = Duration::from_mins(1);
/// Bytes of a fetch that ends by itself.
const FETCH_BYTES_DEFAULT: u64 = 16 << 20;
/// How often a stream that follows checks for added partitions, while their shards do not have them yet.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Partitions of one request: more are asked for by several.
const PARTITIONS_MAX: usize = 100_000;

/// The service.
#[derive(Clone, Debug)]
pub struct StreamService {
    admission: Admission,
    stop: CancellationToken,
}

/// Refuses a reader whose offsets are those of another cluster, or of records that a recovery may have lost.
fn check_history(
    node: &crate::Node,
    route: &Route,
    request: &v1::FetchRequest,
) -> Result<(), Failure> {
    let name = &request.collection;
    let is_read = |shard| {
        request
            .starts
            .iter()
            .any(|it| route.place(it.partition).is_ok_and(|place| place.shard == shard))
    };
    let (message, hint) = match request.cluster_id.strip_prefix(&node.cluster_id()) {
        _ if request.cluster_id.is_empty() => return Ok(()),
        Some(loss) if loss.try_into().map_or(0, u64::from_be_bytes) >= node.last_loss(is_read) => {
            return Ok(());
        }
        Some(_) => (
            format!("a recovery may have lost records of '{name}' that were read"),
            "restart the reader: a group resumes at its committed offsets",
        ),
        None => (
            format!(
                "another cluster answers at this address: the offsets of '{name}' are not those that were read"
            ),
            "a restored backup is a new cluster: restart the reader",
        ),
    };
    Err(Failure::new(ErrorCode::CollectionNotFound, message).with_hint(hint))
}

impl StreamService {
    /// Returns the service of a node. Its streams end when `stop` is cancelled.
    pub fn new(admission: Admission, stop: CancellationToken) -> Self {
        Self { admission, stop }
    }

    /// Admits and opens a stream of batches.
    pub(super) async fn open_produce(
        &self,
        request: Request<Batches>,
    ) -> Result<Response<Replies<v1::ProduceReply>>, Status> {
        let context = self.admission.of(&request);
        produce::open(BatchCall::Produce, context, request.into_inner(), &self.stop).await
    }

    async fn open(
        &self,
        context: Context,
        request: v1::FetchRequest,
    ) -> Result<Replies<v1::FetchReply>, Failure> {
        let route = context.current_route(Action::Read, &request.collection).await?;
        check_history(&context.node, &route, &request)?;
        route.check_id(request.collection_id)?;
        check_count(request.starts.len())?;
        if request.starts.is_empty() {
            return Err(invalid("a fetch must name a partition"));
        }
        let places = request.starts.iter().filter_map(|start| route.place(start.partition).ok());
        // Each partition is looked up in the route of the node that reads it, so the versions need not be equal.
        if context.part.is_none() && context.must_gather(&route, places.map(|place| place.shard))? {
            let request = v1::FetchRequest { collection_id: route.collection.id, ..request };
            return Box::pin(gathered::fetch::serve(&context, &route, request, self.stop.clone()))
                .await;
        }
        fetch_here(context, route, request, self.stop.clone()).await
    }

    async fn list(
        &self,
        context: &Context,
        request: v1::ListOffsetsRequest,
    ) -> Result<v1::ListOffsetsReply, Failure> {
        let route = context.current_route(Action::Read, &request.collection).await?;
        check_count(request.items.len())?;
        let asked: Vec<(u32, Position)> = if request.items.is_empty() {
            (0..route.table.partitions()).map(|number| (number, Position::Latest)).collect()
        } else {
            let ask = |item: &v1::list_offsets_request::Item| {
                Ok::<_, Failure>((item.partition, position(item.position)?))
            };
            request.items.iter().map(ask).collect::<Result<_, _>>()?
        };
        let places = asked.iter().map(|(number, position)| Ok((route.place(*number)?, *position)));
        let places = places.collect::<Result<Vec<_>, Failure>>()?;
        let found = resolve_all(&context.node, &places).await?;
        let ages = Box::pin(crate::forward::figures::ages_ms(&context.node, &places)).await;
        let mut items = Vec::with_capacity(asked.len());
        let mut holders = crate::transactions::Holders::default();
        for (((number, _), found), age_ms) in asked.into_iter().zip(found).zip(ages) {
            items.push(v1::list_offsets_reply::Item {
                partition: number,
                log_start: found.bounds.log_start,
                log_end: found.bounds.high_watermark,
                offset: found.offset,
                timestamp_ms: found.timestamp_ms,
                held: found.held,
                open_transaction: (found.held > 0)
                    .then(|| holders.name(context, route.collection.id, number)),
                age_ms,
            });
        }
        let places = places.iter().map(|(place, _)| *place).filter(|_| request.with_gaps);
        let gaps = Box::pin(crate::forward::figures::gaps(&context.node, places)).await?;
        Ok(v1::ListOffsetsReply { items, gaps })
    }
}

/// Reads partitions whose shards run here.
pub(super) async fn fetch_here(
    context: Context,
    route: Arc<Route>,
    request: v1::FetchRequest,
    stop: CancellationToken,
) -> Result<Replies<v1::FetchReply>, Failure> {
    let starts = request
        .starts
        .iter()
        .map(|start| Ok((start.partition, position(start.from)?)))
        .collect::<Result<Vec<(u32, Position)>, Failure>>()?;
    let mut reader = Reader::open(&context.node, &route, &starts).await?;
    if !request.partition_errors
        && let Some((_, failure)) = reader.take_failure()
    {
        return Err(failure);
    }
    if request.follow {
        reader.watch_catalog(&context.node)?;
    }
    let (end, cluster_id) = (End::of(&request), context.node.history_id());
    let collection_id = route.collection.id;
    let mut fetch = Fetch {
        context,
        route,
        cluster_id,
        collection_id,
        partitions: 0,
        stop,
        reader,
        partition_errors: request.partition_errors,
        end,
        bytes: 0,
        is_over: false,
    };
    fetch.partitions = fetch.count_partitions();
    let (context, route) = (fetch.context.clone(), Arc::clone(&fetch.route));
    let replies = stream::unfold(fetch, async |mut fetch| Some((fetch.next().await?, fetch)));
    Ok(context.while_readable(Box::pin(replies), route))
}

fn check_count(partitions: usize) -> Result<(), Failure> {
    if partitions <= PARTITIONS_MAX {
        return Ok(());
    }
    let message = format!("{partitions} partitions, limit {PARTITIONS_MAX} (fetch-partitions)");
    Err(Failure::new(ErrorCode::MessageTooLarge, message))
}

fn position(position: Option<v1::Position>) -> Result<Position, Failure> {
    match position.and_then(|position| position.place) {
        Some(Place::Offset(offset)) => Ok(Position::Offset(offset)),
        Some(Place::TimestampMs(time_ms)) => Ok(Position::Time(time_ms)),
        Some(Place::Earliest(_)) => Ok(Position::Earliest),
        Some(Place::Latest(_)) => Ok(Position::Latest),
        None => Err(invalid("a position is missing, or is of a kind this node does not know")),
    }
}

/// When a fetch ends that does not follow.
#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    pub(super) deadline: Instant,
    pub(super) bytes_min: u64,
    pub(super) bytes_max: u64,
}

impl End {
    pub(super) fn of(request: &v1::FetchRequest) -> Option<Self> {
        let wait = request.max_wait_ms.map_or(WAIT_DEFAULT, |ms| Duration::from_millis(ms.into()));
        (!request.follow).then(|| Self {
            deadline: Instant::now() + wait.min(WAIT_MAX),
            bytes_min: request.min_bytes.max(1),
            bytes_max: match request.max_bytes {
                0 => FETCH_BYTES_DEFAULT,
                bytes => bytes,
            },
        })
    }
}

/// A stream of batches. It reads when the transport takes more, and not ahead of it.
struct Fetch {
    context: Context,
    route: Arc<Route>,
    cluster_id: Bytes,
    collection_id: u32,
    /// How many partitions the collection had when they were counted last.
    partitions: u32,
    stop: CancellationToken,
    reader: Reader,
    /// Whether the others continue when a partition cannot be read.
    partition_errors: bool,
    /// `None`: the stream follows its partitions without an end.
    end: Option<End>,
    bytes: u64,
    is_over: bool,
}

impl Fetch {
    async fn next(&mut self) -> Option<Result<v1::FetchReply, Status>> {
        if self.is_over {
            return None;
        }
        let result = self.step().await.transpose()?;
        self.is_over = result.is_err();
        Some(result.map_err(|failure| to_status(&self.context.node.read_failed(failure))))
    }

    async fn step(&mut self) -> Result<Option<v1::FetchReply>, Failure> {
        loop {
            if self.stop.is_cancelled() {
                return Err(stopping());
            }
            let room = match self.end {
                Some(end) if self.bytes >= end.bytes_max => return Ok(None),
                Some(end) => (end.bytes_max - self.bytes).min(REPLY_BYTES),
                None => REPLY_BYTES,
            };
            let room = self.context.answer_bytes(usize::try_from(room).unwrap_or(usize::MAX));
            if let Some(Piece { number, fetched }) = self.reader.next(room).await {
                return match fetched {
                    Ok(fetched) => Ok(Some(self.reply(number, fetched))),
                    Err(failure) if self.partition_errors => Ok(Some(self.failed(number, failure))),
                    Err(failure) => Err(failure),
                };
            }
            if self.reader.is_over() {
                return Ok(None);
            }
            let partitions = self.count_partitions();
            if self.end.is_none() && partitions > self.partitions {
                self.partitions = partitions;
                self.reader.report_again();
                continue;
            }
            let deadline = self.end.map(|end| end.deadline);
            let is_enough = self.end.is_some_and(|end| self.bytes >= end.bytes_min);
            if is_enough || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return Ok(None);
            }
            let awaits_partitions = self.awaits_partitions();
            let passed = async {
                match deadline {
                    Some(deadline) => tokio::time::sleep_until(deadline).await,
                    None if awaits_partitions => tokio::time::sleep(COUNT_INTERVAL).await,
                    // An idle stream has no timer, so that thousands of them cost no time.
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.reader.grown() => {}
                () = passed => {}
                () = self.stop.cancelled() => {}
            }
        }
    }

    /// Returns how many partitions the collection has, without those that a shard of this node does not have yet.
    fn count_partitions(&self) -> u32 {
        let (node, known) = (&self.context.node, self.partitions);
        let catalog = node.catalog();
        let Some(row) = catalog.collections.get(&self.collection_id) else { return known };
        let is_there = |place: &&PartitionPlace| {
            let own = node.shards().get(place.shard);
            own.map_or(node.shards().has_row(place.shard), |it| it.shard.hosts(place.partition))
        };
        let later = row.partitions.iter().skip(usize::try_from(known).unwrap_or(usize::MAX));
        known + u32::try_from(later.take_while(is_there).count()).unwrap_or_default()
    }

    /// Returns whether the catalogue has partitions of the collection that were not counted yet.
    fn awaits_partitions(&self) -> bool {
        let catalog = self.context.node.catalog();
        let row = catalog.collections.get(&self.collection_id);
        row.is_some_and(|row| row.settings.partitions > self.partitions)
    }

    /// Reports why a partition cannot be read.
    fn failed(&self, number: u32, failure: Failure) -> v1::FetchReply {
        v1::FetchReply {
            collection_id: self.collection_id,
            partition: number,
            error: Some(to_detail(&self.context.node.read_failed(failure))),
            ..v1::FetchReply::default()
        }
    }

    fn reply(&mut self, number: u32, fetched: Fetched) -> v1::FetchReply {
        self.bytes += fetched.bytes as u64;
        self.context.node.metrics().fetched(self.collection_id, &fetched);
        v1::FetchReply {
            collection_id: self.collection_id,
            partition: number,
            high_watermark: fetched.bounds.high_watermark,
            log_start: fetched.bounds.log_start,
            batches: fetched.parts,
            next_offset: fetched.next_offset,
            partitions: self.partitions,
            error: None,
            cluster_id: self.cluster_id.clone(),
        }
    }
}

#[prkdb_macros::service]
impl Stream for StreamService {
    type ProduceStream = Replies<v1::ProduceReply>;

    async fn produce(
        &self,
        request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        self.open_produce(inbound::decode(&self.admission.node, request)).await
    }

    type FetchStream = Replies<v1::FetchReply>;

    async fn fetch(
        &self,
        request: Request<v1::FetchRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let context = self.admission.of(&request);
        context.begin(Method::Fetch, Direction::Read, request.get_ref()).await?;
        let opened = async {
            context.check_deadline()?;
            // The clone counts references.
            self.open(context.clone(), request.into_inner()).await
        };
        pages::respond(&context, Method::Fetch, opened).await
    }

    async fn list_offsets(
        &self,
        request: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsReply>, Status> {
        let context = self.admission.of(&request);
        let listed = self.list(&context, request.into_inner());
        context.answer_read(Method::ListOffsets, listed).await
    }
}
