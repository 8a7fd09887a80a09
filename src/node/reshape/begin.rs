//! Begins the split or the move of a partition.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_proto::v1::reshape_request::{Measure, Step};
use prkdb_storage::kv::{
    catalog::CollectionEntry,
    layout::{Activity, RANGES_MAX},
};
use prkdb_types::{CollectionName, ErrorCode, command::PartitionPlace};
use tokio::time::timeout;

use super::ask;
use crate::{
    Node,
    catalog::{Turn, check_split_key, next_partition, refused, shards, to_the_end},
    outcome::{Failure, Outcome},
    timeouts::PeerTimeout,
};

/// How long a stored split or move waits for its shards to learn of it. After that the mover tells them.
const UPDATE_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(2);
/// How long the target of a move may take to report its free space. Other changes of the catalogue wait meanwhile.
const ROOM_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(2);

/// Returns the next version of a collection's row, and one of its partitions.
fn next_row(
    node: &Node,
    name: &CollectionName,
    number: u32,
) -> Result<(CollectionEntry, PartitionPlace), Failure> {
    let route = node.route(name.as_str())?;
    let row = &route.collection;
    Ok((CollectionEntry { version: row.version + 1, ..row.clone() }, route.place(number)?))
}

fn busy(row: &CollectionEntry, number: u32, doing: &str) -> Failure {
    refused(format!("partition {number} of collection '{}' is {doing}", row.name))
        .with_hint(format!("wait until its state is ok: prkdb collection describe {}", row.name))
}

/// Asks a question before anything is changed.
async fn ask_first(
    node: &Node,
    place: (u32, u32),
    step: Step,
) -> Result<prkdb_proto::v1::ReshapeReply, Failure> {
    ask(node, place, step)
        .await
        .map_err(|failure| Failure { outcome: Outcome::NotApplied, ..failure })
}

/// Splits a partition at a key, or at its middle key. Returns the stored row, whose last partition is the new one.
///
/// # Errors
/// [`ErrorCode::NotLeader`] unless this node leads the metadata shard; [`ErrorCode::AlterRefused`] for a split that is
/// not possible; the errors of a write.
pub async fn split_partition(
    node: &Arc<Node>,
    name: CollectionName,
    number: u32,
    at: Option<Bytes>,
) -> Result<CollectionEntry, Failure> {
    let node = Arc::clone(node);
    to_the_end(async move {
        let turn = Turn::take(&node).await?;
        let (mut row, place) = next_row(&node, &name, number)?;
        let Some(range) = row.layout.range(number) else {
            return Err(refused(format!("collection '{name}' hashes its keys: only a range partition can be split"))
                .with_hint("create a collection with --partitioner range, and copy the records to it"));
        };
        match row.activity(number) {
            Activity::Idle if row.partitions.len() < RANGES_MAX => {}
            Activity::Idle => return Err(refused(format!("collection '{name}' has {RANGES_MAX} ranges, which is the limit (ranges)"))),
            Activity::Splitting => return Err(busy(&row, number, "being split")),
            Activity::Moving { .. } => return Err(busy(&row, number, "moving")),
        }
        let at = match at {
            Some(at) => at,
            None => {
                let measured = ask_first(&node, (place.shard, place.partition), Step::Measure(Measure {})).await?;
                Some(measured.middle_key).filter(|key| !key.is_empty()).ok_or_else(|| {
                    refused(format!("partition {number} of collection '{name}' has fewer than two keys, so a split key cannot be chosen automatically")).with_hint("specify a key with --at")
                })?
            }
        };
        check_split_key(&at)?;
        if at <= range.from || (!range.to.is_empty() && at >= range.to) {
            let message = format!("partition {number} of collection '{name}' cannot be split at \"{}\": the key is not strictly inside its range", at.escape_ascii());
            return Err(refused(message).with_hint(format!("prkdb collection describe {name}")));
        }
        row.begin_split(place, at, next_partition(&node)?, node.clock().wall_ms());
        turn.write_row(&row, None).await?;
        let _or_later = timeout(node.timeouts().of(UPDATE_TIME_MAX), shards::update_one(&node, &row, place.shard)).await;
        Ok(row)
    })
    .await
}

/// Begins to move a partition to a shard, in place of any other move; to its present shard, that only cancels. Returns
/// the stored row, and whether this call changed it.
///
/// # Errors
/// [`ErrorCode::NotLeader`] unless this node leads the metadata shard; [`ErrorCode::AlterRefused`] for a move that is not
/// possible; [`ErrorCode::DiskFull`] and [`ErrorCode::IndexMemory`] for a target without room; the errors of a write.
pub async fn move_partition(
    node: &Arc<Node>,
    name: CollectionName,
    number: u32,
    to_shard: u32,
) -> Result<(CollectionEntry, bool), Failure> {
    let node = Arc::clone(node);
    to_the_end(async move {
        let turn = Turn::take(&node).await?;
        let (mut row, place) = next_row(&node, &name, number)?;
        if !row.is_movable() {
            return Err(refused(format!(
                "collection '{name}' is not movable: transactions may rely on its keys being in one shard"
            ))
            .with_hint(format!("prkdb collection alter {name} --movable")));
        }
        let bound_for = match row.activity(number) {
            Activity::Idle => place.shard,
            Activity::Moving { to_shard } => to_shard,
            Activity::Splitting => return Err(busy(&row, number, "being split")),
        };
        if bound_for == to_shard {
            return Ok((CollectionEntry { version: row.version - 1, ..row }, false));
        }
        row.cancel_move(number);
        if to_shard != place.shard {
            begin_move(&node, &mut row, place, to_shard).await?;
        }
        turn.write_row(&row, None).await?;
        let _or_later = timeout(
            node.timeouts().of(UPDATE_TIME_MAX),
            shards::update_one(&node, &row, place.shard),
        )
        .await;
        Ok((row, true))
    })
    .await
}

/// Adds the move of an idle partition to a row, if the shard has room. The caller has the catalogue's lock.
pub(super) async fn begin_move(
    node: &Node,
    row: &mut CollectionEntry,
    source: PartitionPlace,
    shard: u32,
) -> Result<(), Failure> {
    if !node.working_shards().contains(&shard) {
        let message = format!("there is no shard {shard} that can store partitions");
        return Err(
            Failure::new(ErrorCode::PartitionNotFound, message).with_hint("prkdb shard list")
        );
    }
    let measured =
        ask_first(node, (source.shard, source.partition), Step::Measure(Measure {})).await?;
    let room = ask_first(node, (shard, 0), Step::Room(measured.size.unwrap_or_default()));
    timeout(node.timeouts().of(ROOM_TIME_MAX), room).await.map_err(|_elapsed| {
        Failure::new(ErrorCode::NoLeader, format!("the leader of shard {shard} does not respond"))
            .with_hint("prkdb status")
    })??;
    let target = PartitionPlace { partition: next_partition(node)?, number: source.number, shard };
    row.begin_move(target, node.cluster_id());
    Ok(())
}
