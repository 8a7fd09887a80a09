//! Creates the first collection of a cluster, finishes interrupted changes, and announces renames.

use std::{future::ready, sync::Arc, time::Duration};

use prkdb_storage::kv::catalog::CollectionEntry;
use prkdb_types::{CollectionName, CollectionSettings};
use tokio::sync::watch;
use tracing::warn;

use super::{Turn, create, forget::forget_dropped};
use crate::{
    Node,
    outcome::Failure,
    tasks::{Next, Task, Tasks},
};

/// Interval of checks of the catalogue.
const CATALOG_EVERY: Duration = Duration::from_secs(10);
/// Pause after a failed check of the catalogue.
const CATALOG_PAUSE: Duration = Duration::from_millis(100);
/// The same pause, if a shard has no leader.
const LEADERLESS_PAUSE: Duration = Duration::from_millis(500);
/// Interval of checks whether every shard has a leader.
const LEADER_PAUSE: Duration = Duration::from_millis(10);

/// Runs the catalogue's upkeep repeatedly while this node leads the metadata shard. That finishes
/// interrupted changes, which a starting node would wait for.
pub(crate) async fn keep(node: Arc<Node>) {
    // A repair stops the replica after another has taken its place.
    while let Some(metadata) = node.shards().get(0).filter(|metadata| !metadata.is_stopped()) {
        keep_with(&node, metadata.leading()).await;
        tokio::time::sleep(CATALOG_PAUSE).await;
    }
}

/// As [`keep`], until the replica stops whose terms `leading` has.
async fn keep_with(node: &Arc<Node>, mut leading: watch::Receiver<u64>) {
    loop {
        let Ok(term) = leading.wait_for(|term| *term != 0).await.map(|term| *term) else { return };
        while node.is_recovering()
            || !super::level_gate::has_previous_level(node)
            || node.shards().numbers_everywhere().any(|shard| node.leader_of_shard(shard).is_none())
        {
            tokio::time::sleep(LEADER_PAUSE).await;
        }
        match reconcile(node).await {
            Ok(()) => {
                let other_term = leading.wait_for(|now| *now != term);
                if matches!(tokio::time::timeout(CATALOG_EVERY, other_term).await, Ok(Err(_))) {
                    return;
                }
            }
            Err(failure) => {
                // A shard on other nodes may lack its leader for long, and `status` says so.
                if node.shards().numbers().any(|shard| node.leader_of_shard(shard).is_none()) {
                    tokio::time::sleep(LEADERLESS_PAUSE).await;
                    continue;
                }
                warn!(%failure, "cannot update the catalogue; will retry");
                tokio::time::sleep(CATALOG_PAUSE).await;
            }
        }
    }
}

/// Creates the collection `default` in a new cluster, makes the shards match the catalogue, and forgets dropped rows.
async fn reconcile(node: &Arc<Node>) -> Result<(), Failure> {
    if node.catalog().collections.is_empty() {
        let settings = CollectionSettings {
            partitioner: node.config().partitioner,
            ..CollectionSettings::with_partitions(node.config().partitions)
        };
        settings.check().map_err(|error| Failure::new(error.code(), error.to_string()))?;
        create(node, CollectionName::default_name(), settings).await?;
    }
    node.confirmed_rows.follow(&node.catalog());
    let mut turn = Turn::take(node).await?;
    turn.finish_changes().await?;
    forget_dropped(node, &turn).await
}

/// Makes open streams check their collection after each rename.
pub(crate) fn announce_renames(tasks: &mut Tasks) {
    // Without a pause: a stream may have lost its right.
    let (task, known) = (Task::new("announce renames", Duration::ZERO), tasks.owner.catalog());
    tasks.repeat(task, known, |node, known| {
        let catalog = node.catalog();
        let is_renamed = |(id, row): &(u32, CollectionEntry)| {
            known.collections.get(id).is_some_and(|before| before.name != row.name)
        };
        if catalog.collections.unshared(&known.collections).any(is_renamed) {
            node.security().check_streams_again();
        }
        *known = catalog;
        Box::pin(ready(Ok(Next::Change)))
    });
}
