//! The steps of splits and moves, as the leader of a shard takes them. A place is a shard and a number in frames.

use std::{ops::Bound, time::Duration};

use bytes::Bytes;
use prkdb_proto::v1::{
    PartitionSize, ReshapeReply,
    reshape_request::{self, Step},
};
use prkdb_storage::{
    Piece, PieceCursor, Shard, StorageError,
    budget::MemoryUse,
    kv::{layout::SPLIT_KEY_BYTES_MAX, lineage::annex_of, role::Phase},
};
use prkdb_types::ErrorCode;
use prost::Message as _;
use tokio::time::{Instant, timeout_at};

use super::lineage;
use crate::{Node, forward, outcome::Failure, shards::ShardHandle};

/// A step ends with the first piece after this time, so that it notices a change of its plan.
const STEP_TIME: Duration = Duration::from_secs(1);
/// How long the write of one piece may take.
pub(super) const WRITE_TIME_MAX: Duration = Duration::from_secs(10);
/// The bytes of one piece. Other writes wait behind it.
const PIECE_BYTES: u32 = 1 << 20;
/// Free space that a move must leave on the disk of its target's leader.
const DISK_MARGIN_BYTES: u64 = 256 << 20;

type Place = (u32, u32);
type Reply = Result<ReshapeReply, Failure>;

/// Lets the leader of a shard take a step, here or elsewhere.
pub(crate) async fn ask(node: &Node, place: Place, step: Step) -> Reply {
    let reply = match node.leader_elsewhere(place.0) {
        Some(leader) => forward::catalog::reshape(node, &leader, place, step).await,
        None => answer(node, place, step).await,
    };
    // The caller's own client must not be sent to the leader of a data shard.
    reply.map_err(|failure| match failure.code {
        ErrorCode::NotLeader => Failure::new(ErrorCode::NoLeader, failure.message),
        _ => failure,
    })
}

/// Takes a step in a shard that this node leads.
pub(crate) async fn answer(node: &Node, place: Place, step: Step) -> Reply {
    node.check_leads(place.0)?;
    let handle = node.shard(place.0)?;
    match step {
        Step::Measure(_) => {
            handle.read_barrier().await?;
            measure(&handle.shard, place)
        }
        Step::Room(size) => check_room(node, &handle, size),
        Step::Inherit(_) => inherit(node, &handle.shard, place).await,
        Step::Withdraw(encoded) => {
            lineage::withdraw_here(node, place, encoded).await.map(|()| ReshapeReply::default())
        }
        Step::TrimInherited(before) => {
            handle.read_barrier().await?;
            let is_done = Box::pin(lineage::trim_annex(node, &handle, place.1, before)).await?;
            Ok(ReshapeReply { is_done, ..ReshapeReply::default() })
        }
        Step::Copy(step) => Box::pin(copy(node, &handle.shard, place, step)).await,
        Step::Read(step) => read(node, place, step),
    }
}

fn not_ready((shard, _): Place) -> Failure {
    Failure::new(
        ErrorCode::NoLeader,
        format!("shard {shard} has not applied the last change of the collection yet"),
    )
}

fn unreadable(node: &Node) -> impl Fn(StorageError) -> Failure {
    |error| node.read_failed(error.into())
}

fn measure(shard: &Shard, place: Place) -> Reply {
    let partition = place.1;
    let own = shard.partition_state(partition).ok_or_else(|| not_ready(place))?;
    let (catalog, all) = (shard.catalog(), shard.stats());
    let inherited = shard.partition_state(annex_of(partition)).map_or(0, |annex| annex.size_bytes);
    // The size of a compacted partition counts records that cleaning has removed.
    let mut size = PartitionSize {
        disk_bytes: (own.size_bytes + inherited).min(all.log_bytes),
        index_bytes: 0,
    };
    let mut middle_key = Bytes::new();
    if let Some(snapshot) = shard.scan(own.collection) {
        let role = catalog.role(partition).cloned().unwrap_or_default();
        let to = if role.to.is_empty() { Bound::Unbounded } else { Bound::Excluded(&*role.to) };
        let mut keys = snapshot.range(Bound::Included(&role.from), to);
        let mut count = keys.clone().count();
        let (mut below, mut key) = (Vec::new(), Vec::new());
        if (0..count / 2).all(|_| keys.next_into(&mut below).is_some()) && count > 1 {
            keys.next_into(&mut key);
            middle_key = separator(&below, key);
        }
        if !role.is_bounded() {
            // Hashed keys are spread evenly.
            count /= catalog
                .partitions
                .values()
                .filter(|put| put.collection == own.collection)
                .count()
                .max(1);
        }
        size.index_bytes = all.index_bytes / all.keys.max(1) * count as u64;
    }
    Ok(ReshapeReply { size: Some(size), middle_key, ..ReshapeReply::default() })
}

/// Returns a key, or if it is too long to begin a range, as little of it as is above the key below it.
fn separator(below: &[u8], mut key: Vec<u8>) -> Bytes {
    if key.len() > SPLIT_KEY_BYTES_MAX {
        key.truncate(below.iter().zip(&key).take_while(|(one, other)| one == other).count() + 1);
    }
    key.into()
}

