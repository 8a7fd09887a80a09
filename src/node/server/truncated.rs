//! The first start after `wal repair` or `wal truncate` has removed acknowledged entries from a log, and a start
//! from [copied files](super::copied).
//!
//! If the shard has other voters, they provide the entries again (`raft/group/cut_tail.rs`). Otherwise the records are lost, and their
//! offsets must not be used again, because consumers and conditional writes may still refer to them.
//! The only voter of a cluster runs a recovery for that. Other clusters need `prkdb recover`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use prkdb_storage::dir::Note;
use prkdb_types::ErrorCode;
use tokio::time::sleep;

use crate::{
    Node, NodeError,
    cluster::recovery::alone::{self, Rewind},
    shards::{
        own_replica,
        recovery::{Found, Open},
    },
};

/// The pause between two attempts to finish the recovery.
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
    replicas: &mut [Found<Open>],
) -> Result<bool, NodeError> {
    let mut shards = shards(node, replicas)?;
    shards.extend(replicas.iter().map(|found| found.dir.shard()).filter(|_| node.is_copy()));
    let (Some(first), Some(metadata)) = (shards.first(), replicas.first()) else {
        return Ok(false);
    };
    let Some(standbys) = standbys_of_only_voter(node, replicas) else { return Ok(false) };
    let config = node.config();
    if node.is_copy() && !config.trusts_log {
        return Err(NodeError::Cluster {
            code: ErrorCode::IdentityMismatch,
            reason: format!(
                "{} is a copy of a data directory, and may be missing acknowledged writes",
                config.data_dir.display()
            ),
            hint: format!(
                "{}. If it is an earlier copy, run prkdb recover at a standby, or start once with --trust-log, which continues \
                 the offsets after a gap and declares all other nodes lost",
                crate::problems::after_a_move(node)
            ),
        });
    }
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
    alone::begin(node, &metadata.log.shard.catalog(), &shards, Rewind::Truncation { standbys })
        .await?;
    // The notes stay until the recovery has ended, so that a start after a crash repeats it.
    for cut_tail in replicas.iter_mut().filter_map(|found| found.log.cut_tail.as_mut()) {
        cut_tail.is_truncated = false;
    }
    Ok(true)
}

/// Returns the replicas of each standby or learner; `None` if the cluster has other voters, or a replica is being rebuilt.
pub(super) fn standbys_of_only_voter(
    node: &Node,
    replicas: &[Found<Open>],
) -> Option<BTreeMap<u64, BTreeSet<u64>>> {
    let mut standbys = BTreeMap::<u64, BTreeSet<u64>>::new();
    for found in replicas {
        if found.filling.is_some() {
            return None;
        }
        let Some((_, bytes)) = found.log.shard.applied().1 else { continue };
        let members = own_replica(node, found.id).membership(&bytes).ok()?;
        for (id, member) in members.nodes().filter(|(id, _)| **id != found.id) {
            if members.voter_ids().any(|voter| voter == *id) {
                return None;
            }
            standbys.entry(member.node_id).or_default().insert(*id);
        }
    }
    Some(standbys)
}

/// Finishes the recovery after a truncation or a restore. Until then, the node is not ready.
pub(super) async fn finish_recovery(node: &Arc<Node>) -> Result<(), NodeError> {
    while let Err(failure) = Box::pin(alone::finish(node)).await {
        node.waits(format!("writing the gap in the offsets: {failure}"));
        sleep(RETRY_PAUSE).await;
    }
    for handle in node.shards().local() {
        handle.dir.erase(node.disk(), Note::Truncated)?;
    }
    Ok(())
}
