//! Creates the first collection of a cluster, and finishes interrupted changes.

use std::{sync::Arc, time::Duration};

use prkdb_types::{CollectionName, CollectionSettings};
use tracing::warn;

use super::{Turn, create};
use crate::{Node, outcome::Failure};

/// Interval of checks of the catalogue.
const CATALOG_EVERY: Duration = Duration::from_secs(10);
/// Pause after a failed check of the catalogue.
const CATALOG_PAUSE: Duration = Duration::from_millis(100);
/// Interval of checks whether every shard has a leader.
const LEADER_PAUSE: Duration = Duration::from_millis(10);

/// Runs the catalogue's upkeep repeatedly while this node leads the metadata shard. That finishes
/// interrupted changes, which a starting node would wait for.
pub(crate) async fn keep(node: Arc<Node>) {
    let Ok(metadata) = node.shard(0) else { return };
    let mut leading = metadata.leading();
    loop {
        let Ok(term) = leading.wait_for(|term| *term != 0).await.map(|term| *term) else { return };
        while node.shards().numbers().any(|shard| node.leader_of_shard(shard).is_none()) {
            tokio::time::sleep(LEADER_PAUSE).await;
        }
        match reconcile(&node).await {
            Ok(()) => {
                let other_term = leading.wait_for(|now| *now != term);
                if matches!(tokio::time::timeout(CATALOG_EVERY, other_term).await, Ok(Err(_))) {
                    return;
                }
            }
            Err(failure) => {
                warn!(%failure, "cannot update the catalogue; will retry");
                tokio::time::sleep(CATALOG_PAUSE).await;
            }
        }
    }
}

/// Creates the collection `default` in a new cluster, and makes the shards match the catalogue.
async fn reconcile(node: &Arc<Node>) -> Result<(), Failure> {
    if node.catalog().collections.is_empty() {
        let settings = CollectionSettings {
            partitioner: node.config().partitioner,
            ..CollectionSettings::with_partitions(node.config().partitions)
        };
        settings.check().map_err(|error| Failure::new(error.code(), error.to_string()))?;
        create(node, CollectionName::default_name(), settings).await?;
    }
    let turn = Turn::take(node).await?;
    for row in node.catalog().collections.values() {
        turn.update_shards(row).await?;
    }
    Ok(())
}
