//! `Kv.Scan`: keys in order over all shards of a collection, in pages.
//!
//! Every shard is read at one revision: the roots are taken when the scan begins. Values are read
//! from the log page by page, as the client takes them. In a large index, other threads read parts of each page after
//! the first, if cores and memory for that are free.

mod reader;
mod walk;

use std::{
    collections::BTreeSet,
    ops::Bound,
    sync::{Arc, Weak},
};

use futures_util::stream;
use prkdb_proto::v1;
use prkdb_storage::{Shard, after_prefix};
use prkdb_types::{ErrorCode, command::PartitionPlace};
use prost::Message as _;
use tokio_util::sync::CancellationToken;

use self::{
    reader::{Job, Reader, Rows, Source},
    walk::{Order, Part, Walk},
};
use super::{
    gathered,
    kv::{Replies, consistency, keyed, stopping},
    pages::{PREFIX_BYTES, Reply},
    paused::{Paused, REMOVED_BYTES_MAX},
};
use crate::{
    Node,
    context::Context,
    outcome::{Failure, to_status},
    read_memory::{ReadMemory, Reservation},
    router::Route,
    security::Action,
};

/// A page that has this many bytes is sent. Its last row may be as large as a value can be, and the page must still fit
/// into a message.
pub(super) const PAGE_BYTES: usize = 768 << 10;
/// Maximum size of a row besides its key and value.
pub(super) const ROW_OVERHEAD_BYTES: usize = 72;
/// One thread reads at most this many rows of a page.
pub(super) const PAGE_ROWS: usize = 1000;
/// Fewer rows are not worth another thread.
const PARALLEL_ROWS_MIN: usize = 128;
/// At most this many threads read a page. One thread walks the index and sends all pages, which limits the gain.
const READERS_MAX: usize = 4;

pub(super) type Pages = Replies<Reply<v1::ScanReply>>;

/// A scan in progress.
struct Scan {
    walk: Walk,
    /// The shard of each part of the walk.
    shards: Vec<Weak<Shard>>,
    reader: Reader,
    /// The readers for other threads.
    helpers: Vec<Reader>,
    page_bytes: usize,
    /// The average size of the previous page's rows, as it counts towards the limit.
    row_bytes: Option<usize>,
    revisions: Vec<v1::scan_reply::ShardRevision>,
}

/// The bounds of a scan: the narrower of prefix and range.
fn bounds(request: &v1::ScanRequest) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    let from = request.from.to_vec().max(request.prefix.to_vec());
    let from = if from.is_empty() { Bound::Unbounded } else { Bound::Included(from) };
    let to = (!request.to.is_empty()).then(|| request.to.to_vec());
    let end = after_prefix(request.prefix.to_vec());
    let to = match (to, end) {
        (Some(to), Some(end)) => Some(to.min(end)),
        (to, end) => to.or(end),
    };
    (from, to.map_or(Bound::Unbounded, Bound::Excluded))
}

fn as_slice(bound: &Bound<Vec<u8>>) -> Bound<&[u8]> {
    bound.as_ref().map(Vec::as_slice)
}

fn shards_of(places: &[PartitionPlace]) -> BTreeSet<u32> {
    places.iter().map(|place| place.shard).collect()
}

async fn route_of(context: &Context, request: &v1::ScanRequest) -> Result<Arc<Route>, Failure> {
    keyed(if consistency(request.consistency)? == v1::Consistency::Stale {
        context.known_route(Action::Read, &request.collection).await?
    } else {
        context.current_route(Action::Read, &request.collection).await?
    })
}

/// Serves one scan.
pub(super) async fn serve(
    context: &Context,
    request: v1::ScanRequest,
    stop: CancellationToken,
) -> Result<Pages, Failure> {
    let route = route_of(context, &request).await?;
    let (from, to) = bounds(&request);
    let shards = shards_of(&route.places_between(as_slice(&from), as_slice(&to)));
    if context.must_gather(&route, shards.iter().copied())? {
        return Box::pin(gathered::scan::serve(context, (&route, shards), request, stop)).await;
    }
    serve_here(context, route, request, stop).await
}

