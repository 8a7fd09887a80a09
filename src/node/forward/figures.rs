//! Offsets and sizes of partitions, whether their shard runs here or not.
//!
//! Of a shard elsewhere, the node remembers the last answer. Like a follower's own figures, these may be old unless the
//! caller has caught up first.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use futures_util::future::join_all;
use prkdb_driver::signal::lock;
use prkdb_proto::v1::{FiguresReply, FiguresRequest, Gap, figures_reply::Item, figures_request};
use prkdb_storage::{Bounds, Shard, kv::catalog::CollectionEntry};
use prkdb_types::{BatchHeader, ErrorCode, command::PartitionPlace};
use tokio::time::Instant;

use super::{connect, parts::answer_by};
use crate::{
    Node,
    outcome::Failure,
    placement::Leader,
    raft::of_peer,
    read::{Position, Resolved, resolve},
    shards::ShardHandle,
    timeouts::PeerTimeout,
};

/// How long another node may take to answer.
const ANSWER_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(5);
/// One request reads at most about so many bytes to count the records of compacted partitions.
pub(crate) const COUNTED_BYTES_MAX: usize = 64 << 20;
/// Steps in which one request measures the stored bytes of a partition. The next request goes on from there.
const MEASURE_STEPS_MAX: usize = 100;
/// Enough of a batch for its header.
const HEADER_BYTES: usize = 64;

/// The last answers of other nodes.
#[derive(Debug, Default)]
pub(crate) struct RemoteFigures {
    /// By the partition's number in frames, of which there are at most `partitions-ever`.
    partitions: Mutex<BTreeMap<u32, Item>>,
    /// By shard and collection.
    keys: Mutex<BTreeMap<(u32, u32), u64>>,
}

impl RemoteFigures {
    /// Forgets all: after a recovery, partitions may end earlier.
    pub(crate) fn forget(&self) {
        lock(&self.partitions).clear();
        lock(&self.keys).clear();
    }
}

fn bounds_in(item: &Item) -> Bounds {
    Bounds { log_start: item.log_start, high_watermark: item.log_end }
}

fn own_item(handle: &ShardHandle, partition: u32) -> Item {
    let (state, (bounds, held)) =
        (handle.shard.partition_state(partition), handle.shard.held_bounds(partition));
    Item {
        log_start: bounds.log_start,
        log_end: bounds.high_watermark,
        held,
        size_bytes: state.map_or(0, |state| state.size_bytes),
        writes_per_second: handle.write_rate(partition),
        ..Item::default()
    }
}

/// Returns the time of the batch that has an offset.
pub(crate) fn time_at(shard: &Shard, partition: u32, offset: u64) -> Option<i64> {
    let fetched = shard.fetch(partition, offset, 1).ok()?;
    let header: Vec<u8> = fetched.parts.iter().flatten().take(HEADER_BYTES).copied().collect();
    // Kafka's producers write -1 for a record without a time.
    Some(BatchHeader::peek(&header)?.base_timestamp).filter(|ms| *ms >= 0)
}

/// Returns when the batch that has an offset was appended. If the replica does not know that, the batch's own time stands in.
pub(crate) fn appended_at(shard: &Shard, partition: u32, offset: u64) -> Option<i64> {
    shard.appended_ms(partition, offset).or_else(|| time_at(shard, partition, offset))
}

/// As [`appended_at`], for the newest batch that can be read.
pub(crate) fn newest_ms(shard: &Shard, partition: u32) -> Option<i64> {
    let Bounds { log_start, high_watermark } = shard.stream_bounds(partition);
    let end = shard.start_of_hidden(partition, high_watermark);
    (end > log_start).then(|| appended_at(shard, partition, end - 1))?
}

/// Answers the parts of a request that need no read barrier. Counting compacted records is taken from `bytes_left`.
fn answer_item(
    handle: &ShardHandle,
    asked: &figures_request::Item,
    bytes_left: &mut usize,
) -> Item {
    let (shard, partition) = (&handle.shard, asked.partition);
    let removal = asked.with_removed_tombstones.then(|| shard.removed_tombstones(partition));
    Item {
        timestamp_ms: asked.offset.and_then(|offset| time_at(shard, partition, offset)),
        appended_ms: asked.offset.and_then(|offset| shard.appended_ms(partition, offset)),
        newest_ms: asked.with_newest.then(|| newest_ms(shard, partition)).flatten(),
        vacant: asked.count_from.map_or(0, |from| shard.vacant_from(partition, from, bytes_left)),
        removed_tombstones_end: removal.map_or(0, |it| it.end),
        stale_until_ms: removal.map_or(0, |it| it.stale_until_ms(handle.now_ms())),
        ..own_item(handle, partition)
    }
}

