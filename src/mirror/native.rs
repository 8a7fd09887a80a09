//! Another PrkDB cluster as the source.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use prkdb_client::{
    Client, ClientError, ClientOptions, Listing, MultiGet,
    wire::{self, define_mirror_request::Original, mirror_append::Expiry},
};
use prkdb_documents::{client_error, failure::Failure};
use prkdb_storage::sequencer::is_jump;
use prkdb_types::{
    ErrorCode,
    batch::{Batches, mirrored},
};
use tokio::sync::OnceCell;

use crate::{
    Call, Calls, REQUESTS_AT_ONCE, Result, Source,
    errors::{code, invalid_response, is_passing, outdated, refused},
    source::{
        Bounds, Catalog, FetchLimits, Fetched, Group, Groups, Leader, Offsets, Piece, Place, Topic,
    },
    target::Current,
};

/// The most keys of one request for expiries.
pub(crate) const KEYS_AT_ONCE: usize = 1000;
/// The bytes of the keys and values of such a request, as far as the copied records tell.
pub(crate) const KEY_BYTES_AT_ONCE: usize = 512 << 10;
/// The most collections that are fetched at once.
const FETCHES_AT_ONCE: usize = 4;

/// What the last catalog has shown.
#[derive(Debug, Default)]
struct Known {
    collections: BTreeMap<String, wire::Collection>,
    cluster_id: Bytes,
    key_bytes_max: usize,
}

/// A PrkDB cluster.
#[derive(Debug)]
pub struct NativeSource {
    options: ClientOptions,
    client: OnceCell<Client>,
    known: RefCell<Rc<Known>>,
}

fn topic_id(collection: &wire::Collection) -> String {
    // A restore or a recovery can give the ID of a lost collection to another one.
    format!("{}-{}", collection.id, collection.created_ms)
}

/// Returns the settings of a collection as a request.
fn original(collection: &wire::Collection) -> Result<Original> {
    if !collection.ranges.is_empty() {
        return Err(refused("the collection has ranges, whose splits cannot be mirrored")
            .hint("use a standby or a backup to copy it"));
    }
    let settings = collection.settings.unwrap_or_default();
    // Other collections are movable without the mark.
    let is_marked = settings.placement() == wire::Placement::Colocated
        || settings.key_index() == wire::KeyIndex::On;
    let create = wire::CreateCollectionRequest {
        settings: Some(settings),
        compaction: collection.compaction,
        movable: collection.movable && is_marked,
        ..Default::default()
    };
    Ok(Original::Collection(wire::DefineCollectionRequest {
        collection: Some(create),
        client_partitioner: collection.client_partitioner,
        kafka_settings: collection.kafka_settings.clone(),
        ..Default::default()
    }))
}

/// Adds a reply to the piece of its partition, which was requested from `from`.
pub(crate) fn add_reply(piece: &mut Piece, from: u64, reply: wire::FetchReply) -> Result<()> {
    // A reply does not tell aborted offsets from compacted ones.
    let is_hole = |start: u64, end: u64| start < end && !is_jump(start..end);
    for batch in Batches::new(reply.batches) {
        let batch = batch.map_err(invalid_response)?;
        piece.is_thinned |= is_hole(piece.end, batch.base_offset())
            || (!batch.header().is_dense() && batch.next_offset() > from);
        piece.end = piece.end.max(batch.next_offset());
        piece.batches.push(batch.to_bytes());
    }
    piece.is_thinned |= is_hole(piece.end, reply.next_offset);
    (piece.end, piece.log_start, piece.stable_end) =
        (piece.end.max(reply.next_offset), reply.log_start, reply.high_watermark);
    Ok(())
}

/// Looks up keys, in as many requests as their values need.
pub(crate) async fn current(
    client: &Client,
    name: &str,
    keys: &[Bytes],
) -> std::result::Result<Vec<Option<Current>>, ClientError> {
    let (mut parts, mut found) = (vec![keys], Vec::new());
    while let Some(part) = parts.pop() {
        match client.multi_get(MultiGet::new(name, part.to_vec())).await {
            Err(error) if error.code() == ErrorCode::MessageTooLarge && part.len() > 1 => {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
            }
            reads => found.extend(reads?.into_iter().map(|read| {
                let value = read.value?;
                let remaining = value.expires.map(|expiry| expiry.remaining.as_millis());
                let ttl_ms = remaining.map(|ms| u64::try_from(ms).unwrap_or(u64::MAX));
                Some(Current { partition: value.partition, offset: value.version, ttl_ms })
            })),
        }
    }
    Ok(found)
}

