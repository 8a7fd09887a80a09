//! The time of the cluster's newest complete backup. It is in the catalogue, so it outlives restarts and leaders.

use crate::{
    Node,
    catalog::Turn,
    outcome::Failure,
    rows::{cluster_property, cluster_record},
};

const PROPERTY: &str = "last_backup_ms";

/// Returns when the newest complete backup began, in milliseconds since 1970; 0 without one.
pub(crate) fn began_ms(node: &Node) -> i64 {
    cluster_property(&node.catalog(), PROPERTY).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Notes a complete backup, unless a newer one is known.
///
/// # Errors
/// [`prkdb_types::ErrorCode::NotLeader`], and the errors of the write.
pub async fn note(node: &Node, created_ms: i64) -> Result<(), Failure> {
    let turn = Turn::take(node).await?;
    // A time in the future would silence the alert, whether a caller sends it or a wrong clock has left it.
    let now_ms = node.clock().wall_ms();
    let created_ms = created_ms.clamp(0, now_ms.max(0));
    if (created_ms..=now_ms).contains(&began_ms(node)) {
        return Ok(());
    }
    turn.write(vec![cluster_record(&node.catalog(), PROPERTY, created_ms.to_string())]).await
}
