//! Keeps a child and its ancestors in agreement while either loses records, by the rules of
//! [`prkdb_storage::kv::lineage`]. The leader of the child's shard does this work. Every step can be repeated.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use prkdb_driver::signal::lock;
use prkdb_proto::v1::reshape_request::Step;
use prkdb_storage::{
    TOMBSTONE_GRACE_MS, TrimPoint,
    kv::{
        catalog::CollectionEntry,
        compaction::{LAG_MS, TOMBSTONE_RETENTION_MS, milliseconds},
        lineage::{Lineage, Settlement, Withdrawal, annex_of, owner_of},
        role::Phase,
    },
    sequencer::{Reshape, WriteRequest},
};
use prkdb_types::{Cleanup, ErrorCode, command::PartitionPlace};
use prost::Message as _;
use tokio::time::Instant;
use tracing::debug;

use super::{ask, steps::WRITE_TIME_MAX};
use crate::{
    Node,
    forward::figures,
    outcome::{Failure, Outcome, WrittenKind},
    read::Position,
    router::not_served,
    shards::ShardHandle,
};

/// The unchanged keys in one withdrawal. Their offsets fit into the smallest message.
const KEYS_AT_ONCE: usize = 50_000;

/// When a child looks for the values that it has replaced. Its ancestors withdraw them one compaction lag later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settling {
    /// Once in each retention of tombstones, or in each interval of the sweeps if that is shorter.
    WhenDue,
    /// Now.
    Now,
}

/// Follows the trims of the ancestors of a shard's children, and settles the compacted children. Returns the collections in which
/// an ancestor may still show a replaced value, each with the time at which that is due to end.
///
/// # Errors
/// The last failure, after it has tried all.
pub(crate) async fn tend(
    node: &Node,
    handle: &ShardHandle,
    settling: Settling,
) -> Result<Vec<(u32, i64)>, Failure> {
    let (hosted, catalog) = (handle.shard.catalog(), node.catalog());
    let mut children = BTreeMap::<u32, Vec<PartitionPlace>>::new();
    for annex in hosted.annexes().filter(|annex| hosted.phase(annex.partition) == Phase::Serving) {
        let (partition, shard) = (owner_of(annex.partition), handle.number);
        if handle.shard.settled(partition).is_some() {
            let place = PartitionPlace { partition, number: annex.number, shard };
            children.entry(annex.collection).or_default().push(place);
        }
    }
    lock(&handle.settlements).retain(|child, _| hosted.partitions.contains_key(child));
    let (mut result, mut unsettled) = (Ok(()), Vec::new());
    for (id, children) in children {
        let Some(row) = catalog.collections.get(&id).filter(|row| !row.is_dropped) else {
            continue;
        };
        // A log start only rises, so an old figure trims too little, and never too much.
        result = figures::refresh(node, &[row]).await.and(result);
        let log_start = |number| row.place(number).map_or(0, |it| figures::of(node, it).log_start);
        for child in children.into_iter().filter(|it| row.place(it.number) == Some(*it)) {
            let before = row.layout.trimmed_before(child.number, log_start);
            result = trim_annex(node, handle, child.partition, before).await.and(result);
            let due = settle(node, handle, row, child, settling).await;
            result = due.map(|due_ms| unsettled.extend(due_ms.map(|ms| (id, ms)))).and(result);
        }
    }
    result.map(|()| unsettled)
}

/// Deletes the inherited keys that a truncation of some partitions has removed, so that they are gone when it returns.
/// With an offset, these partitions also lose their own inherited keys of lower versions. Returns whether there were any.
///
/// # Errors
/// The errors of the writes; some may be done then.
pub async fn follow_truncation(
    node: &Node,
    row: &CollectionEntry,
    truncated: &BTreeMap<u32, u64>,
    position: Position,
) -> Result<bool, Failure> {
    let mut has_deleted = false;
    let log_start = |number| truncated.get(&number).copied().unwrap_or_default();
    for child in row.partitions.iter().filter(|place| row.layout.annex(**place).is_some()) {
        let before = match position {
            Position::Offset(offset) if truncated.contains_key(&child.number) => offset,
            _ => row.layout.trimmed_before(child.number, log_start),
        };
        if before > 0 {
            has_deleted |= ask(node, (child.shard, child.partition), Step::TrimInherited(before))
                .await?
                .is_done;
        }
    }
    Ok(has_deleted)
}

