//! `Kv.Scan`: keys in order over all shards of a collection, in pages.
//!
//! Every shard is read at one revision: the roots are taken when the scan begins. Values are read
//! from the log page by page, as the client takes them.

use std::{
    cmp::Ordering,
    collections::{BTreeSet, VecDeque},
    ops::Bound,
    sync::{Arc, Weak},
};

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use prkdb_proto::v1;
use prkdb_storage::{KeyRange, Shard, ValueReader, after_prefix, kv::tree::Leaf};
use prkdb_types::{ErrorCode, command::PartitionPlace};
use tokio_util::sync::CancellationToken;

use super::{
    convert::expiry,
    gathered,
    kv::{Replies, consistency, keyed, stopping},
    paused::{Paused, REMOVED_BYTES_MAX},
};
use crate::{
    Node,
    context::Context,
    outcome::{Failure, to_status},
    read_memory::Share,
    router::Route,
    security::Action,
};

/// A page that has this many bytes is sent. Its last row may be as large as a value can be, and the page must still fit
/// into a message.
pub(super) const PAGE_BYTES: usize = 768 << 10;
/// Maximum size of a row besides its key and value.
pub(super) const ROW_OVERHEAD_BYTES: usize = 72;
/// A page has at most this many rows.
pub(super) const PAGE_ROWS: usize = 1000;
/// A scan of a large index prefetches the records of this many rows at once, when half as many are left.
const PREFETCH_ROWS: usize = 16;
/// A scan does not look beyond a longer key, because the memory of the keys ahead is not reserved.
const PREFETCH_KEY_BYTES_MAX: usize = 512;
/// Keys and values up to this size share buffers, because an allocation for each would cost more than reading it.
const SHARED_BYTES_MAX: usize = 512;
/// The size of such a buffer.
const BUFFER_BYTES: usize = 8 << 10;

/// One shard's part of the range: its next keys, and the rest.
struct Part {
    shard: Weak<Shard>,
    values: ValueReader,
    rest: KeyRange,
    /// The route and the shard, if the replica is behind a move. The part then has only the keys that belong there.
    behind: Option<(Arc<Route>, u32)>,
    now_ms: i64,
    next: VecDeque<(Vec<u8>, Leaf)>,
    /// The buffers of short keys that were sent, for the next keys.
    spare_keys: Vec<Vec<u8>>,
    prefetches: bool,
}

/// A scan in progress.
struct Scan {
    route: Arc<Route>,
    parts: Vec<Part>,
    order: Order,
    keys_only: bool,
    page_bytes: usize,
    /// The memory of the decompressed batches that the parts keep.
    cached: Share,
    left: u64,
    found: u64,
    revisions: Vec<v1::scan_reply::ShardRevision>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Forward,
    Reverse,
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
) -> Result<Replies<v1::ScanReply>, Failure> {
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
) -> Result<Replies<v1::ScanReply>, Failure> {
    let consistency = consistency(request.consistency)?;
    let (from, to) = bounds(&request);
    let limit = if request.limit == 0 { u64::MAX } else { request.limit };
    let mut parts = Vec::new();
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
        let rest = snapshot.range(as_slice(&from), as_slice(&to));
        let values = snapshot.values();
        let shard = Arc::downgrade(&handle.shard);
        let prefetches = snapshot.is_large() && !request.keys_only && limit > PREFETCH_ROWS as u64;
        let now_ms = handle.now_ms();
        parts.push(Part {
            shard,
            values,
            rest,
            behind,
            now_ms,
            next: VecDeque::new(),
            spare_keys: Vec::new(),
            prefetches,
        });
    }
    if request.count_only {
        let count: u64 = parts.into_iter().map(|part| part.count() as u64).sum();
        let reply = v1::ScanReply { rows: Vec::new(), count: Some(count.min(limit)), revisions };
        return Ok(Box::pin(stream::iter([Ok(reply)])));
    }
    let order = if request.reverse { Order::Reverse } else { Order::Forward };
    for part in &mut parts {
        part.advance(order);
    }
    let scan = Scan {
        route: Arc::clone(&route),
        parts,
        order,
        keys_only: request.keys_only,
        page_bytes: context.answer_bytes(PAGE_BYTES),
        cached: context.node.read_memory.caches.share(),
        left: limit,
        found: 0,
        revisions,
    };
    Ok(context.while_readable(pages(Arc::clone(&context.node), scan, stop), route))
}

fn pages(node: Arc<Node>, scan: Scan, stop: CancellationToken) -> Replies<v1::ScanReply> {
    let state = Some((Paused::Unwatched(scan), stop, node));
    Box::pin(stream::try_unfold(state, |state| async move {
        let Some((paused, stop, node)) = state else { return Ok(None) };
        let next = stop.run_until_cancelled(next_page(&node, paused)).await;
        match next.unwrap_or_else(|| Err(stopping())) {
            Ok((page, rest)) => Ok(Some((page, rest.map(|paused| (paused, stop, node))))),
            Err(failure) => Err(to_status(&node.read_failed(failure))),
        }
    }))
}

/// Returns a page, and the scan unless that page is its last.
async fn next_page(
    node: &Node,
    paused: Paused<Scan>,
) -> Result<(v1::ScanReply, Option<Paused<Scan>>), Failure> {
    // Between pages others get their turn.
    tokio::task::yield_now().await;
    let reserved = node.read_memory.reserve().await;
    let mut scan = paused.resume("scan").map_err(|message| {
        Failure::new(ErrorCode::SnapshotGone, message).with_hint(
            "scan again from the last key that was read; write to a file instead of a pager",
        )
    })?;
    let page = scan.page(reserved.page_bytes.min(scan.page_bytes))?;
    if !scan.cached.resize(scan.parts.iter().map(|part| part.values.cached_bytes()).sum()) {
        scan.parts.iter_mut().for_each(|part| part.values.clear_cache());
    }
    let removed_bytes = |scan: &Scan| scan.parts.iter().map(Part::removed_bytes).sum();
    // Only the last page has a count.
    let rest = page.count.is_none().then(|| Paused::watched(scan, removed_bytes));
    Ok((page, rest))
}

