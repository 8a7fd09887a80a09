//! The first start after a restore. It runs a recovery of all shards, which leaves the gap, and may drop the users.

use std::{sync::Arc, time::Duration};

use prkdb_proto::membership::MembershipRecord;
use prkdb_storage::dir::StartRequest;
use prost::Message as _;
use tracing::warn;

use super::truncated::standbys_of_only_voter;
use crate::{
    Node, NodeError,
    cluster::recovery::alone::{self, Rewind},
    fence::settled_in,
    security::Users,
    shards::recovery::{Found, Open},
};

/// The pause between two attempts to drop the users.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Begins the recovery if the restore has requested it. Returns whether this start must finish one, also after a crash.
pub(super) async fn begin_recovery(
    node: &Arc<Node>,
    replicas: &[Found<Open>],
) -> Result<bool, NodeError> {
    let Some(metadata) = replicas.first().map(|found| &found.log.shard) else { return Ok(false) };
    let (path, catalog) = (&node.config().data_dir, metadata.catalog());
    let is_alone = standbys_of_only_voter(node, replicas).is_some_and(|all| all.is_empty());
    if StartRequest::Gap.is_set(node.disk(), path)? {
        let members = metadata.applied().1.and_then(|(_, it)| MembershipRecord::decode(it).ok());
        if members.is_some_and(|it| *it.cluster_id != node.cluster_id()) {
            let shards = replicas.iter().map(|found| found.dir.shard()).collect();
            alone::begin(node, &catalog, &shards, Rewind::Restore).await?;
        } else {
            warn!(
                hint = "restart all consumers, and reset the offsets that applications store outside PrkDB",
                "the restore has left no gap in the offsets, because an older version started the restored data directory"
            );
        }
        StartRequest::Gap.set(node.disk(), path, false)?;
    }
    // A node that joins later, or rebuilds its replica, also has this fence before its catalogue has the end of the recovery.
    let (fence, own) = (node.fencing().get(), node.identity().map(|it| it.incarnation));
    Ok(is_alone
        && node.fencing().is_initial()
        && fence.number > settled_in(&catalog)
        && fence.survivors.iter().any(|it| Some(it.incarnation) == own))
}

/// Drops all users if the restore has requested it. Until then, the node is not ready, and accepts no user's credentials.
pub(super) async fn drop_users(node: &Arc<Node>) -> Result<(), NodeError> {
    if !node.security().drops_users() {
        return Ok(());
    }
    while let Err(failure) = Users::drop_all(node).await {
        node.waits(format!("dropping the restored users: {failure}"));
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    StartRequest::DropUsers.set(node.disk(), &node.config().data_dir, false)?;
    node.security().set_drops_users(false);
    Ok(())
}
