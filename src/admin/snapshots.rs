//! Snapshots: the files of each shard, as of the entry of its last checkpoint.

use prkdb_node::{Node, outcome::Failure, shards::ShardHandle};
use prkdb_proto::{membership::Members, v1};
use prkdb_storage::{ShardCopy, SnapshotVersion};
use prkdb_types::ErrorCode;
use ring::digest::{SHA256, digest};

/// Takes a checkpoint of a shard and returns it as files. Writes continue.
///
/// # Errors
/// Errors of the disk.
async fn take(handle: &ShardHandle) -> Result<ShardCopy, Failure> {
    handle.checkpoint().await?;
    last(handle)
}

/// Returns the last checkpoint of a shard as files.
///
/// # Errors
/// Errors of the disk; the shard has none.
pub(super) fn last(handle: &ShardHandle) -> Result<ShardCopy, Failure> {
    let copy = handle.shard.copy().map_err(|error| Failure::from(&error))?;
    copy.ok_or_else(|| {
        Failure::new(ErrorCode::Internal, format!("shard {} has no checkpoint", handle.number))
    })
}

/// Takes a snapshot of every shard of this node.
///
/// # Errors
/// `NotFound` if the request names another node; the errors of the disk.
pub(super) async fn create(
    node: &Node,
    wanted: Option<u64>,
) -> Result<v1::CreateSnapshotReply, Failure> {
    let node_id = super::status::check_node(node, wanted)?;
    // Otherwise a shard could lack a partition that the catalogue has.
    let _catalog_lock = node.catalog_lock().lock().await;
    let mut snapshots = Vec::new();
    for handle in node.shards().local().collect::<Vec<_>>() {
        snapshots.push(message(handle.number, &take(&handle).await?.version, 0)?);
    }
    Ok(v1::CreateSnapshotReply { node_id, snapshots })
}

/// Returns the snapshots that the node has.
///
/// # Errors
/// Errors of the disk.
pub(super) fn list(node: &Node) -> Result<v1::ListSnapshotsReply, Failure> {
    let mut snapshots = Vec::new();
    for handle in node.shards().local() {
        let found = handle.shard.snapshots().map_err(|error| Failure::from(&error))?;
        for (version, readers) in found {
            snapshots.push(message(handle.number, &version, readers)?);
        }
    }
    Ok(v1::ListSnapshotsReply { node_id: node.node_id(), snapshots })
}

fn message(shard: u32, version: &SnapshotVersion, readers: usize) -> Result<v1::Snapshot, Failure> {
    let members = version.membership.as_ref().map(|(_, bytes)| Members::decode(bytes));
    let members = members.transpose().map_err(|error| {
        let message = format!("the membership of shard {shard} cannot be read: {error}");
        Failure::new(ErrorCode::Corrupt, message)
    })?;
    let Members { voters, learners } = members.unwrap_or_default();
    Ok(v1::Snapshot {
        shard,
        generation: version.generation,
        term: version.applied.term,
        index: version.applied.index,
        voters,
        learners,
        bytes: version.bytes,
        sha256: digest(&SHA256, &version.manifest).as_ref().to_vec().into(),
        readers: u32::try_from(readers).unwrap_or(u32::MAX),
    })
}