fn belongs(key: &[u8], behind: Option<&(Arc<Route>, u32)>) -> bool {
    behind.is_none_or(|(route, shard)| route.shard_of(key).is_ok_and(|own| own == *shard))
}

impl Part {
    /// Returns the bytes of removed files that it keeps. If its replica has left the node, those are all its files.
    fn removed_bytes(&self) -> u64 {
        self.shard.upgrade().map_or(REMOVED_BYTES_MAX, |it| it.removed_bytes_held_by(&self.values))
    }

    /// Refills the next keys. They are empty afterwards only at the end of the range.
    fn advance(&mut self, order: Order) {
        let count = if self.prefetches { PREFETCH_ROWS } else { 1 };
        let left = self.next.len();
        if left > count / 2 {
            return;
        }
        while self.next.len() < left + count
            && self.next.back().is_none_or(|(key, _)| key.len() <= PREFETCH_KEY_BYTES_MAX)
        {
            let mut key = self.spare_keys.pop().unwrap_or_default();
            let found = match order {
                Order::Forward => self.rest.next_into(&mut key),
                Order::Reverse => self.rest.next_back_into(&mut key),
            };
            let Some(leaf) = found else { break };
            if belongs(&key, self.behind.as_ref()) {
                self.next.push_back((key, leaf));
            }
        }
        if self.prefetches {
            self.values.prefetch(self.next.range(left..).map(|(_, leaf)| *leaf));
        }
    }

    fn count(self) -> usize {
        match &self.behind {
            // A range knows its length: no key is read, unless some are expired.
            None => self.rest.count(),
            behind => self.rest.filter(|(key, _)| belongs(key, behind.as_ref())).count(),
        }
    }
}

impl Scan {
    /// Returns the part whose key comes next.
    fn next_part(&self) -> Option<usize> {
        let keyed = self.parts.iter().enumerate();
        let keyed = keyed.filter_map(|(at, part)| Some((at, &part.next.front()?.0)));
        let by_key = |a: &(usize, &Vec<u8>), b: &(usize, &Vec<u8>)| a.1.cmp(b.1);
        let chosen = match self.order {
            Order::Forward => keyed.min_by(by_key),
            Order::Reverse => keyed.max_by(|a, b| match by_key(a, b) {
                Ordering::Equal => b.0.cmp(&a.0),
                other => other,
            }),
        };
        chosen.map(|(at, _)| at)
    }

    fn page(&mut self, page_bytes: usize) -> Result<v1::ScanReply, Failure> {
        let mut rows = Vec::with_capacity(64);
        let (mut bytes, mut buffer) = (0, BytesMut::new());
        while rows.len() < PAGE_ROWS && bytes < page_bytes && self.left > 0 {
            let Some(part) = self.next_part().and_then(|at| self.parts.get_mut(at)) else { break };
            let Some((key, leaf)) = part.next.pop_front() else { break };
            let key = match shared_copy(&mut buffer, &key) {
                Some(copy) => {
                    part.spare_keys.push(key);
                    copy
                }
                None => key.into(),
            };
            part.advance(self.order);
            let mut row = v1::scan_reply::Row {
                key,
                version: leaf.version,
                partition: self.route.number_of(leaf.partition),
                ..v1::scan_reply::Row::default()
            };
            if !self.keys_only {
                let found = part.values.read_with(leaf, |record| {
                    shared_copy(&mut buffer, record.value?).or_else(|| record.value_bytes_alone())
                })?;
                (row.value, row.timestamp_ms) = (found.value, found.timestamp_ms);
            }
            (row.expires_at_ms, row.ttl_ms) = expiry(leaf.expires_ms, || part.now_ms);
            bytes += row.key.len() + row.value.len() + ROW_OVERHEAD_BYTES;
            rows.push(row);
            self.left -= 1;
            self.found += 1;
        }
        let is_done = self.left == 0 || self.next_part().is_none();
        Ok(v1::ScanReply {
            rows,
            count: is_done.then_some(self.found),
            revisions: std::mem::take(&mut self.revisions),
        })
    }
}

/// Copies a short key or value into the buffer of a page; `None` if it is too long for that.
fn shared_copy(buffer: &mut BytesMut, bytes: &[u8]) -> Option<Bytes> {
    if bytes.len() > SHARED_BYTES_MAX {
        return None;
    }
    if buffer.capacity() < bytes.len() {
        *buffer = BytesMut::with_capacity(BUFFER_BYTES);
    }
    buffer.extend_from_slice(bytes);
    Some(buffer.split().freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_copies_keep_their_bytes_when_later_ones_fill_the_buffer() {
        let mut buffer = BytesMut::new();
        let values = (0..=SHARED_BYTES_MAX).map(|len| vec![len.to_le_bytes()[0]; len]);
        let copies: Vec<_> =
            values.clone().filter_map(|it| shared_copy(&mut buffer, &it)).collect();
        assert_eq!(copies, values.collect::<Vec<_>>());
        assert_eq!(shared_copy(&mut buffer, &[0; SHARED_BYTES_MAX + 1]), None);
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
