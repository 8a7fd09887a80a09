//! A node's side of a move: it starts a replica that the layout gives it, and deletes one that is no member any more.
//!
//! The new replica is then filled as in a repair, in `repair`.

use std::sync::Arc;

use prkdb_proto::v1::replace_reply::State;
use prkdb_storage::bug::bug;
use tracing::info;

use crate::{
    Node, NodeError,
    cluster::{Cluster, join::former::Former, repair::Question},
    shards::{Cause, Finding, ShardHandle, files},
    threads::off_runtime,
};

/// Why a node is to have a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Holding {
    Voter,
    Standby,
}

/// Finds out whether this node is to get or lose a replica of a shard, which it neither repairs nor fills at present.
/// Returns whether it is.
pub(in crate::cluster) async fn check_place(
    node: &Arc<Node>,
    shard: u32,
) -> Result<bool, NodeError> {
    let cluster = node.cluster();
    let is_wanted = cluster.role_in(shard, node.node_id()).is_some();
    let moved = || Finding::new(Cause::Moved, &"it is moving here");
    match node.shards().get(shard) {
        None if cluster.founds(shard) => cluster.begin_repair(shard, &moved()),
        None if is_wanted => match cluster.ask_leader(shard, Question::Fill(0)).await {
            // After `member replace`, the operator has asked for the copy, so `--no-repair` does not apply.
            Some(reply)
                if reply.is_repair && (node.config().repairs || !Former::has_rejoined(node)) =>
            {
                cluster.begin_repair(
                    shard,
                    &Finding::new(Cause::Missing, &"its directory is missing"),
                );
            }
            Some(reply) if reply.state() == State::Underway => {
                cluster.begin_repair(shard, &moved());
            }
            _ => {}
        },
        Some(handle) if !is_wanted || cluster.is_left_out(&handle) => {
            check_removed(node, shard).await?;
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Begins the log of a new shard, with this node as its only voter. `empty` is its replica, if that runs already.
pub(in crate::cluster) async fn found(
    node: &Arc<Node>,
    shard: u32,
    empty: Option<Arc<ShardHandle>>,
    finding: Finding,
) -> Result<(), NodeError> {
    let first = match empty {
        Some(first) => first,
        None => node.shards().start_second(node, shard, finding).await?,
    };
    node.cluster().repairs.fills(&first);
    first.group.initialize().await
}

/// Deletes the replicas of a shard if its leader says that this node has none in it.
pub(in crate::cluster) async fn check_removed(
    node: &Arc<Node>,
    shard: u32,
) -> Result<(), NodeError> {
    let reply = node.cluster().ask_leader(shard, Question::IsRemoved).await;
    if reply.is_some_and(|reply| reply.state() == State::Removed) || bug!(DeletedUnasked) {
        delete(node, shard).await
    } else {
        Ok(())
    }
}

/// Stops and deletes the replicas of a shard. A majority must have confirmed that they are no members.
pub(in crate::cluster) async fn delete(node: &Arc<Node>, shard: u32) -> Result<(), NodeError> {
    assert!(shard != 0, "every node keeps the metadata shard");
    node.shards().mark_placed(node).await?;
    node.shards().stop_second(shard).await;
    node.shards().stop(shard).await?;
    let (disk, path) = (Arc::clone(&node.disk), node.config().data_dir.clone());
    off_runtime("move", move || files::remove_replicas(disk.as_ref(), &path, shard, None))
        .await??;
    node.cluster().repairs.cancel(shard);
    info!(shard, "a replica is deleted: other nodes have the shard");
    Ok(())
}

impl Cluster<'_> {
    /// Returns why a node is to have a shard that has a row; `None` if it is not to.
    pub(in crate::cluster) fn role_in(self, shard: u32, node: u64) -> Option<Holding> {
        let is_placed_there = self.node.shards().layout()?.rows.get(&shard)?.nodes.contains(&node);
        if self.is_standby(node) {
            Some(Holding::Standby)
        } else {
            is_placed_there.then_some(Holding::Voter)
        }
    }

    /// Returns whether this node is to begin the log of a new shard.
    pub(in crate::cluster) fn founds(self, shard: u32) -> bool {
        let founder = self.node.shards().layout().and_then(|it| it.rows.get(&shard)?.founder);
        let own = self.node.identity().map(|identity| (identity.node_id, identity.incarnation));
        founder.is_some_and(|it| Some((it.node, it.incarnation)) == own)
            // A node that starts may not have heard yet that the shard has begun, and may have lost its replica.
            && self.node.phase() == crate::core::Phase::Serving
            && !self.is_reported(shard)
            && !self.node.is_recovering()
    }

    /// Returns whether the leader has reported members without this node. A replica that was removed while its node was
    /// down never gets that entry.
    fn is_left_out(self, handle: &ShardHandle) -> bool {
        let own = self.node.node_id();
        let lacks = self
            .reported_shard(handle.number, |_, led| led.replicas.iter().all(|it| it.node != own));
        lacks == Some(true) && !handle.leads_group()
    }
}
