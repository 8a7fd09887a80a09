//! Refuses `--join` and `--standby` for a data directory that is a cluster of its own.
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
/// [`ErrorCode::IdentityMismatch`]. A node keeps its usual `--join` when it restores or recovers its cluster, or when
/// the other members are removed. For such a node, it is not an error if that address is silent, or has no cluster yet.
pub(crate) async fn check_lone(node: &Node) -> Result<(), NodeError> {
    let config = node.config();
    let is_new = origin(node) == Some(Origin::Bootstrap);
    let (purpose, option) = match &config.join {
        _ if is_new && config.is_standby => ("become a standby".to_owned(), "--standby"),
        Some(address) if is_only_member(node) && is_separate(node, address, is_new).await => {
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

/// Warns that the only member of a cluster ignores `--standby`. It is not an error, because a promoted standby keeps the option.
pub(crate) fn warn_of_ignored_option(node: &Node) {
    if is_only_member(node) && node.config().is_standby {
        tracing::warn!(
            hint = "to continue with this data, remove the option; to join another cluster, use an empty data directory",
            "--standby has no effect: this data directory is a cluster of its own"
        );
    }
}

fn is_only_member(node: &Node) -> bool {
    node.is_alone() && node.other_replicas().is_empty()
}

/// Returns whether an address belongs to another cluster, or to the node from which this data directory was copied. A cluster
/// that `is_new` has never had a member there, so only its own address is not separate.
async fn is_separate(node: &Node, address: &str, is_new: bool) -> bool {
    let Some(there) = node.cluster().node_at(address).await else { return is_new };
    if there.cluster_id.is_empty() {
        return is_new;
    }
    let is_original = there.node_id == node.node_id() && there.address != node.advertised();
    *there.cluster_id != node.cluster_id() || is_original
}
