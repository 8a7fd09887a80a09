//! The time of the cluster's newest complete backup. It is in the catalogue, so it outlives restarts and leaders.

use prkdb_types::command::CollectionProperties;

use crate::{
    Node,
    catalog::{Turn, levels::LEVEL_OF_PROPERTIES},
    outcome::Failure,
};

/// The properties of the collection id that is never assigned belong to the cluster.
const CLUSTER_ROW: u32 = 0;
const PROPERTY: &str = "last_backup_ms";

/// Returns when the newest complete backup began, in milliseconds since 1970; 0 without one.
pub(crate) fn began_ms(node: &Node) -> i64 {
    let catalog = node.catalog();
    let stored = catalog.properties.get(&CLUSTER_ROW).and_then(|row| row.get(PROPERTY));
    stored.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Notes a complete backup, unless a newer one is known.
///
/// # Errors
/// [`prkdb_types::ErrorCode::NotLeader`], and the errors of the write.
pub async fn note(node: &Node, created_ms: i64) -> Result<(), Failure> {
    let turn = Turn::take(node).await?;
    Box::pin(node.cluster().require_level(&turn, LEVEL_OF_PROPERTIES, "the time of a backup"))
        .await?;
    // A time in the future would silence the alert, whether a caller sends it or a wrong clock has left it.
    let now_ms = node.clock().wall_ms();
    let created_ms = created_ms.clamp(0, now_ms.max(0));
    if (created_ms..=now_ms).contains(&began_ms(node)) {
        return Ok(());
    }
    let mut properties = node.catalog().properties.get(&CLUSTER_ROW).cloned().unwrap_or_default();
    properties.insert(PROPERTY.to_owned(), created_ms.to_string());
    turn.write(vec![CollectionProperties { collection: CLUSTER_ROW, properties }.into_record()])
        .await
}
