//! A running cluster as the target: finds the leader of each partition, and divides appends into requests.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use prkdb_client::{Client, ClientError, wire};
use prkdb_documents::{client_error::failure, failure::Failure};
use prkdb_types::{ErrorCode, batch::mirrored, shell};

use super::{Current, MirrorId, Target};
use crate::{
    Call, Calls, Result,
    errors::{broken, outdated, unstorable},
    native::{add_reply, current},
    source::Piece,
};

/// The size at which a request is full, unless the node's limit is lower.
const REQUEST_BYTES: usize = 4 << 20;
/// The number of records at which a request is full. The node lists each for a key index.
const REQUEST_RECORDS: usize = 500_000;
/// The size of a fetch, which a first batch may exceed.
const FETCH_BYTES: u64 = 1 << 20;
/// More than an expiry takes in a request.
const EXPIRY_BYTES: usize = 24;

/// Where the requests for one mirror go.
#[derive(Debug, Default)]
struct Route {
    /// The address of each partition's leader.
    leaders: Vec<String>,
    message_bytes_max: usize,
}

/// The cluster of a client.
#[derive(Debug)]
pub struct ClusterTarget {
    client: Client,
    /// By the name of the mirror.
    routes: RefCell<BTreeMap<String, Rc<Route>>>,
}

/// Converts an error of a call about one mirror. The next list shows whether that mirror was promoted or dropped.
fn of_mirror(error: &ClientError) -> Failure {
    match error.code() {
        ErrorCode::MirrorRefused => outdated(error.to_string()),
        ErrorCode::MirrorBroken => broken(error.to_string()),
        ErrorCode::BatchInvalid => unstorable(failure(error)),
        _ => failure(error),
    }
}

fn checked(mut end: wire::MirrorEnd) -> Result<wire::MirrorEnd> {
    let partition = end.partition;
    match end.error.take() {
        Some(error) => {
            Err(of_mirror(&Client::item_error(error))
                .context(format_args!("partition {partition}")))
        }
        None => Ok(end),
    }
}

fn incomplete() -> Failure {
    Failure::of(ErrorCode::Internal, "the target has not responded for every partition")
}

impl Route {
    fn by_leader<T>(&self, items: impl Iterator<Item = (u32, T)>) -> BTreeMap<String, Vec<T>> {
        let mut by_leader = BTreeMap::<String, Vec<T>>::new();
        for (partition, item) in items {
            let leader = self.leaders.get(partition as usize).cloned().unwrap_or_default();
            by_leader.entry(leader).or_default().push(item);
        }
        by_leader
    }

    fn check_sizes(&self, append: &wire::MirrorAppend) -> Result<()> {
        let limit = self.message_bytes_max;
        let Some(batch) = append.batches.iter().find(|batch| batch.len() > limit) else {
            return Ok(());
        };
        let offset = mirrored::peek(batch).map_or(append.from, |(_, offsets)| offsets.start);
        let message = format!(
            "partition {}: the batch at offset {offset} is {} bytes, limit {limit} bytes (max-message)",
            append.partition,
            batch.len()
        );
        Err(Failure::of(ErrorCode::MessageTooLarge, message)
            .hint("raise the limit on every node: prkdb serve --max-message SIZE"))
    }
}

/// Takes the appends of the next request from a queue. Of an append that does not fit, the rest stays in the queue.
fn next_request(
    queue: &mut VecDeque<wire::MirrorAppend>,
    bytes_max: usize,
) -> Vec<wire::MirrorAppend> {
    let (mut request, mut bytes, mut records) = (Vec::new(), 0, 0);
    while let Some(mut append) = queue.pop_front() {
        let per_record = if append.keys_expire { EXPIRY_BYTES } else { 0 };
        let first_left = append.batches.iter().enumerate().find_map(|(index, batch)| {
            let (header, offsets) = mirrored::peek(batch).ok()?;
            let (is_first, count) = (bytes == 0, header.record_count() as usize);
            bytes += batch.len() + count * per_record;
            records += count;
            (!is_first && (bytes > bytes_max || records > REQUEST_RECORDS))
                .then_some((index, offsets.start))
        });
        match first_left {
            None => request.push(append),
            Some((0, _)) => {
                queue.push_front(append);
                break;
            }
            Some((index, from)) => {
                let later = append.expiries.partition_point(|expiry| expiry.offset < from);
                let (batches, expiries) =
                    (append.batches.split_off(index), append.expiries.split_off(later));
                queue.push_front(wire::MirrorAppend { from, batches, expiries, ..append });
                request.push(wire::MirrorAppend { end: from, ..append });
                break;
            }
        }
    }
    request
}