/// Groups items by their topic, in the order in which the topics appear. Each item comes with its index.
fn by_topic<T>(items: &[T], place: impl Fn(&T) -> &Place) -> Vec<Vec<(usize, &T)>> {
    let mut by_topic = BTreeMap::<&str, Vec<_>>::new();
    for (index, item) in items.iter().enumerate() {
        by_topic.entry(&place(item).topic.name).or_default().push((index, item));
    }
    let mut topics: Vec<_> = by_topic.into_values().collect();
    topics.sort_by_key(|items| items.first().map(|(index, _)| *index));
    topics
}

fn in_order<T>(results: Vec<Vec<(usize, T)>>) -> Vec<T> {
    results.into_iter().flatten().collect::<BTreeMap<_, _>>().into_values().collect()
}

impl NativeSource {
    /// It connects at the first call.
    pub fn new(options: ClientOptions) -> Self {
        Self { options, client: OnceCell::new(), known: RefCell::default() }
    }

    fn failure(&self, error: &ClientError) -> Failure {
        let servers: Vec<String> = self.options.servers.iter().map(ToString::to_string).collect();
        let cause = client_error::failure(error);
        // The commands and options in the usual hints would select the target.
        let hint = match code(&cause) {
            _ if is_passing(&cause) => {
                "check that the source is running, and its address in --source-server or --source-profile; for a slow link, raise --timeout"
            }
            Some(ErrorCode::PermissionDenied) => {
                "the user at the source needs the role reader for the collections and groups"
            }
            Some(ErrorCode::Unsupported) => "upgrade the nodes of the source",
            _ => "check the source, and its credentials in --source-token-file or --source-profile",
        };
        cause
            .context(format_args!("source at {}", servers.join(",")))
            .hint(hint)
            .asking_nodes(false)
    }