fn check_room(node: &Node, handle: &ShardHandle, size: PartitionSize) -> Reply {
    let (id, number) = (node.node_id(), handle.number);
    let needed = size.disk_bytes.saturating_add(DISK_MARGIN_BYTES);
    if let Some((free, _)) = node.measure_disk_space().filter(|(free, _)| *free < needed) {
        let message = format!(
            "shard {number} does not have enough disk space: the move needs {needed} bytes, and the disk of node {id} has {free} free"
        );
        return Err(Failure::new(ErrorCode::DiskFull, message)
            .with_hint("free space there, or choose another shard"));
    }
    let left = node.budget.index_bytes_max().saturating_sub(node.budget.used(MemoryUse::Index));
    if size.index_bytes > left {
        let message = format!(
            "shard {number} does not have enough memory: the keys need about {} bytes, and node {id} has {left} left (index-memory)",
            size.index_bytes
        );
        return Err(Failure::new(ErrorCode::IndexMemory, message)
            .with_hint("raise --index-memory, or choose another shard"));
    }
    Ok(ReshapeReply::default())
}

async fn inherit(node: &Node, shard: &Shard, place: Place) -> Reply {
    let until = Instant::now() + STEP_TIME;
    loop {
        let next = shard.inheritance(place.1, PIECE_BYTES as usize / 2);
        let next = next.map_err(unreadable(node))?.ok_or_else(|| not_ready(place))?;
        let (offset, is_done) = (next.next_offset, next.next_offset == next.end);
        if let Some(write) = next.write {
            node.write(place.0, write, Some(Instant::now() + WRITE_TIME_MAX)).await?;
        } else if !is_done {
            return Err(not_ready(place));
        }
        if is_done || Instant::now() >= until {
            return Ok(ReshapeReply { offset, is_done, ..ReshapeReply::default() });
        }
    }
}

fn read(node: &Node, place: Place, step: reshape_request::Read) -> Reply {
    let (term, handle) = (node.check_leads(place.0)?, node.shard(place.0)?);
    let cursor = PieceCursor { offset: step.offset, producer: step.producer, open: step.open };
    let piece = handle.shard.piece(
        place.1,
        step.version,
        &cursor,
        step.max_bytes.min(PIECE_BYTES) as usize,
    );
    let piece = piece.map_err(unreadable(node))?.ok_or_else(|| not_ready(place))?;
    Ok(ReshapeReply { piece: piece.encode_to_vec().into(), term, ..ReshapeReply::default() })
}

/// Clients wait while the source is sealed, so the rest is then copied at once and at full speed.
///
/// The `offset` of an unfinished copy's reply is the number of offsets that it lacks; 0 if the step has read nothing.
async fn copy(node: &Node, shard: &Shard, place: Place, step: reshape_request::Copy) -> Reply {
    let (partition, until, rate) = (place.1, Instant::now() + STEP_TIME, node.config().move_rate);
    let collection = shard.partition_state(partition).ok_or_else(|| not_ready(place))?.collection;
    // Old keys of the same collection would look like the copy's own.
    let has_old_keys = || {
        shard
            .catalog()
            .reshaping()
            .any(|(put, phase)| phase == Phase::Gone && put.collection == collection)
    };
    if !step.is_sealed && has_old_keys() {
        let message = format!("shard {} is still removing a partition that has left it", place.0);
        return Err(Failure::new(ErrorCode::NoLeader, message));
    }
    let paced_bytes = u32::try_from(rate / 4).unwrap_or(u32::MAX).min(PIECE_BYTES);
    let max_bytes = if step.is_sealed { PIECE_BYTES } else { paced_bytes };
    let (source, mut producer, mut left) = ((step.source_shard, step.source_partition), 0, 0);
    while step.is_sealed
        || (Instant::now() < until && timeout_at(until, node.move_pace().wait()).await.is_ok())
    {
        let cursor = shard.piece_cursor(partition);
        let PieceCursor { offset, open, .. } = cursor.ok_or_else(|| not_ready(place))?;
        // Version 0.1.9 sends only committed records without `takes_transactions`.
        let wanted = reshape_request::Read {
            version: step.version,
            offset,
            producer,
            max_bytes,
            takes_transactions: true,
            open,
        };
        let ReshapeReply { piece, term, .. } = match node.leader_elsewhere(source.0) {
            Some(leader) => {
                forward::catalog::reshape(node, &leader, source, Step::Read(wanted)).await?
            }
            None => read(node, source, wanted)?,
        };
        node.move_pace().spend(piece.len() as u64, rate);
        let piece = Piece::decode(piece).map_err(|error| {
            Failure::new(ErrorCode::Internal, format!("a piece of a partition: {error}"))
        })?;
        match piece.write(partition, offset)? {
            Some(write) => {
                node.write(place.0, write, Some(Instant::now() + WRITE_TIME_MAX)).await?;
            }
            None if step.is_sealed => return Err(not_ready(source)),
            None => {}
        }
        if piece.is_last() || (piece.is_at_end() && !step.is_sealed) {
            return Ok(ReshapeReply { is_done: true, term, ..ReshapeReply::default() });
        }
        producer = piece.next_producer.unwrap_or(producer);
        left = piece.offsets_left();
    }
    Ok(ReshapeReply { offset: left, ..ReshapeReply::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_middle_key_is_cut_where_it_differs_from_its_neighbour() {
        let long = |start: &str| format!("{start}{}", "x".repeat(SPLIT_KEY_BYTES_MAX)).into_bytes();
        assert_eq!(separator(&long("user:17"), long("user:20")), "user:2");
        assert_eq!(separator(b"user:17", b"user:20".to_vec()), "user:20");
    }
}