/// Prepares a trim. A child's own records are younger than all that it has inherited, so that goes first: the keys,
/// and the records in its ancestors, which would outlive their tombstones.
pub(crate) async fn before_trim(
    node: &Node,
    handle: &ShardHandle,
    partition: u32,
) -> Result<(), Failure> {
    let put = handle.shard.catalog().partitions.get(&partition).copied();
    let Some(put) = put.filter(|_| handle.shard.settled(partition).is_some()) else {
        return Ok(());
    };
    let place = PartitionPlace { partition, number: put.number, shard: handle.number };
    let catalog = node.catalog();
    let is_idle = handle.shard.catalog().phase(partition) == Phase::Serving;
    let row = catalog.collections.get(&put.collection).filter(|_| is_idle);
    let known = row.and_then(|row| Some((row, row.layout.first_keys(put.number)?)));
    let (row, (from, to)) = known.ok_or_else(|| not_served(place))?;
    Box::pin(trim_annex(node, handle, partition, u64::MAX)).await?;
    Box::pin(withdraw(node, row, put.number, &Withdrawal::of_all(from, to))).await
}

/// Deletes the inherited keys of a child whose versions are before an offset. Returns whether there were any.
pub(super) async fn trim_annex(
    node: &Node,
    handle: &ShardHandle,
    child: u32,
    before: u64,
) -> Result<bool, Failure> {
    let annex = annex_of(child);
    match (handle.shard.partition_state(annex), handle.shard.trim_point(annex, before)) {
        (Some(stats), Some(point)) => {
            trim_records(node, handle, (annex, stats.collection), (Some(stats.log_start), point))
                .await
                .map(|()| true)
        }
        _ => Ok(false),
    }
}

/// Lets the ancestors of a compacted child withdraw the values that it has replaced. The child keeps its tombstones until
/// then. Returns when that is due, if it is left for later.
async fn settle(
    node: &Node,
    handle: &ShardHandle,
    row: &CollectionEntry,
    child: PartitionPlace,
    settling: Settling,
) -> Result<Option<i64>, Failure> {
    let range = row.layout.range(child.number).filter(|_| row.settings.cleanup == Cleanup::Compact);
    let Some(range) = range else { return Ok(None) };
    let catalog = node.catalog();
    let time = |name| milliseconds(catalog.properties.get(&row.id)?, name);
    // A long retention of tombstones must not keep a replaced value from the periodic sweep.
    let sweeps_ms = u64::try_from(node.config().clean_every.as_millis()).ok().filter(|ms| *ms > 0);
    let interval_ms = time(TOMBSTONE_RETENTION_MS).unwrap_or(TOMBSTONE_GRACE_MS);
    let interval_ms = interval_ms.min(sweeps_ms.unwrap_or(u64::MAX));
    // A parent settles only the keys that it still has, so its child settles those that it has replaced between two splits.
    let has_grandparent = row.layout.ancestors(child.number).nth(1).is_some();
    let unreplaced_to = if has_grandparent { 0 } else { range.first_offset };
    let mut is_current = false;
    while let Some(last) = handle.shard.settled(child.partition).filter(|_| !is_current) {
        if handle.shard.log_end(child.partition) <= last.before.max(unreplaced_to) {
            break;
        }
        let earlier = lock(&handle.settlements).get(&child.partition).cloned();
        let now_ms = handle.log_time.now().ms;
        let due_ms = last.at_ms.max(range.split_ms).saturating_add_unsigned(interval_ms);
        is_current = earlier.is_none();
        let found = match earlier {
            Some(earlier) => earlier,
            None if settling == Settling::WhenDue && due_ms > now_ms => return Ok(Some(due_ms)),
            None => match find_replaced(handle, child.partition, now_ms).await {
                Some(found) => found,
                None => return Ok(Some(now_ms)),
            },
        };
        // The lag counts from the records that replace the values, and the newest of them may be from the moment of the search.
        let old_ms =
            time(LAG_MS).filter(|ms| *ms > 0).map(|ms| found.found_ms.saturating_add_unsigned(ms));
        if old_ms.is_some_and(|ms| ms > handle.log_time.now().ms) {
            return Ok(old_ms);
        }
        if last.before == 0 || found.settled.unchanged != last.unchanged {
            for withdrawal in &found.withdrawals {
                withdraw(node, row, child.number, withdrawal).await?;
            }
        }
        let change = Lineage { withdrawals: Vec::new(), settled: Some(found.settled) };
        write(node, (child.shard, child.partition), change).await?;
        lock(&handle.settlements).remove(&child.partition);
    }
    Ok(None)
}