/// Scans the shards of this node that the caller asks for.
pub(super) async fn serve_here(
    context: &Context,
    route: Arc<Route>,
    request: v1::ScanRequest,
    stop: CancellationToken,
) -> Result<Pages, Failure> {
    let consistency = consistency(request.consistency)?;
    let (from, to) = bounds(&request);
    let limit = if request.limit == 0 { u64::MAX } else { request.limit };
    let mut parts = Vec::new();
    let mut snapshots = Vec::new();
    let mut shards = Vec::new();
    let mut revisions = Vec::new();
    let places = route.places_between(as_slice(&from), as_slice(&to));
    for number in shards_of(&places).into_iter().filter(|shard| context.covers(*shard)) {
        let handle = context.node.shard(number)?;
        if consistency != v1::Consistency::Stale {
            handle.read_barrier().await?;
        }
        context.node.check_served(&route, number, places.iter().copied())?;
        let behind = route.is_ahead_of(number, &handle.shard).then(|| (Arc::clone(&route), number));
        let snapshot = handle.shard.scan(route.collection.id).ok_or_else(|| {
            let message = format!("collection '{}' is being created", request.collection);
            Failure::new(ErrorCode::NoLeader, message)
        })?;
        context.node.check_served(&route, number, places.iter().copied())?;
        revisions
            .push(v1::scan_reply::ShardRevision { shard: number, revision: snapshot.revision });
        parts.push(Part::new(snapshot.range(as_slice(&from), as_slice(&to)), behind));
        snapshots.push((snapshot, handle.now_ms()));
        shards.push(Arc::downgrade(&handle.shard));
    }
    if request.count_only {
        let count: u64 = parts.into_iter().map(|part| part.count() as u64).sum();
        let reply = v1::ScanReply { rows: Vec::new(), count: Some(count.min(limit)), revisions };
        return Ok(Box::pin(stream::iter([Ok(Reply::Message(reply))])));
    }
    let order = if request.reverse { Order::Reverse } else { Order::Forward };
    let keys_only = request.keys_only;
    let is_large = !keys_only && snapshots.iter().any(|(snapshot, _)| snapshot.is_large());
    let reader = |reads_ahead| {
        let sources =
            snapshots.iter().map(|(it, now_ms)| Source { values: it.values(), now_ms: *now_ms });
        Reader {
            route: Arc::clone(&route),
            sources: sources.collect(),
            keys_only,
            prefetches: is_large,
            reads_ahead,
        }
    };
    let readers = if is_large { cores().min(READERS_MAX) } else { 1 };
    let scan = Scan {
        walk: Walk::new(parts, order, limit),
        shards,
        reader: reader(true),
        helpers: (1..readers).map(|_| reader(false)).collect(),
        page_bytes: context.answer_bytes(PAGE_BYTES),
        row_bytes: None,
        revisions,
    };
    Ok(context.while_readable(pages(Arc::clone(&context.node), scan, stop), route))
}

/// Returns the number of threads that can read at the same time. Even one core has two, because a reader may wait for the disk.
fn cores() -> usize {
    tokio::runtime::Handle::current().metrics().num_workers().max(2)
}

fn pages(node: Arc<Node>, scan: Scan, stop: CancellationToken) -> Pages {
    let state = Some((Paused::Unwatched(scan), stop, node));
    Box::pin(stream::try_unfold(state, |state| async move {
        let Some((paused, stop, node)) = state else { return Ok(None) };
        let next = stop.run_until_cancelled(next_page(&node, paused)).await;
        match next.unwrap_or_else(|| Err(stopping())) {
            Ok((page, rest)) => {
                Ok(Some((Reply::encoded(page)?, rest.map(|paused| (paused, stop, node)))))
            }
            Err(failure) => Err(to_status(&node.read_failed(failure))),
        }
    }))
}

