//! Refuses `--join` and `--standby` for a data directory that has always been a cluster of its own.
//!
//! Such a node would otherwise ignore the option, and acknowledge writes that the intended cluster never sees.

use prkdb_proto::membership::is_of_other;
use prkdb_types::ErrorCode;

use crate::{Node, NodeError, cluster::join::bootstrap::refuse};

/// How a cluster of one node began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Origin {
    Bootstrap,
    Restore,
}

/// Returns the origin of the cluster, if this node created it, and its membership has not changed since.
pub(in crate::cluster) fn origin(node: &Node) -> Option<Origin> {
    let metadata = node.shards().get(0)?;
    // A change that is applied after this check is seen below.
    if node.identity()?.joins || !metadata.group.is_membership_applied() {
        return None;
    }
    let (id, record) = metadata.shard.applied().1?;
    if is_of_other(&record, node.cluster_id()) {
        Some(Origin::Restore)
    } else {
        (id.index == 0).then_some(Origin::Bootstrap)
    }
}

/// Checks that the options do not ask a cluster of one node to be a part of another cluster.
///
/// # Errors
/// [`ErrorCode::IdentityMismatch`]. It is not an error if the address of `--join` is silent, or has no cluster yet.
pub(crate) async fn check_lone(node: &Node) -> Result<(), NodeError> {
    let config = node.config();
    let (purpose, option) = match (origin(node), &config.join) {
        (Some(Origin::Bootstrap), _) if config.is_standby => {
            ("become a standby".to_owned(), "--standby")
        }
        (Some(_), Some(address)) if has_separate_cluster(node, address).await => {
            (format!("join the cluster at {address}"), "--join")
        }
        _ => return Ok(()),
    };
    let reason = format!(
        "cannot {purpose}: {} has the data of a separate cluster of one node",
        config.data_dir.display()
    );
    let hint = format!(
        "to join, start the node with an empty data directory; to continue alone with this data, remove {option}"
    );
    Err(refuse(ErrorCode::IdentityMismatch, reason, hint))
}

/// Warns that the only member of a cluster ignores an option that [`check_lone`] has accepted. It is not an error, because a
/// node keeps its usual options when it restores or recovers its cluster, or when the other members are removed.
pub(crate) async fn warn_of_ignored_option(node: &Node) {
    let config = node.config();
    if !node.is_alone() || !node.other_replicas().is_empty() {
        return;
    }
    let option = match &config.join {
        _ if config.is_standby => "--standby",
        Some(address) if has_separate_cluster(node, address).await => "--join",
        _ => return,
    };
    tracing::warn!(
        hint = "to continue with this data, remove the option; to join another cluster, use an empty data directory",
        "{option} has no effect: this data directory is a cluster of its own"
    );
}

/// Returns whether an address belongs to another cluster, or to the node from which this data directory was copied.
async fn has_separate_cluster(node: &Node, address: &str) -> bool {
    node.cluster().node_at(address).await.is_some_and(|there| {
        let is_original = there.node_id == node.node_id() && there.address != node.advertised();
        !there.cluster_id.is_empty() && (*there.cluster_id != node.cluster_id() || is_original)
    })
}
