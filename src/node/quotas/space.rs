//! Space quotas. The leader of the metadata shard measures the collections and marks the rows; the leader of each data
//! shard refuses the writes.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use prkdb_driver::signal::lock;
use prkdb_storage::sequencer::{Refusal, WriteRequest};
use prkdb_types::{DecompressLimit, ErrorCode, batch::CheckedBatch, quota::is_in_space};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::{
    UPKEEP_EVERY,
    rows::{SpaceRow, write_space},
};
use crate::{Node, core::Submission, forward::figures, router::Route};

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

/// Makes the sequencer refuse a write that adds records to a space that is used up. Only the sequencer can tell
/// whether the write is a repeat.
pub(crate) fn refuse_if_full(node: &Node, write: &mut Submission) {
    let users = node.security().users();
    let full = write.routes.iter().find_map(|route| {
        let mut spaces = users.quotas.spaces.entries();
        let (pattern, space) = spaces.find(|(pattern, space)| {
            space.row.is_exceeded && is_in_space(pattern, &route.collection.name)
        })?;
        adds_records(node, &write.request, route).then_some((route, pattern, space.row.bytes))
    });
    let Some((route, pattern, bytes)) = full else { return };
    let message = format!(
        "collection '{}' takes no more records: the space quota '{pattern}' of {bytes} bytes is used up",
        route.collection.name
    );
    write.refusal = Some(Box::new(Refusal::new(ErrorCode::QuotaExceeded, message)));
    let reply = std::mem::replace(&mut write.reply, Box::new(|_| {}));
    write.reply = Box::new(move |written| {
        reply(written.map_err(|failure| match failure.code {
            ErrorCode::QuotaExceeded => failure.with_hint(
                "drop or truncate a collection, or ask an admin for more space; prkdb quota list shows the use",
            ),
            _ => failure,
        }));
    });
}

/// Returns whether a write adds anything but tombstones to a collection.
fn adds_records(node: &Node, request: &WriteRequest, route: &Route) -> bool {
    let id = route.collection.id;
    match request {
        WriteRequest::Put { .. } => true,
        WriteRequest::Batch { batch, .. } => !only_deletes(node, batch, route),
        WriteRequest::Pending(pending) => {
            pending.collection == id && !only_deletes(node, &pending.batch, route)
        }
        WriteRequest::Transaction(transaction) => {
            let mut events = transaction.attached.iter().flat_map(|attached| &attached.events);
            transaction.changes.iter().any(|it| it.collection == id && it.value.is_some())
                || events.any(|it| it.collection == id)
        }
        _ => false,
    }
}

/// Without a key index or compaction, a record without a value deletes nothing.
fn only_deletes(node: &Node, batch: &CheckedBatch, route: &Route) -> bool {
    let limit = DecompressLimit::new(node.config().max_message);
    (route.is_keyed() || route.is_compacted())
        && batch.batch().records(limit).is_ok_and(|records| {
            records.iter().all(|it| it.is_ok_and(|it| it.key.is_some() && it.value.is_none()))
        })
}