/// Returns an encoded page, and the scan unless that page is its last.
async fn next_page(
    node: &Node,
    paused: Paused<Scan>,
) -> Result<(Vec<u8>, Option<Paused<Scan>>), Failure> {
    // Between pages others get their turn.
    tokio::task::yield_now().await;
    let reserved = node.read_memory.reserve().await;
    let mut scan = paused.resume("scan").map_err(|message| {
        Failure::new(ErrorCode::SnapshotGone, message).with_hint(
            "scan again from the last key that was read; write to a file instead of a pager",
        )
    })?;
    let page = scan.page(&node.read_memory, reserved.page_bytes.min(scan.page_bytes)).await?;
    scan.sources().for_each(|source| source.values.end_page());
    let is_last = scan.walk.final_count().is_some();
    Ok((page, (!is_last).then(|| Paused::watched(scan, Scan::on_stall))))
}

impl Scan {
    /// Frees the records that it has read ahead. Returns the bytes of removed files that it keeps. If a replica has left the
    /// node, those are all its files.
    fn on_stall(&mut self) -> u64 {
        self.sources().for_each(|source| source.values.stop_reading_ahead());
        let of_part = |(shard, source): (&Weak<Shard>, &Source)| {
            shard.upgrade().map_or(REMOVED_BYTES_MAX, |it| it.removed_bytes_held_by(&source.values))
        };
        self.shards.iter().zip(&self.reader.sources).map(of_part).sum()
    }

    fn sources(&mut self) -> impl Iterator<Item = &mut Source> {
        let readers = std::iter::once(&mut self.reader).chain(&mut self.helpers);
        readers.flat_map(|reader| &mut reader.sources)
    }

    /// Passes the following leaves to the readers of compressed batches that need them.
    fn read_ahead(&mut self) {
        for (part, Source { values, .. }) in self.reader.sources.iter_mut().enumerate() {
            if values.wants_leaves() {
                values.read_ahead(self.walk.leaves_of(part));
            }
        }
    }

    /// Reserves memory for the other threads that should read parts of a page with about so many rows.
    fn reserve_helpers(&self, memory: &Arc<ReadMemory>, rows: usize) -> Vec<Reservation> {
        if self.reader.sources.iter().any(|source| source.values.reads_ahead()) {
            return Vec::new();
        }
        let helpers = (rows / PARALLEL_ROWS_MIN).saturating_sub(1).min(self.helpers.len());
        (0..helpers).map_while(|_| memory.try_reserve(cores())).collect()
    }

