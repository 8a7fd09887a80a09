//! The first start after `wal repair` or `wal truncate` has removed acknowledged entries from a log.
//!
//! If the shard has other voters, they provide the entries again (`raft/group/cut_tail.rs`). Otherwise the records are lost, and their
//! offsets must not be used again, because consumers and conditional writes may still refer to them.
//! A single node runs a whole recovery for that. In a cluster, a truncated replica that leads its shard just writes gaps.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::try_join_all;
use prkdb_storage::{
    dir::Note,
    sequencer::{GAP_MIN, Reshape, WriteRequest},
};
use prkdb_types::ErrorCode;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::{
    Node, NodeError,
    cluster::recovery::alone,
    outcome::Failure,
    raft::membership_from_bytes,
    shards::{
        ShardHandle,
        recovery::{Found, Open},
    },
};

/// The gaps of this many partitions are written at once.
const PARTITIONS_AT_ONCE: usize = 256;
/// How long a start retries to write the gaps of a shard, and the pause between the attempts.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns the shards whose logs were truncated.
pub(super) fn shards(node: &Node, replicas: &[Found<Open>]) -> Result<BTreeSet<u32>, NodeError> {
    let mut shards = BTreeSet::new();
    for found in replicas {
        if found.dir.has(node.disk(), Note::Truncated)? {
            shards.insert(found.dir.shard());
        }
    }
    Ok(shards)
}

/// Returns whether the operator has chosen the truncated logs over those of the standbys.
pub(super) fn overrules_standbys(node: &Node, replicas: &[Found<Open>]) -> bool {
    node.config().trusts_log
        && standbys_of_only_voter(node, replicas).is_some_and(|all| !all.is_empty())
}

/// Begins a recovery if a log was truncated and this node is the only voter of its cluster. Returns whether it has begun one.
pub(super) async fn begin_recovery(
    node: &Arc<Node>,
    replicas: &[Found<Open>],
) -> Result<bool, NodeError> {
    let shards = shards(node, replicas)?;
    let (Some(first), Some(metadata)) = (shards.first(), replicas.first()) else {
        return Ok(false);
    };
    let Some(standbys) = standbys_of_only_voter(node, replicas) else { return Ok(false) };
    let config = node.config();
    let has_peers = !standbys.is_empty() || config.has_other_peers() || config.join.is_some();
    // The recovery shuts out every other node, and truncated logs may have forgotten some.
    if (has_peers || shards.len() == replicas.len()) && !config.trusts_log {
        return Err(NodeError::Cluster {
            code: ErrorCode::IdentityMismatch,
            reason: format!("shard {first}: its log was truncated, and other nodes may still have the removed writes"),
            hint: "if there is a standby, run prkdb recover there; if there are other voters, start this node with an empty \
                   directory. To continue alone and declare all other nodes lost, start once with --trust-log"
                .to_owned(),
        });
    }
    alone::begin(node, &metadata.log.shard.catalog(), &shards, standbys).await.map(|()| true)
}

/// Returns the replicas of each standby or learner; `None` if the cluster has other voters, or a replica is being rebuilt.
fn standbys_of_only_voter(
    node: &Node,
    replicas: &[Found<Open>],
) -> Option<BTreeMap<u64, BTreeSet<u64>>> {
    let mut standbys = BTreeMap::<u64, BTreeSet<u64>>::new();
    for found in replicas {
        if found.filling.is_some() {
            return None;
        }
        let Some((_, bytes)) = found.log.shard.applied().1 else { continue };
        if prkdb_proto::membership::is_of_other(&bytes, node.cluster_id()) {
            continue;
        }
        let members = membership_from_bytes(&bytes).ok()?;
        for (id, member) in members.nodes().filter(|(id, _)| **id != found.id) {
            if members.voter_ids().any(|voter| voter == *id) {
                return None;
            }
            standbys.entry(member.node_id).or_default().insert(*id);
        }
    }
    Some(standbys)
}

/// Finishes the recovery that [`begin_recovery`] has begun. Until then, the node is not ready.
pub(super) async fn finish_recovery(node: &Arc<Node>) -> Result<(), NodeError> {
    while let Err(failure) = Box::pin(alone::finish(node)).await {
        node.waits(format!("recovering from a truncated log: {failure}"));
        sleep(RETRY_PAUSE).await;
    }
    for handle in node.shards().local() {
        handle.dir.erase(node.disk(), Note::Truncated)?;
    }
    Ok(())
}

/// Refuses a cluster member's log that may have lost the entries which added the other voters. That replica would elect itself.
pub(super) fn check_memberships(node: &Node, replicas: &[Found<Open>]) -> Result<(), NodeError> {
    // `begin_recovery` has a better hint for a node with standbys.
    if standbys_of_only_voter(node, replicas).is_some_and(|standbys| !standbys.is_empty()) {
        return Ok(());
    }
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
        // A truncated replica also leads if the other voters were truncated too.
        if (handle.group.is_alone() || handle.leads_group())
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
    if let Err(failure) =
        crate::groups::restored::lower_offsets(node, "a truncation of the log").await
    {
        warn!(%failure, "cannot compare the committed offsets with the truncated partitions: see prkdb consumer lag");
    }
    Ok(())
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
            let to = (handle.shard.log_end(partition) / GAP_MIN + 2) * GAP_MIN;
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