/// Answers requests about partitions in any shards, by number in frames. The answers may be outdated, and a shard that does not
/// respond is left out.
pub(crate) async fn look_up(
    node: &Node,
    asked: Vec<(u32, figures_request::Item)>,
    bytes_left: &mut usize,
) -> BTreeMap<u32, Item> {
    let (mut found, mut elsewhere) = (BTreeMap::new(), BTreeMap::<u32, Vec<_>>::new());
    for (shard, item) in asked {
        if let Some(handle) = node.shards().get(shard) {
            found.insert(item.partition, answer_item(&handle, &item, bytes_left));
        } else {
            elsewhere.entry(shard).or_default().push(item);
        }
    }
    for (shard, items) in elsewhere {
        let Ok(Some(holder)) = node.holder_elsewhere(shard) else { continue };
        let asks =
            FiguresRequest { shard, items: items.clone(), is_stale: true, ..Default::default() };
        let answers = ask(node, &holder, asks).await.unwrap_or_default();
        found.extend(items.iter().map(|asked| asked.partition).zip(answers));
    }
    found
}

/// Returns how long ago the batch at each position was appended, if that position is an offset and a replica knows the time. A
/// partition gets an age only for its last offset.
pub(crate) async fn ages_ms(node: &Node, asked: &[(PartitionPlace, Position)]) -> Vec<Option<u64>> {
    let item = |(place, position): &(PartitionPlace, Position)| {
        let Position::Offset(offset) = *position else { return None };
        Some((
            place.shard,
            figures_request::Item {
                partition: place.partition,
                offset: Some(offset),
                ..Default::default()
            },
        ))
    };
    let last: BTreeMap<u32, _> =
        asked.iter().filter_map(item).map(|it| (it.1.partition, it)).collect();
    let found = look_up(node, last.values().copied().collect(), &mut 0).await;
    let age_ms = |asked: &(PartitionPlace, Position)| {
        let partition = item(asked).filter(|it| last.get(&it.1.partition) == Some(it))?.1.partition;
        Some(
            node.clock()
                .wall_ms()
                .saturating_sub(found.get(&partition)?.appended_ms?)
                .max(0)
                .cast_unsigned(),
        )
    };
    asked.iter().map(age_ms).collect()
}

/// Answers another node about a shard that runs here.
pub(crate) async fn answer(node: &Node, asks: &FiguresRequest) -> Result<FiguresReply, Failure> {
    let handle = node.shard(asks.shard)?;
    if !asks.is_stale {
        handle.read_barrier().await?;
    }
    let mut items = Vec::with_capacity(asks.items.len());
    let mut bytes_left = COUNTED_BYTES_MAX;
    let stored = if asks.with_stored_bytes {
        measure(&handle.shard, asks.items.iter().map(|it| it.partition).collect()).await
    } else {
        BTreeMap::new()
    };
    for asked in &asks.items {
        let mut item = answer_item(&handle, asked, &mut bytes_left);
        item.stored_bytes = stored.get(&asked.partition).copied();
        if !asks.is_stale {
            let place = PartitionPlace { partition: asked.partition, number: 0, shard: asks.shard };
            let found =
                resolve(node, place, asked.timestamp_ms.map_or(Position::Latest, Position::Time))?;
            item.offset = found.offset;
            item.timestamp_ms = item.timestamp_ms.or(found.timestamp_ms);
        }
        items.push(item);
    }
    Ok(FiguresReply {
        items,
        keys: asks.collections.iter().map(|id| handle.shard.keys(*id)).collect(),
        gaps: asks.gaps_of.iter().flat_map(|it| gaps_in(&handle.shard, *it)).collect(),
        highest_end: asks.ends_of.iter().map(|it| handle.shard.last_end(*it)).fold(0, u64::max),
        term: handle.term(),
    })
}

fn gaps_in(shard: &Shard, partition: u32) -> impl Iterator<Item = Gap> {
    shard.gaps(partition).into_iter().map(move |it| Gap { partition, start: it.start, end: it.end })
}

/// Returns the gaps of some partitions, each with its number in the collection.
pub(crate) async fn gaps(
    node: &Node,
    places: impl Iterator<Item = PartitionPlace>,
) -> Result<Vec<Gap>, Failure> {
    let mut by_shard = BTreeMap::<u32, BTreeMap<u32, u32>>::new();
    for place in places {
        by_shard.entry(place.shard).or_default().insert(place.partition, place.number);
    }
    let mut gaps = Vec::new();
    for (shard, numbers) in by_shard {
        let gaps_of = numbers.keys().copied().collect();
        let reply =
            of_any_shard(node, FiguresRequest { shard, gaps_of, ..Default::default() }).await?;
        let numbered = |gap: Gap| Some(Gap { partition: *numbers.get(&gap.partition)?, ..gap });
        gaps.extend(reply.gaps.into_iter().filter_map(numbered));
    }
    Ok(gaps)
}