    /// Encodes the next reply, after the space for its prefix.
    ///
    /// Cancel safety: after a drop or an error, the scan cannot continue.
    async fn page(
        &mut self,
        memory: &Arc<ReadMemory>,
        page_bytes: usize,
    ) -> Result<Vec<u8>, Failure> {
        self.read_ahead();
        let start = self.walk.clone();
        let row_bytes = self.row_bytes.unwrap_or_default();
        let fitting = page_bytes.checked_div(row_bytes);
        let reserved = self.reserve_helpers(memory, fitting.unwrap_or_default());
        let readers = 1 + reserved.len();
        let bytes_max = page_bytes / readers;
        let count = match fitting {
            // With a margin, because the following parts are lost if a part reaches its limit.
            Some(fitting) if readers > 1 => fitting * 3 / 4 / readers,
            Some(fitting) => 2 * fitting + 1,
            None => PAGE_ROWS,
        };
        let keys = self.walk.take(count.min(PAGE_ROWS), bytes_max);
        let mut taken = keys.entries().len();
        let capacity = (taken * row_bytes).min(bytes_max);
        let mut rows = Rows::with_capacity(readers * capacity);
        rows.encoded.resize(PREFIX_BYTES, 0);
        let offer = |(reserved, reader)| {
            let keys = self.walk.take(keys.entries().len(), bytes_max);
            taken += keys.entries().len();
            let rows = Rows::with_capacity(capacity);
            Job { reader, keys, bytes_max, rows, _reserved: reserved }.offer()
        };
        let helpers = self.helpers.drain(..readers - 1);
        let offered: Vec<_> = reserved.into_iter().zip(helpers).map(offer).collect();
        self.reader.read(&keys, bytes_max, &mut rows)?;
        let mut continues = rows.may_continue(&keys, bytes_max);
        for offered in offered {
            let part = offered.finish().await.ok_or_else(stopping)?;
            if continues {
                rows.append(&part.rows);
                continues = part.rows.may_continue(&part.keys, bytes_max);
            }
            self.helpers.push(part.reader);
        }
        if rows.count < taken {
            self.walk = start;
            self.walk.take(rows.count, usize::MAX);
        }
        self.row_bytes = rows.bytes.checked_div(rows.count);
        let mut page = rows.encoded;
        let (count, revisions) = (self.walk.final_count(), std::mem::take(&mut self.revisions));
        v1::ScanReply { rows: Vec::new(), count, revisions }.encode_raw(&mut page);
        // An unsent page counts with its capacity.
        page.shrink_to(page.len() + page.len() / 8);
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use prkdb_proto::{
        scan_page::{EncodedRows, RowView},
        v1::scan_reply::Row,
    };
    use proptest::{collection::vec, option, prelude::*, sample::Index};

    use super::*;

    fn row() -> impl Strategy<Value = Row> {
        let bytes = || vec(any::<u8>(), 0..3).prop_union(vec(any::<u8>(), 100..300));
        // Numbers of every encoded length, including zero.
        let number = || (any::<u64>(), 0..70_u32).prop_map(|(n, by)| n.unbounded_shr(by));
        let numbers = (number(), 0..300_u32, number(), option::of(number()), option::of(number()));
        (bytes(), bytes(), numbers).prop_map(|(key, value, numbers)| Row {
            key: key.into(),
            value: value.into(),
            version: numbers.0,
            partition: numbers.1,
            timestamp_ms: numbers.2.cast_signed(),
            expires_at_ms: numbers.3.map(u64::cast_signed),
            ttl_ms: numbers.4,
        })
    }

    fn decoded(page: &[u8]) -> Option<v1::ScanReply> {
        let (mut rows, mut reply) = EncodedRows::of(page.to_vec().into())?;
        while !rows.is_empty() {
            reply.rows.push(rows.next_row()?);
        }
        Some(reply)
    }

    proptest! {
        #[test]
        fn rows_are_encoded_and_decoded_as_by_the_generated_code(
            rows in vec(row(), 0..4),
            count in option::of(0..300_u64),
            cut in any::<Index>(),
        ) {
            let mut page = Vec::new();
            for row in &rows {
                let Row { version, partition, timestamp_ms, expires_at_ms, ttl_ms, .. } = *row;
                let (key, value) = (&row.key[..], &row.value[..]);
                RowView { key, value, version, partition, timestamp_ms, expires_at_ms, ttl_ms }
                    .encode(&mut page);
            }
            let revisions = vec![v1::scan_reply::ShardRevision { shard: 1, revision: 9 }];
            let others = v1::ScanReply { rows: Vec::new(), count, revisions };
            others.encode_raw(&mut page);
            let reply = v1::ScanReply { rows, ..others };
            prop_assert_eq!(&page, &reply.encode_to_vec());
            prop_assert_eq!(decoded(&page), Some(reply));
            page.truncate(cut.index(page.len()));
            prop_assert_eq!(decoded(&page), v1::ScanReply::decode(&page[..]).ok());
        }
    }

    #[test]
    fn fields_of_a_newer_node_are_skipped_and_a_field_of_the_wrong_type_is_refused() {
        let row = Row { key: "k".into(), ..Row::default() };
        let with_unknown_fields = [0x0a, 5, 0x40, 1, 0x0a, 1, b'k', 0x22, 1, 0];
        assert_eq!(decoded(&with_unknown_fields).unwrap().rows, [row]);
        assert_eq!(decoded(&[0x0a, 2, 0x08, 1]), None);
    }

    #[test]
    fn the_narrower_of_prefix_and_range_bounds_a_scan() {
        let request = v1::ScanRequest {
            prefix: "b".into(),
            from: "a".into(),
            to: "bz".into(),
            ..v1::ScanRequest::default()
        };
        let expected = (Bound::Included(b"b".to_vec()), Bound::Excluded(b"bz".to_vec()));
        assert_eq!(bounds(&request), expected);
    }
}
