//! The rows of transactional ids, in this node's replica of the metadata shard.
//!
//! An id has the key `t` and its name. While its transaction is unfinished it also has the key `u` and its name, so
//! that those are found without reading all rows.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use prkdb_storage::sequencer::{KeyChange, KeyVersion, OnFullDisk};
use prkdb_types::{Cleanup, CollectionSettings, ErrorCode, headers::Ttl};
use prost::Message as _;
use tokio::time::Instant;

use super::{Phase, Row};
use crate::{
    Node, catalog,
    outcome::Failure,
    rows::{self, RowChanges},
};

/// The internal collection of the rows.
pub(super) const COLLECTION: &str = rows::TRANSACTIONS;

/// How long an id without a transaction is remembered.
const IDLE_MS: u64 = 7 * 24 * 60 * 60 * 1000;

const ROW: u8 = b't';
const UNFINISHED: u8 = b'u';

fn key(kind: u8, id: &[u8]) -> Bytes {
    [&[kind], id].concat().into()
}

/// Creates the collection, unless it exists.
pub(super) async fn prepare(node: &Arc<Node>) -> Result<(), Failure> {
    let settings =
        CollectionSettings { cleanup: Cleanup::Compact, ..CollectionSettings::with_partitions(1) };
    catalog::ensure_internal(node, COLLECTION, settings).await
}

fn decode(value: Bytes) -> Result<Row, Failure> {
    Row::decode(value).map_err(|error| {
        Failure::new(ErrorCode::Corrupt, format!("a row of {COLLECTION} cannot be read: {error}"))
    })
}

/// Returns the row of an id, and its version.
pub(super) fn read(node: &Node, id: &str) -> Result<Option<(Row, u64)>, Failure> {
    let Some(route) = rows::route(node, COLLECTION)? else { return Ok(None) };
    let found = node.shard(0)?.shard.get(route.collection.id, &key(ROW, id.as_bytes()))?;
    found.map(|found| Ok((decode(found.value)?, found.version))).transpose()
}

/// Returns the rows of all ids, or of those with an unfinished transaction.
pub(super) fn all(node: &Node, only_unfinished: bool) -> Result<Vec<(String, Row)>, Failure> {
    let Some(route) = rows::route(node, COLLECTION)? else { return Ok(Vec::new()) };
    let (snapshot, collection) = (node.shard(0)?.shard.snapshot(), route.collection.id);
    let (mut values, mut found) = (snapshot.values(), Vec::new());
    let kind = if only_unfinished { UNFINISHED } else { ROW };
    let keys = snapshot.range(collection, Bound::Included(&[kind]), Bound::Excluded(&[kind + 1]));
    for (mut id, _) in keys {
        id.remove(0);
        let Some(leaf) = snapshot.leaf(collection, &key(ROW, &id)) else { continue };
        let value = values.read(leaf)?.value;
        found.push((String::from_utf8_lossy(&id).into_owned(), decode(value)?));
    }
    Ok(found)
}

/// Removes the ids that have been idle longest, and returns their number.
///
/// # Errors
/// [`ErrorCode::VersionMismatch`] if one of them was used meanwhile: then none is removed.
pub(super) async fn remove_idle(
    node: &Node,
    ids_max: usize,
    deadline: Instant,
) -> Result<usize, Failure> {
    let Some(route) = rows::route(node, COLLECTION)? else { return Ok(0) };
    let (handle, collection) = (node.shard(0)?, route.collection.id);
    // Only idle rows expire, all after the same time. The keys of other collections may be listed before them.
    let others = handle.shard.stats().keys.saturating_sub(handle.shard.keys(collection));
    let keys_max = ids_max + usize::try_from(others).unwrap_or(0);
    let due = handle.shard.expired(i64::MAX, keys_max, usize::MAX).into_iter();
    let idle = due.filter(|due| due.collection == collection).flat_map(|due| due.keys);
    let mut changes = RowChanges::default();
    for (key, version) in idle.take(ids_max) {
        assert_eq!(key.first(), Some(&ROW), "the key of an unfinished transaction does not expire");
        changes.expected.push((key.clone(), Some(version)));
        changes.values.push((key, None));
    }
    let count = changes.values.len();
    if count > 0 {
        changes.write(node, COLLECTION, "", deadline).await?;
    }
    Ok(count)
}

/// Replaces the row of an id, in one term of the metadata shard.
///
/// # Errors
/// [`ErrorCode::VersionMismatch`] if the row is not `before` any more.
pub(super) async fn write(
    node: &Node,
    (id, before): (&str, Option<&(Row, u64)>),
    row: &Row,
    (term, deadline): (u64, Instant),
) -> Result<(), Failure> {
    let route = node.route(COLLECTION)?;
    let (partition, collection) = (route.place(0)?.partition, route.collection.id);
    let change = |key, value, ttl| KeyChange { partition, collection, key, value, ttl };
    let (own, is_unfinished) = (key(ROW, id.as_bytes()), row.is_unfinished());
    let version = before.map(|(_, version)| *version);
    let versions = vec![KeyVersion { partition, collection, key: own.clone(), version }];
    let ttl = (!is_unfinished).then_some(Ttl::Ms(IDLE_MS));
    let mut changes = vec![change(own, Some(row.encode_to_vec().into()), ttl)];
    if is_unfinished != before.is_some_and(|(row, _)| row.is_unfinished()) {
        changes.push(change(key(UNFINISHED, id.as_bytes()), is_unfinished.then(Bytes::new), None));
    }
    // Retention waits at an open transaction, so a full disk must take the row that ends it.
    let frees_space =
        before.is_some_and(|(row, _)| row.is_unfinished()) && row.phase() != Phase::Open;
    let on_full_disk = if frees_space { OnFullDisk::Taken } else { OnFullDisk::Refused };
    let request = rows::conditional_write(node, versions, changes, on_full_disk);
    node.write_in(0, Some(term), request, Some(deadline)).await.map(drop)
}
