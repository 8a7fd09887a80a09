//! Space quotas. The leader of the metadata shard measures the collections and marks the rows; the leader of each data
//! shard refuses the writes.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use prkdb_driver::signal::lock;
use prkdb_storage::{
    counts_towards_size,
    sequencer::{Refusal, WriteRequest},
};
use prkdb_types::{
    Batch, CollectionName, DecompressLimit, ErrorCode,
    batch::{CheckedBatch, RecordView, mirrored},
    headers::OPERATION,
    quota::is_in_space,
};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::{
    UPKEEP_EVERY,
    rows::{SpaceRow, write_space},
};
use crate::{Node, core::Submission, forward::figures, router::Route};

/// The headers of a tombstone that a full space accepts have at most so many bytes.
const TOMBSTONE_HEADER_BYTES_MAX: usize = 256;

/// The size of some collections, for one replica.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Used {
    pub(super) bytes: u64,
    /// A partition was not measured, so the collections have at least `bytes`.
    pub(super) is_partial: bool,
}

/// Returns the use of each pattern, in their order.
pub(super) async fn measure(node: &Node, patterns: &[&str]) -> Vec<Used> {
    let catalog = node.catalog();
    let members = |pattern: &&str| -> Vec<_> {
        let rows = catalog.live().filter(|row| is_in_space(pattern, &row.name));
        rows.flat_map(|row| &row.partitions).map(|it| (it.shard, it.partition)).collect()
    };
    let spaces: Vec<_> = patterns.iter().map(members).collect();
    let mut by_shard = BTreeMap::<u32, Vec<u32>>::new();
    for (shard, partition) in spaces.iter().flatten().collect::<BTreeSet<_>>() {
        by_shard.entry(*shard).or_default().push(*partition);
    }
    let asked = by_shard.into_iter().map(|(shard, all)| figures::stored_bytes(node, shard, all));
    let sizes: BTreeMap<u32, u64> = join_all(asked).await.into_iter().flatten().collect();
    let sum = |places: &Vec<(u32, u32)>| Used {
        bytes: places.iter().filter_map(|(_, partition)| sizes.get(partition)).sum(),
        is_partial: places.iter().any(|(_, partition)| !sizes.contains_key(partition)),
    };
    spaces.iter().map(sum).collect()
}

/// Measures all spaces, and marks the rows of those that have filled up or have room again.
pub(super) async fn mark(node: &Node) {
    let users = node.security().users();
    if users.quotas.spaces.is_empty() || node.check_leads(0).is_err() {
        return lock(&node.quotas().used).clear();
    }
    let patterns: Vec<&str> = users.quotas.spaces.keys().map(String::as_str).collect();
    let measured = measure(node, &patterns).await;
    let (before, mut now) = (lock(&node.quotas().used).clone(), BTreeMap::new());
    for ((pattern, stored), used) in users.quotas.spaces.entries().zip(measured) {
        // A shard that does not answer has not become smaller.
        let known = before.get(pattern).filter(|_| used.is_partial).copied().unwrap_or(0);
        now.insert(pattern.clone(), used.bytes.max(known));
        let SpaceRow { bytes, is_exceeded: was_exceeded } = stored.row;
        let is_exceeded = bytes > 0 && (used.bytes >= bytes || (used.is_partial && was_exceeded));
        if is_exceeded == was_exceeded {
            continue;
        }
        let change = (Some(*stored), Some(SpaceRow { bytes, is_exceeded }));
        let (collections, used) = (pattern.as_str(), used.bytes);
        match write_space(node, pattern, change, Instant::now() + UPKEEP_EVERY).await {
            Ok(()) if is_exceeded => {
                warn!(
                    collections,
                    used,
                    limit = bytes,
                    "a space quota is used up: writes are refused"
                );
            }
            Ok(()) => info!(collections, used, limit = bytes, "a space quota has room again"),
            Err(failure) => debug!(%failure, collections, "cannot mark a space quota; will retry"),
        }
    }
    *lock(&node.quotas().used) = now;
}

/// Returns the pattern of a quota that is used up, so that a collection refuses new records.
pub fn full_quota(node: &Node, name: &CollectionName) -> Option<String> {
    let users = node.security().users();
    let mut spaces = users.quotas.spaces.entries();
    spaces
        .find(|(pattern, space)| space.row.is_exceeded && is_in_space(pattern, name))
        .map(|(pattern, _)| pattern.clone())
}

