//! The rows of transactional ids, in this node's replica of the metadata shard.
//!
//! An id has the key `t` and its name. While its transaction is unfinished it also has the key `u` and its name, so
//! that those are found without reading all rows.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use bytes::Bytes;
use prkdb_storage::{
    ShardSnapshot,
    kv::tree::Leaf,
    sequencer::{Attached, Basis, KeyChange, KeyVersion, Transaction, WriteRequest},
};
use prkdb_types::{Cleanup, CollectionSettings, ErrorCode, Isolation, headers::Ttl};
use prost::Message as _;
use tokio::time::Instant;

use super::{Phase, Refusal, Row};
use crate::{Node, catalog, outcome::Failure, rows};

/// The internal collection of the rows.
pub(crate) const COLLECTION: &str = "__transactions";

/// The number of ids that a cluster remembers (`transactional-ids`).
const IDS_MAX: usize = 100_000;

/// How long an id without a transaction is remembered.
const IDLE_MS: u64 = 7 * 24 * 60 * 60 * 1000;

const ROW: u8 = b't';
const UNFINISHED: u8 = b'u';

fn key(kind: u8, id: &[u8]) -> Bytes {
    [&[kind], id].concat().into()
}

/// Creates the collection, unless it exists. Older releases cannot join the cluster from then on.
pub(super) async fn prepare(node: &Arc<Node>) -> Result<(), Failure> {
    catalog::require_kafka_level(node, "a Kafka transaction").await?;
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
    let found = node.shard(0)?.shard.get(route.collection.id, &key(ROW, id.as_bytes()));
    let found = found.map_err(|error| Failure::from(&error))?;
    found.map(|found| Ok((decode(found.value)?, found.version))).transpose()
}

/// Returns the ids that have a key of one kind, each with the leaf of that key.
fn ids(
    snapshot: &ShardSnapshot,
    collection: u32,
    kind: u8,
) -> impl Iterator<Item = (Vec<u8>, Leaf)> {
    let keys = snapshot.range(collection, Bound::Included(&[kind]), Bound::Excluded(&[kind + 1]));
    keys.map(|(mut key, leaf)| (key.split_off(1), leaf))
}

/// Returns the rows of all ids, or of those with an unfinished transaction.
pub(super) fn all(node: &Node, only_unfinished: bool) -> Result<Vec<(String, Row)>, Failure> {
    let Some(route) = rows::route(node, COLLECTION)? else { return Ok(Vec::new()) };
    let (snapshot, collection) = (node.shard(0)?.shard.snapshot(), route.collection.id);
    let (mut values, mut found) = (snapshot.values(), Vec::new());
    for (id, _) in ids(&snapshot, collection, if only_unfinished { UNFINISHED } else { ROW }) {
        let Some(leaf) = snapshot.leaf(collection, &key(ROW, &id)) else { continue };
        let value = values.read(leaf).map_err(|error| Failure::from(&error))?.value;
        found.push((String::from_utf8_lossy(&id).into_owned(), decode(value)?));
    }
    Ok(found)
}

/// Returns the key and the version of the row that must go before an id is added: the longest idle one.
fn surplus(
    snapshot: &ShardSnapshot,
    collection: u32,
    ids_max: usize,
) -> Result<Option<(Bytes, u64)>, Refusal> {
    if ids(snapshot, collection, ROW).count() < ids_max {
        return Ok(None);
    }
    let unfinished: BTreeMap<_, _> = ids(snapshot, collection, UNFINISHED).collect();
    let idle = ids(snapshot, collection, ROW).filter(|(id, _)| !unfinished.contains_key(id));
    let (id, leaf) =
        idle.min_by_key(|(_, leaf)| leaf.version).ok_or(Refusal::Limit("transactional-ids"))?;
    Ok(Some((key(ROW, &id), leaf.version)))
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
) -> Result<(), Refusal> {
    let route = node.route(COLLECTION)?;
    let (partition, collection) = (route.place(0)?.partition, route.collection.id);
    let change = |key, value, ttl| KeyChange { partition, collection, key, value, ttl };
    let version = |key, version| KeyVersion { partition, collection, key, version };
    let (own, is_unfinished) = (key(ROW, id.as_bytes()), row.is_unfinished());
    let mut versions = vec![version(own.clone(), before.map(|(_, version)| *version))];
    let ttl = (!is_unfinished).then_some(Ttl::Ms(IDLE_MS));
    let mut changes = vec![change(own, Some(row.encode_to_vec().into()), ttl)];
    if is_unfinished != before.is_some_and(|(row, _)| row.is_unfinished()) {
        changes.push(change(key(UNFINISHED, id.as_bytes()), is_unfinished.then(Bytes::new), None));
    }
    let shard = Arc::clone(&node.shard(0)?.shard);
    if before.is_none()
        && shard.keys(collection) >= IDS_MAX as u64
        && let Some((key, known)) = surplus(&shard.snapshot(), collection, IDS_MAX)?
    {
        versions.push(version(key.clone(), Some(known)));
        changes.push(change(key, None, None));
    }
    // Retention waits at an open transaction, so a full disk must take the row that ends it.
    let frees_space =
        before.is_some_and(|(row, _)| row.is_unfinished()) && row.phase() != Phase::Open;
    let transaction = Transaction {
        attached: Some(Attached { frees_space, ..Attached::default() }),
        basis: Basis::Versions(versions),
        isolation: Isolation::Snapshot,
        changes,
        reads: Vec::new(),
        ranges: Vec::new(),
        timestamp_ms: node.clock().wall_ms(),
        producers: BTreeMap::new(),
    };
    node.write_in(0, Some(term), WriteRequest::Transaction(Arc::new(transaction)), Some(deadline))
        .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{testing::Running, transactions::Partition};

    #[test]
    fn the_longest_idle_id_makes_room_and_an_open_one_never_does() {
        let dir = tempfile::tempdir().unwrap();
        let running = Running::start(dir.path());
        let node = &running.node;
        running.runtime.block_on(async {
            prepare(node).await.unwrap();
            let collection = node.route(COLLECTION).unwrap().collection.id;
            let within = (node.check_leads(0).unwrap(), Instant::now() + Duration::from_mins(2));
            let idle = Row::new(1).init(None, 3_600_000, 2).unwrap();
            let cluster = crate::transactions::coordinator::cluster(node);
            let open =
                idle.clone().add(&[Partition::default()], node.clock().wall_ms(), cluster).unwrap();
            let surplus =
                |ids_max| surplus(&node.shard(0).unwrap().shard.snapshot(), collection, ids_max);
            write(node, ("open", None), &open, within).await.unwrap();
            assert_eq!(surplus(1), Err(Refusal::Limit("transactional-ids")));
            for id in ["older", "newer"] {
                write(node, (id, None), &idle, within).await.unwrap();
            }
            assert_eq!(surplus(4), Ok(None));
            assert_eq!(surplus(3).unwrap().unwrap().0, key(ROW, b"older"));
        });
        running.stop();
    }
}