/// Returns the highest end of some partitions that a shard has or has dropped, and the shard's term.
pub(crate) async fn highest_end(
    node: &Node,
    shard: u32,
    ends_of: Vec<u32>,
) -> Result<(u64, u64), Failure> {
    let reply = of_any_shard(node, FiguresRequest { shard, ends_of, ..Default::default() }).await?;
    Ok((reply.highest_end, reply.term))
}

async fn of_any_shard(node: &Node, asks: FiguresRequest) -> Result<FiguresReply, Failure> {
    match node.holder_elsewhere(asks.shard)? {
        None => Box::pin(answer(node, &asks)).await,
        Some(holder) => Box::pin(request(node, &holder, asks)).await,
    }
}

async fn request(
    node: &Node,
    holder: &Leader,
    asks: FiguresRequest,
) -> Result<FiguresReply, Failure> {
    let asks = FiguresRequest { cluster_id: node.cluster_id().to_vec().into(), ..asks };
    let mut client = of_peer(connect(node, holder)?);
    let deadline = Instant::now() + node.timeouts().of(ANSWER_TIME_MAX);
    answer_by(deadline, holder, client.figures(asks)).await
}

/// Measures partitions on a thread that may block: after a start, that reads all their sidecars.
async fn measure(shard: &Arc<Shard>, partitions: Vec<u32>) -> BTreeMap<u32, u64> {
    let shard = Arc::clone(shard);
    let measured = tokio::task::spawn_blocking(move || {
        let bytes = |it| (0..MEASURE_STEPS_MAX).find_map(|_| shard.stored_bytes(it));
        partitions.into_iter().filter_map(|it| Some((it, bytes(it)?))).collect()
    });
    measured.await.unwrap_or_default()
}

/// Returns the bytes that partitions of a shard have in one replica's log. Those that cannot be measured now are missing.
pub(crate) async fn stored_bytes(
    node: &Node,
    shard: u32,
    partitions: Vec<u32>,
) -> BTreeMap<u32, u64> {
    if let Some(handle) = node.shards().get(shard) {
        return measure(&handle.shard, partitions).await;
    }
    let Ok(Some(holder)) = node.holder_elsewhere(shard) else { return BTreeMap::new() };
    let item =
        |partition: &u32| figures_request::Item { partition: *partition, ..Default::default() };
    let items = partitions.iter().map(item).collect();
    let asks = FiguresRequest {
        shard,
        items,
        is_stale: true,
        with_stored_bytes: true,
        ..Default::default()
    };
    let found = partitions.into_iter().zip(ask(node, &holder, asks).await.unwrap_or_default());
    found.filter_map(|(partition, item)| Some((partition, item.stored_bytes?))).collect()
}

/// Asks another node, and remembers the answer.
pub(crate) async fn ask(
    node: &Node,
    holder: &Leader,
    asks: FiguresRequest,
) -> Result<Vec<Item>, Failure> {
    let reply = request(node, holder, asks.clone()).await?;
    if reply.items.len() != asks.items.len() {
        let (id, got, wanted) = (holder.node_id, reply.items.len(), asks.items.len());
        let message =
            format!("node {id} sent the statistics of {got} partitions instead of {wanted}");
        return Err(Failure::new(ErrorCode::Internal, message).with_hint("prkdb status"));
    }
    let mut known = lock(&node.figures.partitions);
    for (asked, item) in asks.items.iter().zip(&reply.items) {
        let before = known.entry(asked.partition).or_default();
        // Answers overtake each other.
        if (item.log_end, item.held, item.log_start)
            >= (before.log_end, before.held, before.log_start)
        {
            *before = *item;
        }
    }
    let collections = asks.collections.iter().map(|id| (asks.shard, *id));
    lock(&node.figures.keys).extend(collections.zip(reply.keys));
    Ok(reply.items)
}