/// Makes the sequencer refuse a write that adds records to a space that is used up. Only the sequencer can tell
/// whether the write is a repeat.
pub(crate) fn refuse_if_full(node: &Node, write: &mut Submission) {
    let users = node.security().users();
    let refused = write.routes.iter().find_map(|route| {
        let name = &route.collection.name;
        let spaces = || users.quotas.spaces.entries().filter(|(pattern, _)| is_in_space(pattern, name));
        if spaces().next().is_some() && imitates_node(&write.request) {
            let message = format!(
                "collection '{name}' has a space quota, so tombstones with the header {OPERATION} need an idempotent producer"
            );
            return Some(Refusal::new(ErrorCode::BatchInvalid, message));
        }
        let (pattern, space) = spaces().find(|(_, space)| space.row.is_exceeded)?;
        adds_records(node, &write.request, route).then(|| {
            let bytes = space.row.bytes;
            let message = format!(
                "collection '{name}' does not accept new records: the space quota '{pattern}' of {bytes} bytes is used up"
            );
            Refusal::new(ErrorCode::QuotaExceeded, message)
        })
    });
    let Some(refusal) = refused else { return };
    write.refusal = Some(Box::new(refusal));
    let hint = if matches!(write.request, WriteRequest::Mirror { .. }) {
        "ask an admin for more space, before the source removes the records that are not copied; prkdb quota list shows the usage"
    } else {
        "set a retention, drop or truncate a collection, or ask an admin for more space; expired and deleted values \
         count until their records are removed; prkdb quota list shows the usage"
    };
    let reply = std::mem::replace(&mut write.reply, Box::new(|_| {}));
    write.reply = Box::new(move |written| {
        reply(written.map_err(|failure| match failure.code {
            ErrorCode::QuotaExceeded => failure.with_hint(hint),
            _ => failure,
        }));
    });
}

/// Returns whether a client's batch looks like the tombstones that the node writes, which no space counts.
fn imitates_node(request: &WriteRequest) -> bool {
    matches!(request, WriteRequest::Batch { batch, .. } if !counts_towards_size(batch.batch()))
}

/// Returns whether a write adds anything but tombstones to a collection.
fn adds_records(node: &Node, request: &WriteRequest, route: &Route) -> bool {
    let id = route.collection.id;
    match request {
        WriteRequest::Put { .. } | WriteRequest::Puts(_) => true,
        WriteRequest::Changes(run) => !run.only_deletes(),
        WriteRequest::Batch { batch, partition, .. } => {
            !only_deletes(node, batch, route, *partition)
        }
        WriteRequest::Pending(pending) => {
            pending.collection == id
                && !only_deletes(node, &pending.batch, route, pending.partition)
        }
        WriteRequest::Mirror { step, .. } => {
            !step.batches().iter().all(|it| copies_deletions(it, route))
        }
        WriteRequest::Transaction(transaction) => {
            let mut events = transaction.attached.iter().flat_map(|attached| &attached.events);
            transaction.changes.iter().any(|it| it.collection == id && it.value.is_some())
                || events.any(|it| it.collection == id)
        }
        _ => false,
    }
}

fn is_small_tombstone(record: &RecordView<'_>) -> bool {
    // An empty header still has its two lengths.
    let sizes = record.headers().map(|(name, value)| 2 + name.len() + value.map_or(0, <[u8]>::len));
    record.value.is_none() && sizes.sum::<usize>() <= TOMBSTONE_HEADER_BYTES_MAX
}

/// Returns whether a mirror's batch has only small tombstones. Their keys may have expired, and a trim must wait for them.
fn copies_deletions(batch: &Batch, route: &Route) -> bool {
    (route.is_keyed() || route.is_compacted())
        && batch.records(mirrored::LIMIT).is_ok_and(|records| {
            records.iter().all(|record| record.is_ok_and(|record| is_small_tombstone(&record)))
        })
}

/// Returns whether a batch has only small tombstones, and deletes existing keys. Without a key index or compaction, a record
/// without a value deletes nothing.
fn only_deletes(node: &Node, batch: &CheckedBatch, route: &Route, partition: u32) -> bool {
    let limit = DecompressLimit::new(node.config().max_message);
    let Ok(records) = batch.batch().records(limit) else { return false };
    let mut keys = BTreeSet::new();
    for record in &records {
        let Ok(record) = record else { return false };
        let Some(key) = record.key.filter(|_| is_small_tombstone(&record)) else { return false };
        keys.insert(key);
    }
    if !route.is_keyed() {
        return route.is_compacted();
    }
    let place = route.collection.partitions.iter().find(|place| place.partition == partition);
    let Some(handle) = place.and_then(|place| node.shards().get(place.shard)) else { return false };
    // Some of the keys may have expired since the client found them, which must not fail the whole batch.
    let existing = keys.iter().filter(|key| handle.shard.leaf(route.collection.id, key).is_some());
    2 * existing.count() >= batch.header().record_count() as usize
}