/// Searches the keys of a child, and keeps the result until it is used. Returns `None` during a split or a move.
async fn find_replaced(handle: &ShardHandle, child: u32, now_ms: i64) -> Option<Arc<Settlement>> {
    let shard = Arc::clone(&handle.shard);
    let walk = move || shard.settlement(child, KEYS_AT_ONCE, now_ms);
    let (withdrawals, settled) = tokio::task::spawn_blocking(walk).await.ok()??;
    let found = Arc::new(Settlement { found_ms: handle.log_time.now().ms, withdrawals, settled });
    lock(&handle.settlements).insert(child, Arc::clone(&found));
    Some(found)
}

/// The oldest ancestor comes first: a younger one may have the tombstones of its values.
async fn withdraw(
    node: &Node,
    row: &CollectionEntry,
    child: u32,
    withdrawal: &Withdrawal,
) -> Result<(), Failure> {
    let ancestors: Vec<_> = row.layout.ancestors(child).filter_map(|it| row.place(it)).collect();
    let encoded = Bytes::from(withdrawal.encode_to_vec());
    for PartitionPlace { shard, partition, .. } in ancestors.into_iter().rev() {
        let (place, encoded) = ((shard, partition), encoded.clone());
        match node.leader_elsewhere(shard) {
            Some(leader) => {
                crate::forward::catalog::reshape(node, &leader, place, Step::Withdraw(encoded))
                    .await?;
            }
            None => withdraw_here(node, place, encoded).await?,
        }
    }
    Ok(())
}

/// Stores a withdrawal in a shard that this node leads.
pub(super) async fn withdraw_here(
    node: &Node,
    place: (u32, u32),
    encoded: Bytes,
) -> Result<(), Failure> {
    let withdrawal = Withdrawal::decode(encoded)
        .map_err(|error| Failure::new(ErrorCode::Internal, format!("a withdrawal: {error}")))?;
    write(node, place, Lineage { withdrawals: vec![withdrawal], settled: None }).await
}

async fn write(
    node: &Node,
    (shard, partition): (u32, u32),
    change: Lineage,
) -> Result<(), Failure> {
    let request = WriteRequest::Reshape(Arc::new(Reshape::Lineage { partition, change }));
    node.write(shard, request, Some(Instant::now() + WRITE_TIME_MAX)).await.map(drop)
}

/// As [`crate::trim`], without regard to what the partition has inherited by a split.
pub(crate) async fn trim_records(
    node: &Node,
    handle: &ShardHandle,
    (partition, collection): (u32, u32),
    (begun, point): (Option<u64>, TrimPoint),
) -> Result<(), Failure> {
    let mut has_written = false;
    let written = async {
        for step in handle.shard.trimmed_keys((partition, collection), point) {
            if let Some(sweep) = step {
                let written = node.write(handle.number, sweep, None).await?;
                has_written |= written.kind == WrittenKind::Appended;
            }
            tokio::task::yield_now().await;
        }
        let Some(point) = handle.shard.still_to_trim(partition, begun, point) else {
            return Ok(None);
        };
        let request = WriteRequest::trim(partition, point, node.clock().wall_ms());
        node.write(handle.number, request, None).await.map(Some)
    };
    let written = written.await;
    // Deleted keys stay deleted.
    let in_part = |failure: Failure| {
        let outcome = if has_written { Outcome::Unknown } else { failure.outcome };
        Failure { outcome, ..failure }
    };
    let written = written.map_err(in_part)?;
    let (log_start, revision) = (point.log_start, written.map(|written| written.revision));
    debug!(shard = handle.number, partition, log_start, revision, "trimmed");
    Ok(())
}