impl ClusterTarget {
    /// Each call of the client must have its own timeout.
    pub fn new(client: Client) -> Self {
        Self { client, routes: RefCell::default() }
    }

    async fn find_route(&self, mirror: &MirrorId) -> Result<Rc<Route>> {
        let reply = self.client.metadata(&[&mirror.name]).await.map_err(|error| failure(&error))?;
        let places = reply.collections.into_iter().flat_map(|collection| collection.partitions);
        let limit = reply.limits.map_or(0, |limits| limits.max_message_bytes);
        let route = Rc::new(Route {
            leaders: places.map(|place| place.leader_address).collect(),
            message_bytes_max: usize::try_from(limit).unwrap_or(usize::MAX),
        });
        self.routes.borrow_mut().insert(mirror.name.clone(), Rc::clone(&route));
        Ok(route)
    }

    async fn ends_with(
        &self,
        mirror: &MirrorId,
        partitions: u32,
        retention: Option<wire::CollectionSettings>,
    ) -> Result<Vec<wire::MirrorEnd>> {
        let by_leader = self
            .find_route(mirror)
            .await?
            .by_leader((0..partitions).map(|number| (number, number)));
        let replies = try_join_all(by_leader.into_iter().map(|(address, partitions)| {
            let request = wire::MirrorEndsRequest {
                collection: mirror.name.clone(),
                collection_id: mirror.id,
                partitions,
                retention,
            };
            self.client.mirror_ends(address, request)
        }));
        let replies = replies.await.map_err(|error| of_mirror(&error))?;
        let mut ends: Vec<_> = replies
            .into_iter()
            .flat_map(|reply| reply.partitions)
            .map(checked)
            .collect::<Result<_>>()?;
        ends.sort_by_key(|end| end.partition);
        if ends.iter().map(|end| end.partition).eq(0..partitions) {
            Ok(ends)
        } else {
            Err(incomplete())
        }
    }

    /// Sends the appends for one leader, in as many requests as they need. Returns the last result of each partition.
    async fn append_at(
        &self,
        (mirror, route): (&MirrorId, &Route),
        address: &str,
        appends: Vec<wire::MirrorAppend>,
    ) -> BTreeMap<u32, Result<wire::MirrorEnd>> {
        let (mut queue, mut results) = (VecDeque::from(appends), BTreeMap::new());
        let mut fail = |partition, failure| results.insert(partition, Err(failure));
        queue.retain(|append| {
            route.check_sizes(append).map_err(|failure| fail(append.partition, failure)).is_ok()
        });
        while !queue.is_empty() {
            let partitions = next_request(&mut queue, REQUEST_BYTES.min(route.message_bytes_max));
            let numbers: Vec<u32> = partitions.iter().map(|append| append.partition).collect();
            let request = wire::AppendMirrorRequest {
                collection: mirror.name.clone(),
                collection_id: mirror.id,
                partitions,
            };
            match self.client.append_mirror(address.to_owned(), request).await {
                Ok(reply) => {
                    let ends = reply
                        .partitions
                        .into_iter()
                        .map(checked)
                        .chain(std::iter::repeat_with(|| Err(incomplete())));
                    results.extend(numbers.into_iter().zip(ends));
                    queue.retain(|append| results.get(&append.partition).is_none_or(Result::is_ok));
                }
                Err(error) => {
                    let unsent = queue.drain(..).map(|append| append.partition);
                    results.extend(
                        numbers
                            .into_iter()
                            .chain(unsent)
                            .map(|number| (number, Err(of_mirror(&error)))),
                    );
                }
            }
        }
        results
    }

    /// Returns the failure for an ordinary collection that has the name of a topic.
    async fn name_is_taken(&self, name: &str, taken: Failure) -> Failure {
        let state = self.client.describe_collection(name).await;
        let is_empty =
            state.is_ok_and(|state| state.partitions.iter().all(|it| it.size_bytes == 0));
        let hint = if is_empty {
            format!(
                "it is empty; stop any client that creates it automatically, and run: prkdb collection drop {}",
                shell::name_with(name, "")
            )
        } else {
            "it has records; rename it with prkdb collection rename, or select the other topics by name".to_owned()
        };
        taken.hint(hint)
    }
}

