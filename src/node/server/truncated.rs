//! The first start after `wal repair` or `wal truncate` has removed acknowledged entries from a log.
//!
//! If the shard has other voters, they provide the entries again (`raft/group/cut_tail.rs`). Otherwise the records are lost, and their
//! offsets must not be used again, because consumers and conditional writes may still refer to them.

use std::{sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use prkdb_storage::{
    dir::Note,
    sequencer::{RECOVERY_GAP, Reshape, WriteRequest},
};
use prkdb_types::ErrorCode;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::{
    Node, NodeError,
    outcome::Failure,
    raft::membership_from_bytes,
    shards::{
        ShardHandle,
        recovery::{Found, Open},
    },
};

/// The smallest gap. It is less than that of a recovery, so that a later recovery still continues after it.
const GAP: u64 = RECOVERY_GAP / 20;
/// The gaps of this many partitions are written at once.
const PARTITIONS_AT_ONCE: usize = 256;
/// How long a start retries to write the gaps of a shard, and the pause between the attempts.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Refuses a cluster member's log that may have lost the entries which added the other voters. That replica would elect itself.
pub(super) fn check_memberships(node: &Node, replicas: &[Found<Open>]) -> Result<(), NodeError> {
    // `--trust-log` has removed the doubt about the tail.
    for found in replicas.iter().filter(|found| found.log.cut_tail.is_some()) {
        let stored = found.log.shard.applied().1;
        let members = stored.and_then(|(_, bytes)| membership_from_bytes(&bytes).ok());
        let is_alone = members.is_none_or(|members| members.voter_ids().eq([found.id]));
        if is_alone && found.filling.is_none() && found.dir.has(node.disk(), Note::Truncated)? {
            let (shard, path) = (found.dir.shard(), found.dir.path().display());
            return Err(NodeError::Cluster {
                code: ErrorCode::IdentityMismatch,
                reason: format!(
                    "shard {shard}: its truncated log does not list any other voter, but this node is a member of a cluster"
                ),
                hint: format!(
                    "if other nodes have the shard, move {path} out of the data directory, so that it is rebuilt. Otherwise, start once with --trust-log"
                ),
            });
        }
    }
    Ok(())
}

/// Makes the partitions of truncated shards continue after a gap. After a failure, the next start tries again.
pub(super) async fn protect_offsets(node: &Arc<Node>) {
    let mut truncated: Vec<_> = node.shards().local().collect();
    truncated.retain(|handle| handle.dir.has(node.disk(), Note::Truncated).unwrap_or(false));
    for handle in truncated {
        let shard = handle.number;
        if handle.group.is_alone()
            && let Err(failure) = continue_after_gap(node, &handle).await
        {
            warn!(shard, %failure, "new records will reuse the offsets that were truncated; fix the cause, and restart the node before clients write");
        } else if let Err(error) = handle.dir.erase(node.disk(), Note::Truncated) {
            warn!(shard, %error, "the next start will skip offsets again");
        }
    }
}

async fn continue_after_gap(node: &Arc<Node>, handle: &ShardHandle) -> Result<(), Failure> {
    let deadline = Instant::now() + RETRY_TIME_MAX;
    while let Err(failure) = write_gaps(node, handle).await {
        if failure.code == ErrorCode::DiskFull || Instant::now() >= deadline {
            return Err(failure);
        }
        sleep(RETRY_PAUSE).await;
    }
    // A group can still be ahead if the truncation has removed an earlier gap.
    crate::groups::restored::lower_offsets(node, "a truncation of the log").await
}

async fn write_gaps(node: &Node, handle: &ShardHandle) -> Result<(), Failure> {
    let shard = handle.number;
    node.check_leads(shard)?;
    handle.read_barrier().await?;
    let catalog = node.catalog();
    let mut partitions = Vec::new();
    for row in catalog.live().filter(|row| !row.name.is_system()) {
        partitions
            .extend(row.partitions.iter().filter(|it| it.shard == shard).map(|it| it.partition));
    }
    // The truncation may have removed the entry that created a partition.
    let hosted = handle.shard.catalog();
    if !partitions.iter().all(|partition| hosted.has_hosted(*partition)) {
        return Err(Failure::new(
            ErrorCode::NoLeader,
            "the shard does not have all its partitions yet",
        ));
    }
    partitions.retain(|partition| hosted.serves(*partition));
    for some in partitions.chunks(PARTITIONS_AT_ONCE) {
        let mut writes = Vec::new();
        for &partition in some {
            let to = (handle.shard.log_end(partition) / GAP + 2) * GAP;
            let request = WriteRequest::Reshape(Arc::new(Reshape::Skip { partition, to }));
            writes.push(node.write(shard, request, None));
        }
        try_join_all(writes).await?;
    }
    if !partitions.is_empty() {
        warn!(shard, "the log was truncated: its partitions continue after a gap in their offsets");
    }
    Ok(())
}