/// Resolves positions, after every write that was acknowledged before the call. The results are in the order asked.
///
/// # Errors
/// [`ErrorCode::NoLeader`], and the errors of [`resolve`].
pub async fn resolve_all(
    node: &Node,
    asked: &[(PartitionPlace, Position)],
) -> Result<Vec<Resolved>, Failure> {
    let mut by_shard = BTreeMap::<u32, Vec<_>>::new();
    for (at, (place, position)) in asked.iter().enumerate() {
        by_shard.entry(place.shard).or_default().push((at, *place, *position));
    }
    let of_shards = by_shard.into_iter().map(async |(shard, asked)| {
        let Some(holder) = node.holder_elsewhere(shard)? else {
            node.shard(shard)?.read_barrier().await?;
            let found = asked
                .into_iter()
                .map(|(at, place, position)| Ok((at, resolve(node, place, position)?)));
            return found.collect::<Result<Vec<_>, Failure>>();
        };
        let items = asked.iter().map(|(_, place, position)| figures_request::Item {
            partition: place.partition,
            timestamp_ms: if let Position::Time(time_ms) = position {
                Some(*time_ms)
            } else {
                None
            },
            ..Default::default()
        });
        let asks = FiguresRequest { shard, items: items.collect(), ..FiguresRequest::default() };
        let found = asked.into_iter().zip(ask(node, &holder, asks).await?);
        Ok(found.map(|((at, _, position), item)| (at, resolved(&item, position))).collect())
    });
    let mut all = Vec::with_capacity(asked.len());
    for found in join_all(of_shards).await {
        all.extend(found?);
    }
    all.sort_unstable_by_key(|(at, _)| *at);
    Ok(all.into_iter().map(|(_, found)| found).collect())
}

fn resolved(item: &Item, position: Position) -> Resolved {
    let offset = match position {
        Position::Offset(offset) => offset,
        Position::Earliest => item.log_start,
        Position::Latest | Position::Time(_) => item.offset,
    };
    Resolved { offset, timestamp_ms: item.timestamp_ms, bounds: bounds_in(item), held: item.held }
}

/// As [`bounds`], with the offsets behind an open transaction.
///
/// # Errors
/// As there.
pub fn all_bounds(node: &Node, place: PartitionPlace) -> Result<Bounds, Failure> {
    let (bounds, item) = (bounds(node, place)?, of(node, place));
    let end = item.log_end.saturating_add(item.held);
    Ok(Bounds { high_watermark: end.max(bounds.high_watermark), ..bounds })
}

/// Returns the offsets that a partition has, as this node knows them.
///
/// # Errors
/// Its shard is elsewhere, and [`resolve_all`] has not asked for it.
pub fn bounds(node: &Node, place: PartitionPlace) -> Result<Bounds, Failure> {
    if node.shards().get(place.shard).is_some() {
        return Ok(resolve(node, place, Position::Latest)?.bounds);
    }
    let known = lock(&node.figures.partitions).get(&place.partition).map(bounds_in);
    known.ok_or_else(|| {
        Failure::new(ErrorCode::NoLeader, format!("shard {} is on other nodes", place.shard))
    })
}

/// Waits until the figures of a collection include every acknowledged write, in the shards that have a leader. It uses
/// at most half of the time up to a deadline, so that older figures can still be shown.
pub async fn catch_up(node: &Node, row: &CollectionEntry, deadline: Instant) {
    let led = row.partitions.iter().filter(|place| node.leader_of_shard(place.shard).is_some());
    let asked: Vec<_> = led.map(|place| (*place, Position::Latest)).collect();
    let time_max = deadline.saturating_duration_since(Instant::now()) / 2;
    let _or_older = tokio::time::timeout(time_max, Box::pin(resolve_all(node, &asked))).await;
}

/// Asks for the figures of the collections' partitions that are on other nodes.
///
/// # Errors
/// No node of some shard answers. The other shards are asked nevertheless.
pub async fn refresh(node: &Node, rows: &[&CollectionEntry]) -> Result<(), Failure> {
    let mut by_shard = BTreeMap::<u32, FiguresRequest>::new();
    for row in rows {
        for place in row.partitions.iter().filter(|place| node.shards().get(place.shard).is_none())
        {
            let asks = by_shard.entry(place.shard).or_default();
            asks.items
                .push(figures_request::Item { partition: place.partition, ..Default::default() });
            if asks.collections.last() != Some(&row.id) {
                asks.collections.push(row.id);
            }
        }
    }
    let asked = by_shard.into_iter().map(async |(shard, asks)| {
        let Some(holder) = node.holder_elsewhere(shard)? else { return Ok(()) };
        ask(node, &holder, FiguresRequest { shard, is_stale: true, ..asks }).await.map(drop)
    });
    join_all(asked).await.into_iter().collect()
}

/// Returns the figures of a partition; zeros if they are not known.
pub fn of(node: &Node, place: PartitionPlace) -> Item {
    let own = node.shards().get(place.shard).map(|handle| own_item(&handle, place.partition));
    own.or_else(|| lock(&node.figures.partitions).get(&place.partition).copied())
        .unwrap_or_default()
}

/// Returns the number of a collection's keys in a shard; 0 if it is not known.
pub fn keys(node: &Node, shard: u32, collection: u32) -> u64 {
    let own = node.shards().get(shard).map(|handle| handle.shard.keys(collection));
    own.or_else(|| lock(&node.figures.keys).get(&(shard, collection)).copied()).unwrap_or(0)
}
