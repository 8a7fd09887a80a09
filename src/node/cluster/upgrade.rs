//! Brings a catalogue to the feature level of the previous release, which is the lowest one that this release writes at.
//!
//! A new cluster and old data have a lower level. Until its catalogue has that level, a node is not ready and refuses writes, and it
//! leads only while every member supports that level. It always replicates and votes, so it can get the level from a leader.

use std::sync::Arc;

use prkdb_proto::v1;
use prkdb_types::ErrorCode;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    join::bootstrap::refuse,
    levels::{Obstacle, PAUSE, check_support, store},
};
use crate::{
    Node, NodeError,
    catalog::{
        Turn,
        level_gate::{has_previous_level, set_awaits_level},
        levels::{PREVIOUS_LEVEL, PREVIOUS_VERSION, required_level},
        to_the_end,
    },
    fatal::Fatal,
    outcome::Failure,
};

/// Refuses to join or to stay with a member that does not support the level.
pub(super) fn check_peer(peer: &v1::Introduction) -> Result<(), NodeError> {
    if peer.level >= required_level() { Ok(()) } else { Err(too_old(peer)) }
}

fn too_old(peer: &v1::Introduction) -> NodeError {
    let (id, address) = (peer.node_id, &peer.address);
    let reason = format!("node {id} ({address}) runs a version before {PREVIOUS_VERSION}");
    let hint = format!("upgrade every node to version {PREVIOUS_VERSION} first");
    refuse(ErrorCode::Unsupported, reason, hint)
}

/// Runs until the catalogue has the level. Ends the node if a member does not support it.
pub(crate) async fn reach_previous_level(node: Arc<Node>, fatal: Fatal, stop: CancellationToken) {
    let mut wakeups = node.wake.subscribe();
    let reached = async {
        while !has_previous_level(&node) {
            wakeups.wait(std::time::Duration::ZERO).await;
        }
    };
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = reached => {}
        error = store_when_supported(&node) => fatal.raise(error),
    }
}

async fn store_when_supported(node: &Arc<Node>) -> NodeError {
    loop {
        let members = other_ids(node);
        // A recovery has compared the versions of the remaining nodes, and needs leaders.
        let support =
            if node.is_recovering() { Ok(()) } else { check_support(node, required_level()).await };
        match support {
            Err(Obstacle::Older(peer)) => return too_old(&peer),
            Err(Obstacle::Silent(member)) => {
                let (id, address) = (member.node_id, node.connections().address(&member));
                let reason = format!(
                    "the data is below feature level {PREVIOUS_LEVEL}, and node {id} ({address}) does not respond; \
                     start that node, or go back to version {PREVIOUS_VERSION} and remove it"
                );
                set_awaits_level(node, true, Some(reason));
            }
            Ok(()) => {
                set_awaits_level(node, false, None);
                if let Err(failure) = to_the_end(store_as_leader(Arc::clone(node), members)).await {
                    tracing::debug!(%failure, "cannot store the feature level; will retry");
                }
            }
        }
        sleep(PAUSE).await;
    }
}

fn other_ids(node: &Node) -> Vec<u64> {
    node.other_nodes().iter().map(|it| it.node_id).collect()
}

/// Stores the level if this node leads shard 0 now or in a moment, which a single node does.
async fn store_as_leader(node: Arc<Node>, checked: Vec<u64>) -> Result<(), Failure> {
    let node = node.as_ref();
    let mut leading = node.shard(0)?.leading();
    let _elected = timeout(PAUSE, leading.wait_for(|term| *term != 0)).await.map(drop);
    let turn = Turn::unchecked(node).await?;
    // An earlier leader may have added a member since the check.
    if node.is_recovering() || other_ids(node) != checked {
        return Ok(());
    }
    store(node, &turn, required_level()).await
}