impl Target for ClusterTarget {
    fn connections(&self) -> u64 {
        self.client.connections_opened()
    }

    fn list(&self) -> Call<'_, wire::ListMirrorsReply> {
        Box::pin(async {
            let listed = self.client.list_mirrors(wire::ListMirrorsRequest {}).await;
            listed.map_err(|error| failure(&error))
        })
    }

    fn define(&self, request: wire::DefineMirrorRequest) -> Call<'_, wire::Collection> {
        Box::pin(async {
            let name = request.name.clone();
            match self.client.define_mirror(request).await {
                Ok(reply) => Ok(reply.collection.unwrap_or_default()),
                Err(error) if error.code() == ErrorCode::CollectionExists => {
                    Err(self.name_is_taken(&name, failure(&error)).await)
                }
                Err(error) => Err(failure(&error)),
            }
        })
    }

    fn ends<'a>(&'a self, mirror: &'a MirrorId, partitions: u32) -> Call<'a, Vec<wire::MirrorEnd>> {
        Box::pin(self.ends_with(mirror, partitions, None))
    }

    fn retained_from<'a>(
        &'a self,
        mirror: &'a MirrorId,
        partitions: u32,
        settings: Option<wire::CollectionSettings>,
    ) -> Call<'a, Vec<u64>> {
        let too_old = || {
            let message =
                "a node of the target is too old to check the retention against the groups";
            Failure::of(ErrorCode::Unsupported, message).hint("upgrade every node of the target")
        };
        Box::pin(async move {
            let settings = match settings {
                Some(settings) => settings,
                None => {
                    let own = self.client.describe_collection(&mirror.name).await;
                    let own = own.map_err(|error| failure(&error))?.collection;
                    own.and_then(|it| it.settings).unwrap_or_default()
                }
            };
            if settings.retention_ms == 0 && settings.retention_bytes == 0 {
                return Ok(vec![0; partitions as usize]);
            }
            let ends = self.ends_with(mirror, partitions, Some(settings)).await?;
            ends.iter().map(|end| end.retained_from.ok_or_else(too_old)).collect()
        })
    }

    fn fetch<'a>(&'a self, mirror: &'a MirrorId, partition: u32, from: u64) -> Call<'a, Piece> {
        let position = wire::Position { place: Some(wire::position::Place::Offset(from)) };
        let request = wire::FetchRequest {
            collection: mirror.name.clone(),
            collection_id: mirror.id,
            starts: vec![wire::fetch_request::Start { partition, from: Some(position) }],
            max_wait_ms: Some(0),
            max_bytes: FETCH_BYTES,
            ..Default::default()
        };
        Box::pin(async move {
            let mut piece = Piece { end: from, ..Piece::default() };
            for reply in self.client.fetch_once(request).await.map_err(|error| failure(&error))? {
                add_reply(&mut piece, from, reply)?;
            }
            Ok(piece)
        })
    }

    fn current<'a>(&'a self, name: &'a str, keys: &'a [Bytes]) -> Call<'a, Vec<Option<Current>>> {
        Box::pin(async { current(&self.client, name, keys).await.map_err(|error| failure(&error)) })
    }

    fn append<'a>(
        &'a self,
        mirror: &'a MirrorId,
        appends: Vec<wire::MirrorAppend>,
    ) -> Calls<'a, wire::MirrorEnd> {
        Box::pin(async move {
            let route = self.routes.borrow().get(&mirror.name).cloned().unwrap_or_default();
            let numbers: Vec<u32> = appends.iter().map(|append| append.partition).collect();
            let by_leader =
                route.by_leader(appends.into_iter().map(|append| (append.partition, append)));
            let sent = by_leader.into_iter().map(async |(address, appends)| {
                self.append_at((mirror, &route), &address, appends).await
            });
            let mut results: BTreeMap<_, _> = join_all(sent).await.into_iter().flatten().collect();
            numbers
                .iter()
                .map(|number| results.remove(number).unwrap_or_else(|| Err(incomplete())))
                .collect()
        })
    }

    fn groups(&self) -> Call<'_, Vec<wire::Group>> {
        Box::pin(async { self.client.list_groups().await.map_err(|error| failure(&error)) })
    }

    fn read_group(
        &self,
        request: wire::ReadMirrorGroupRequest,
    ) -> Call<'_, wire::ReadMirrorGroupReply> {
        Box::pin(async {
            self.client.read_mirror_group(request).await.map_err(|error| failure(&error))
        })
    }

    fn commit(&self, request: wire::CommitMirrorGroupRequest) -> Call<'_, ()> {
        Box::pin(async {
            self.client
                .commit_mirror_group(request)
                .await
                .map(drop)
                .map_err(|error| of_mirror(&error))
        })
    }

    fn report(&self, reports: Vec<wire::MirrorReport>) -> Call<'_, ()> {
        let request = wire::ReportMirrorsRequest { reports };
        Box::pin(async {
            self.client.report_mirrors(request).await.map(drop).map_err(|error| failure(&error))
        })
    }

    fn promote(&self, request: wire::PromoteMirrorRequest) -> Call<'_, ()> {
        Box::pin(async {
            self.client.promote_mirror(request).await.map(drop).map_err(|error| failure(&error))
        })
    }
}