    async fn call<'a, T, F>(&'a self, call: impl FnOnce(&'a Client) -> F) -> Result<T>
    where
        F: Future<Output = std::result::Result<T, ClientError>>,
    {
        let connected =
            self.client.get_or_try_init(|| Box::pin(Client::connect(self.options.clone()))).await;
        let client = connected.map_err(|error| self.failure(&error))?;
        Box::pin(call(client)).await.map_err(|error| self.failure(&error))
    }

    fn known(&self) -> Rc<Known> {
        Rc::clone(&self.known.borrow())
    }

    async fn bounds_of(&self, places: &[(usize, &Place)]) -> Result<BTreeMap<u32, Bounds>> {
        let name = places.first().map_or("", |(_, place)| &place.topic.name);
        let items = self.call(|client| client.list_offsets(name, Vec::new())).await?;
        let bounds = |item: wire::list_offsets_reply::Item| {
            let end = item.log_end.saturating_add(item.held);
            (item.partition, Bounds { log_start: item.log_start, stable_end: item.log_end, end })
        };
        Ok(items.into_iter().map(bounds).collect())
    }

    /// Fetches partitions of one collection. A partition without a reply is left out.
    async fn fetch_of(
        &self,
        cursors: &[(usize, &(Place, u64))],
        limits: FetchLimits,
    ) -> Result<BTreeMap<u32, Result<Fetched>>> {
        let (Some((_, (first, _))), known) = (cursors.first(), self.known()) else {
            return Ok(BTreeMap::new());
        };
        let collection =
            known.collections.get(&first.topic.name).filter(|it| topic_id(it) == first.topic.id);
        let starts: BTreeMap<u32, u64> =
            cursors.iter().map(|(_, (place, from))| (place.number, *from)).collect();
        let start = |(_, (place, from)): &(usize, &(Place, u64))| wire::fetch_request::Start {
            partition: place.number,
            from: Some(wire::Position { place: Some(wire::position::Place::Offset(*from)) }),
        };
        let request = wire::FetchRequest {
            collection: first.topic.name.clone(),
            collection_id: collection
                .ok_or_else(|| outdated("the collection has changed at the source"))?
                .id,
            starts: cursors.iter().map(start).collect(),
            max_wait_ms: Some(u32::try_from(limits.wait.as_millis()).unwrap_or(0)),
            max_bytes: limits.bytes as u64,
            partition_errors: true,
            // The source refuses the fetch after a later recovery, even if the client has reconnected unnoticed.
            cluster_id: [&known.cluster_id[..], &first.leader().epoch.to_be_bytes()]
                .concat()
                .into(),
            ..Default::default()
        };
        let mut fetched = BTreeMap::new();
        for mut reply in self.call(|client| client.fetch_once(request)).await? {
            let Some(&from) = starts.get(&reply.partition) else { continue };
            let entry = fetched
                .entry(reply.partition)
                .or_insert(Ok(Fetched::Piece(Piece { end: from, ..Piece::default() })));
            match (reply.error.take().map(Client::item_error), &mut *entry) {
                (None, Ok(Fetched::Piece(piece))) => add_reply(piece, from, reply)?,
                // The records before an error are copied, and the next fetch meets the error again.
                (Some(_), Ok(Fetched::Piece(piece))) if piece.end > from => {}
                (Some(error), _) if error.code() == ErrorCode::OffsetOutOfRange => {
                    *entry = Ok(Fetched::OutOfRange);
                }
                (Some(error), _) => *entry = Err(self.failure(&error)),
                (None, _) => {}
            }
        }
        Ok(fetched)
    }

    /// Adds the expiries of those keys whose current value is the given record.
    async fn add_expiries(
        &self,
        place: &Place,
        records: &[(Bytes, u64)],
        expiries: &mut Vec<Expiry>,
    ) -> Result<()> {
        let keys: Vec<_> = records.iter().map(|(key, _)| key.clone()).collect();
        let found = self.call(|client| current(client, &place.topic.name, &keys)).await?;
        for ((_, offset), current) in records.iter().zip(found) {
            let own = current.filter(|it| (it.partition, it.offset) == (place.number, *offset));
            expiries.extend(own.map(|it| Expiry { offset: *offset, ttl_ms: it.ttl_ms }));
        }
        Ok(())
    }

    async fn partitions_of(&self, group: &Group) -> Result<Vec<wire::GroupPartition>> {
        match self.call(|client| client.describe_groups(vec![group.name.clone()])).await {
            Err(failure) if code(&failure) == Some(ErrorCode::GroupNotFound) => Ok(Vec::new()),
            described => Ok(described?.into_iter().flat_map(|group| group.partitions).collect()),
        }
    }
}

impl Source for NativeSource {
    fn connections(&self) -> u64 {
        self.client.get().map_or(0, Client::connections_opened)
    }

    fn catalog(&self) -> Call<'_, Catalog> {
        Box::pin(async {
            let metadata = self.call(|client| client.metadata(&[])).await?;
            let states = self.call(|client| client.list_collections(Listing::Named)).await?;
            let collections: BTreeMap<_, _> = states
                .into_iter()
                .filter_map(|it| it.collection)
                .map(|it| (it.name.clone(), it))
                .collect();
            let leader = Leader { broker: 0, epoch: metadata.last_recovery.cast_signed() };
            let topic = |it: &wire::Collection| Topic {
                name: it.name.clone(),
                id: topic_id(it),
                deletes_keys: it.settings.is_some_and(|it| it.key_index() == wire::KeyIndex::On),
                leaders: vec![leader; it.partitions.len()],
            };
            let topics = collections.values().map(topic).map(Rc::new).collect();
            let key_bytes_max =
                usize::try_from(metadata.limits.map_or(0, |limits| limits.max_key_bytes))
                    .unwrap_or(usize::MAX);
            let cluster_id = hex::encode(&metadata.cluster_id);
            self.known.replace(Rc::new(Known {
                collections,
                cluster_id: metadata.cluster_id,
                key_bytes_max,
            }));
            Ok(Catalog { cluster_id, topics })
        })
    }

