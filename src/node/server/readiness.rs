//! Decides when a starting node can serve, and reports the reason while it cannot.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use prkdb_storage::bug::bug;
use prkdb_types::command::PartitionPlace;

use crate::{
    Node, catalog::level_gate, cluster, core::Phase, problems, raft::Replica, shards::ShardHandle,
};

/// Polling interval.
const PAUSE: Duration = Duration::from_millis(20);

/// Pause between two questions to the other nodes.
const SURVEY_PAUSE: Duration = Duration::from_millis(200);
/// How long a start waits for its data shards. Then the node serves, although it is not ready.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(2);

/// Waits until the shards that are on every node have leaders, this node votes in them and has applied the committed
/// entries, and a new cluster has all of its nodes. The other shards serve one by one.
///
/// Cancel safety: nothing is lost.
pub(super) async fn serves(node: &Node) {
    while let Some(reason) = missing(node) {
        node.waits(distrusted(node).unwrap_or(reason));
        tokio::time::sleep(PAUSE).await;
    }
    for number in node.shards().numbers_everywhere() {
        // Catch up on missed writes before serving requests. A repair may exchange the replica meanwhile.
        while let Some(reason) = lag(node, number).await {
            node.waits(lost(node).unwrap_or(reason));
            tokio::time::sleep(PAUSE).await;
        }
    }
    let id = node.node_id();
    if node.cluster().is_standby(id) && !node.config().is_standby {
        tracing::warn!(
            "node {id} is a standby in this cluster, and does not vote; to change that, run: prkdb member promote {id}"
        );
    }
}

/// Returns why a shard that is on every node has not caught up here.
async fn lag(node: &Node, number: u32) -> Option<String> {
    let Some(handle) = node.shards().get(number) else {
        let is_rebuilt = !node.shards().has_row(number);
        return is_rebuilt.then(|| format!("catching up with shard {number}: it is being rebuilt"));
    };
    let reason = handle.group.read_barrier().await.err()?;
    if let Some(reason) = problems::of_full_start(&handle) {
        return Some(reason);
    }
    // At its start a node believes in the last leader that it knew, which may be gone.
    Some(match node.leader_of_shard(number) {
        Some(_) => format!("catching up with shard {number}: {reason}"),
        None => problems::of_leaderless_start(node, number),
    })
}

fn lost(node: &Node) -> Option<String> {
    let reason = problems::of_lost_logs(node).into_iter().next()?;
    Some(format!("{}; {}", reason.message, reason.hint))
}

/// Notes when this node has caught up in the shards that are on some nodes only: then the next node may stop.
///
/// It waits for that only briefly. A copy can take hours, and the node may lead other shards meanwhile.
pub(super) async fn catches_up(node: &Arc<Node>) {
    let node = Arc::clone(node);
    let mut lacking: BTreeSet<u32> = node
        .shards()
        .numbers()
        .filter(|it| node.shards().has_row(*it) && !bug!(ReadyWithoutData))
        .collect();
    if !lacking.is_empty() {
        node.waits("catching up with its data shards".to_owned());
    }
    let waiting = tokio::spawn(async move {
        while !lacking.is_empty() && node.phase() != Phase::Stopping {
            node.cluster().keep_lacking(&mut lacking).await;
            if let Some(shard) = lacking.first() {
                node.waits(format!("catching up with shard {shard}"));
                tokio::time::sleep(SURVEY_PAUSE).await;
            }
        }
        node.has_caught_up.send_replace(lacking.is_empty());
    });
    let _goes_on = tokio::time::timeout(CATCH_UP_TIME_MAX, waiting).await;
}

/// Names a member whose cluster key does not fit to this node's.
fn distrusted(node: &Node) -> Option<String> {
    node.cluster().members().iter().find_map(|member| {
        let reason = node.security().mismatch(&member.address)?;
        Some(format!("waiting for node {} ({}): {reason}", member.node_id, member.address))
    })
}

fn voters(handle: &ShardHandle) -> usize {
    handle.replicas().iter().filter(|replica| replica.is_voter).count()
}

/// Returns whether a shard still lacks some of its initial replicas. After the first start, the command line may name
/// nodes that were removed.
fn begins(handle: &ShardHandle) -> bool {
    let follows = |replica: &Replica| !replica.is_voter && !replica.member.is_standby;
    voters(handle) <= 1 && (!handle.group.has_changed() || handle.replicas().iter().any(follows))
}

fn missing(node: &Node) -> Option<String> {
    if let Some(reason) = lost(node).or_else(|| level_gate::level_obstacle(node)) {
        return Some(reason);
    }
    for handle in node.shards().local().filter(|handle| !node.shards().has_row(handle.number)) {
        let number = handle.number;
        let replicas = handle.replicas();
        // After a recovery, one replica votes alone for a while.
        if begins(&handle) && node.fencing().is_initial() {
            let is_full = voters(&handle) >= cluster::VOTERS_MAX;
            let is_there = |id: u64| {
                let mut all = replicas.iter().filter(|replica| replica.member.node_id == id);
                all.any(|replica| replica.is_voter || is_full)
            };
            let mut absent = node.config().other_peers().filter(|(id, _)| !is_there(*id));
            if let Some((id, address)) = absent.next() {
                return Some(format!("waiting for node {id} ({address})"));
            }
        }
        if replicas.is_empty() {
            return Some(format!("waiting to be a replica of shard {number}"));
        }
        // Until then this node cannot replace another one that dies.
        if node.cluster().expects_vote() && !handle.group.has_vote() {
            let is_full = node.cluster().has_full_disk(node.node_id());
            let cause = if is_full { ": the disk is full" } else { "" };
            return Some(format!("waiting to become a voter of shard {number}{cause}"));
        }
        if node.leader_of_shard(number).is_none() {
            return Some(problems::of_leaderless_start(node, number));
        }
    }
    // Created by the leader of the metadata shard, at the first start.
    let catalog = node.catalog();
    if catalog.collections.is_empty() {
        return Some("waiting for the catalogue".to_owned());
    }
    // A single node with a full disk serves reads meanwhile.
    let is_full = node.shard(0).is_ok_and(|metadata| metadata.shard.disk_is_full());
    if !(level_gate::has_previous_level(node) || is_full && node.other_replicas().is_empty()) {
        return Some(level_gate::awaited_level(node));
    }
    let unhosted =
        catalog.live().find(|row| row.partitions.iter().any(|place| !hosts(node, place)));
    unhosted.map(|row| format!("waiting for the partitions of collection '{}'", row.name.as_str()))
}

/// Returns whether a shard hosts a partition that the catalogue assigns to it. One that has left does not come back,
/// so the node does not wait for it: the catalogue of a backup may be older than its shards.
fn hosts(node: &Node, place: &PartitionPlace) -> bool {
    if node.shards().has_row(place.shard) {
        return true;
    }
    let hosted = node.shard(place.shard).map(|handle| handle.shard.catalog());
    hosted.is_ok_and(|hosted| {
        hosted.has_hosted(place.partition)
            && (!bug!(BackupMixesTimes) || hosted.serves(place.partition))
    })
}