#[cfg(test)]
mod tests {
    use prkdb_testkit::Rng;
    use prkdb_types::{Batch, BatchBuilder, Compression, ProducerStamp};

    use super::*;

    fn drawn(rng: &mut Rng, partition: u32) -> wire::MirrorAppend {
        let mut append = wire::MirrorAppend {
            partition,
            from: 5,
            end: 5,
            log_start: 2,
            keys_expire: true,
            ..Default::default()
        };
        for _ in 0..rng.below(6) {
            let value = vec![0; rng.below(400)];
            let mut batch =
                Batch::single(ProducerStamp::NONE, 0, Some(b"k"), Some(&value), &[]).unwrap();
            batch.set_base_offset(append.end + rng.below(3) as u64);
            append
                .expiries
                .push(wire::mirror_append::Expiry { offset: batch.base_offset(), ttl_ms: None });
            append.end = batch.next_offset() + rng.below(3) as u64;
            append.batches.push(batch.to_bytes());
        }
        append
    }

    #[test]
    fn requests_stay_within_the_limit_and_together_equal_the_appends() {
        let mut rng = Rng::from_env();
        for _ in 0..300 {
            let appends: Vec<_> = (0..3).map(|partition| drawn(&mut rng, partition)).collect();
            let (mut queue, mut joined) =
                (VecDeque::from(appends.clone()), Vec::<wire::MirrorAppend>::new());
            while !queue.is_empty() {
                let request = next_request(&mut queue, 400);
                let sizes: Vec<_> = request
                    .iter()
                    .flat_map(|it| &it.batches)
                    .map(|it| it.len() + EXPIRY_BYTES)
                    .collect();
                assert!(
                    !request.is_empty() && (sizes.len() == 1 || sizes.iter().sum::<usize>() <= 400)
                );
                let next = queue.front().and_then(|it| it.batches.first());
                assert!(
                    next.is_none_or(
                        |next| sizes.iter().sum::<usize>() + next.len() + EXPIRY_BYTES > 400
                    )
                );
                for mut part in request {
                    assert!(
                        part.expiries.iter().all(|it| (part.from..part.end).contains(&it.offset))
                    );
                    let Some(last) =
                        joined.last_mut().filter(|last| last.partition == part.partition)
                    else {
                        joined.push(part);
                        continue;
                    };
                    assert_eq!(std::mem::replace(&mut last.end, part.end), part.from);
                    last.batches.append(&mut part.batches);
                    last.expiries.append(&mut part.expiries);
                }
            }
            assert_eq!(joined, appends);
        }
    }

    #[test]
    fn limits_of_a_request_and_of_a_batch_are_inclusive() {
        let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
        for _ in 0..REQUEST_RECORDS / 100 {
            builder.push(0, None, None, &[]).unwrap();
        }
        let batch = builder.finish().unwrap().to_bytes();
        let (bytes, batches) = (batch.len(), vec![batch; 101]);
        let append = wire::MirrorAppend { batches, ..Default::default() };
        for (bytes_max, taken) in [(usize::MAX, 100), (3 * bytes, 3), (3 * bytes - 1, 2), (1, 1)] {
            let request = next_request(&mut VecDeque::from([append.clone()]), bytes_max);
            assert_eq!(request[0].batches.len(), taken);
        }
        let accepts = |message_bytes_max| {
            Route { message_bytes_max, ..Route::default() }.check_sizes(&append).is_ok()
        };
        assert_eq!([bytes - 1, bytes].map(accepts), [false, true]);
    }
}