    fn confirm_deleted<'a>(&'a self, name: &'a str, id: &'a str) -> Call<'a, ()> {
        Box::pin(async move {
            if let Some(renamed) = self.known().collections.values().find(|it| topic_id(it) == id) {
                return Err(refused(format!(
                    "the collection was renamed to '{}' at the source",
                    renamed.name
                ))
                .hint("rename it back at the source, or drop this mirror"));
            }
            match self.call(|client| client.describe_collection(name)).await {
                Ok(state) if state.collection.as_ref().is_some_and(|it| topic_id(it) == id) => {
                    Err(outdated("the collection has just been created at the source"))
                }
                Err(failure) if code(&failure) != Some(ErrorCode::CollectionNotFound) => {
                    Err(failure)
                }
                _ => Ok(()),
            }
        })
    }

    fn settings<'a>(&'a self, topics: &'a [Rc<Topic>]) -> Calls<'a, Original> {
        let known = self.known();
        let of = |topic: &Rc<Topic>| {
            known
                .collections
                .get(&topic.name)
                .map_or_else(|| Err(outdated("the collection was dropped")), original)
        };
        Box::pin(std::future::ready(topics.iter().map(of).collect()))
    }

    fn bounds<'a>(&'a self, places: &'a [Place]) -> Calls<'a, Bounds> {
        let of_topic = async |places: Vec<(usize, &Place)>| {
            let found = self.bounds_of(&places).await;
            let one = |place: &Place| {
                let bounds = found.as_ref().map_err(Failure::clone)?.get(&place.number);
                bounds.copied().ok_or_else(|| outdated("the collection has changed at the source"))
            };
            places.iter().map(|(index, place)| (*index, one(place))).collect::<Vec<_>>()
        };
        let topics = stream::iter(by_topic(places, |place| place))
            .map(of_topic)
            .buffer_unordered(REQUESTS_AT_ONCE);
        Box::pin(async { in_order(topics.collect().await) })
    }

    fn fetch<'a>(&'a self, cursors: &'a [(Place, u64)], limits: FetchLimits) -> Calls<'a, Fetched> {
        Box::pin(async move {
            let topics = by_topic(cursors, |(place, _)| place);
            // A fetch reads one collection, so an idle one must not make the others wait.
            let (wait, pause) = if topics.len() == 1 {
                (limits.wait, Duration::ZERO)
            } else {
                (Duration::ZERO, limits.wait)
            };
            let bytes = limits.bytes / topics.len().clamp(1, FETCHES_AT_ONCE);
            let (received, is_idle) = (Cell::new(0), Cell::new(true));
            let of_topic = async |cursors: Vec<(usize, &(Place, u64))>| {
                let has_room = received.get() < limits.bytes;
                let mut found = if has_room {
                    self.fetch_of(&cursors, FetchLimits { bytes, wait }).await
                } else {
                    Ok(BTreeMap::new())
                };
                let mut one = |(place, from): &(Place, u64)| {
                    let fetched = found
                        .as_mut()
                        .map_err(|failure| failure.clone())?
                        .remove(&place.number)
                        .unwrap_or(Ok(Fetched::Unread))?;
                    if let Fetched::Piece(piece) = &fetched {
                        received.set(
                            received.get() + piece.batches.iter().map(Bytes::len).sum::<usize>(),
                        );
                        is_idle.set(is_idle.get() && piece.end == *from);
                    }
                    Ok(fetched)
                };
                cursors.iter().map(|(index, cursor)| (*index, one(cursor))).collect::<Vec<_>>()
            };
            let fetched = in_order(
                stream::iter(topics)
                    .map(of_topic)
                    .buffer_unordered(FETCHES_AT_ONCE)
                    .collect()
                    .await,
            );
            if is_idle.get() {
                tokio::time::sleep(pause).await;
            }
            fetched
        })
    }

    fn expiries<'a>(
        &'a self,
        place: &'a Place,
        batches: &'a [Bytes],
    ) -> Call<'a, Option<Vec<Expiry>>> {
        Box::pin(async move {
            let (mut expiries, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
            // A get refuses a longer key, which only a Kafka client can have written.
            let lengths = 1..=self.known().key_bytes_max;
            for batch in batches {
                let records =
                    mirrored::readable(batch).and_then(|batch| batch.records(mirrored::LIMIT));
                for record in &records.map_err(invalid_response)? {
                    let record = record.map_err(invalid_response)?;
                    let Some((key, value)) =
                        record.key.filter(|key| lengths.contains(&key.len())).zip(record.value)
                    else {
                        continue;
                    };
                    part.push((Bytes::copy_from_slice(key), record.offset));
                    bytes += key.len() + value.len();
                    if part.len() == KEYS_AT_ONCE || bytes >= KEY_BYTES_AT_ONCE {
                        self.add_expiries(place, &std::mem::take(&mut part), &mut expiries).await?;
                        bytes = 0;
                    }
                }
            }
            self.add_expiries(place, &part, &mut expiries).await?;
            Ok(Some(expiries))
        })
    }

    fn groups(&self) -> Call<'_, Groups> {
        Box::pin(async {
            let listed = self.call(Client::list_groups).await?;
            let group = |it: wire::Group| Group {
                name: it.name,
                has_members: it.members > 0,
                ..Group::default()
            };
            Ok(Groups { groups: listed.into_iter().map(group).collect(), failure: None })
        })
    }

    fn offsets<'a>(&'a self, group: &'a Group) -> Call<'a, Offsets> {
        Box::pin(async {
            let offset = |it: wire::GroupPartition| {
                // A group without a commit has a lag only in an added partition, which it reads from the start.
                let offset = it.committed.or(it.lag.map(|_| it.log_start))?;
                Some(((it.collection, it.partition), Some((offset, it.metadata))))
            };
            Ok(self.partitions_of(group).await?.into_iter().filter_map(offset).collect())
        })
    }

    fn missed_deletions<'a>(&'a self, group: &'a Group) -> Call<'a, Vec<(String, u32)>> {
        Box::pin(async {
            let partitions = self.partitions_of(group).await?.into_iter();
            let missed = partitions.filter(wire::GroupPartition::has_missed_deletion);
            Ok(missed.map(|it| (it.collection, it.partition)).collect())
        })
    }
}

#[cfg(test)]
mod tests {
    use prkdb_storage::sequencer::JUMP_OFFSET_MIN;
    use prkdb_types::{Batch, ProducerStamp};

    use super::*;

    #[test]
    fn mirror_is_marked_as_movable_only_if_its_original_is() {
        use wire::{KeyIndex, Placement};
        for (key_index, placement, movable, is_marked) in [
            (KeyIndex::On, Placement::Spread, true, true),
            (KeyIndex::On, Placement::Spread, false, false),
            (KeyIndex::Off, Placement::Colocated, true, true),
            (KeyIndex::Off, Placement::Colocated, false, false),
            (KeyIndex::Off, Placement::Spread, true, false),
        ] {
            let mut settings = wire::CollectionSettings::default();
            settings.set_key_index(key_index);
            settings.set_placement(placement);
            let collection =
                wire::Collection { settings: Some(settings), movable, ..Default::default() };
            let Ok(Original::Collection(request)) = original(&collection) else {
                panic!("not a collection")
            };
            assert_eq!(request.collection.unwrap().movable, is_marked, "{collection:?}");
        }
    }

    /// Returns a batch that takes the offsets from `start` to `end`, and has a record only at the first.
    fn batch(&(start, end): &(u64, u64)) -> Bytes {
        let mut batch = Batch::single(ProducerStamp::NONE, 0, None, Some(b"v"), &[]).unwrap();
        batch.set_base_offset(start);
        mirrored::checked(&batch.to_bytes(), end, None).unwrap().to_bytes()
    }

    #[test]
    fn piece_is_thinned_only_by_a_hole_after_the_requested_offset_that_is_not_a_gap() {
        const JUMP: u64 = JUMP_OFFSET_MIN;
        let replies: [(&[(u64, u64)], u64, (u64, bool)); 11] = [
            (&[], 5, (5, false)),
            (&[], 0, (5, false)),
            (&[(5, 6), (6, 7)], 7, (7, false)),
            (&[(2, 5), (5, 6)], 6, (6, false)),
            (&[(2, 3), (5, 6)], 6, (6, false)),
            (&[(5, 6), (JUMP, JUMP + 1)], JUMP + 1, (JUMP + 1, false)),
            (&[(5, 6)], JUMP, (JUMP, false)),
            (&[(2, 6)], 6, (6, true)),
            (&[(6, 7), (7, 8)], 8, (8, true)),
            (&[(5, 7), (7, 8)], 8, (8, true)),
            (&[(5, 6)], 7, (7, true)),
        ];
        for (offsets, next_offset, (end, is_thinned)) in replies {
            let batches: Vec<_> = offsets.iter().map(batch).collect();
            let reply = wire::FetchReply {
                batches: batches.clone(),
                next_offset,
                log_start: 1,
                high_watermark: 2 * JUMP,
                ..Default::default()
            };
            let mut piece = Piece { end: 5, ..Piece::default() };
            add_reply(&mut piece, 5, reply).unwrap();
            let wanted = Piece { batches, end, log_start: 1, stable_end: 2 * JUMP, is_thinned };
            assert_eq!(piece, wanted, "{offsets:?}");
        }
    }
}
