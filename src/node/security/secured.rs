//! Keeps a node without a cluster key from serving data that has required credentials.
//!
//! The catalogue records that fact, so backups, archives and standbys carry it.

use std::{sync::Arc, time::Duration};

use prkdb_storage::kv::catalog::Catalog;
use prkdb_types::ErrorCode;

use crate::{
    Node, NodeError,
    catalog::{Turn, to_the_end},
    core::Phase,
    fatal::Fatal,
    outcome::Failure,
    rows::{cluster_property, cluster_record},
    tasks::{Next, Task, Tasks},
};

/// The property of a cluster whose leader has required credentials.
const PROPERTY: &str = "secured";
/// The shortest time between two checks of the catalogue.
const PAUSE: Duration = Duration::from_millis(100);

fn is_stored(catalog: &Catalog) -> bool {
    cluster_property(catalog, PROPERTY).is_some()
}

fn is_open_by_default(node: &Node) -> bool {
    node.security().keys().is_none() && !node.config().security.allow_insecure
}

/// Refuses to run without a cluster key if the data is secured.
///
/// Users prove that too, in the data of older releases. They do not stop a node that is already serving, because they are created
/// while a cluster is being secured one node at a time.
///
/// # Errors
/// [`NodeError::Config`], unless the configuration allows callers without credentials.
pub(crate) fn check_key(node: &Node, catalog: &Catalog) -> Result<(), NodeError> {
    let has_users = node.phase() == Phase::Replaying && catalog.has_had_users();
    if !(is_open_by_default(node) && (is_stored(catalog) || has_users)) {
        return Ok(());
    }
    Err(NodeError::Config {
        problems: vec![format!(
            "refusing to run without a cluster key: the data in {} was secured with a key",
            node.config().data_dir.display()
        )],
        hint: "pass --cluster-key FILE, which may be a new key from prkdb auth init; or --allow-insecure, which gives full access without credentials",
    })
}

/// Refuses a backup at a starting node without a cluster key, unless its catalogue shows that the data is not secured.
///
/// # Errors
/// [`ErrorCode::Replaying`].
pub fn check_backup(node: &Node) -> Result<(), Failure> {
    if node.phase() != Phase::Replaying || !is_open_by_default(node) {
        return Ok(());
    }
    let (metadata, repairs) = (node.shard(0)?, &node.cluster().repairs);
    // An emptied node only passes on the replicas of other nodes, which make this check themselves.
    let is_emptied = node.shards().local().all(|it| repairs.is_filling(&it));
    if (is_emptied || !repairs.is_filling(&metadata)) && check_key(node, &node.catalog()).is_ok() {
        return Ok(());
    }
    let message =
        "this node has no cluster key, and cannot tell from shard 0 that its data is not secured";
    Err(Failure::new(ErrorCode::Replaying, message)
        .with_hint("back up another node, or restart this node with --cluster-key FILE"))
}

/// Records that the cluster is secured, if this node leads shard 0 and requires credentials.
pub(super) async fn store(node: &Arc<Node>) -> Result<(), Failure> {
    let is_due = node.security().needs_credentials() && node.check_leads(0).is_ok();
    if !is_due || is_stored(&node.catalog()) {
        return Ok(());
    }
    let node = Arc::clone(node);
    to_the_end(async move {
        let turn = Turn::take(&node).await?;
        turn.write(vec![cluster_record(&node.catalog(), PROPERTY, "true".to_owned())]).await
    })
    .await
}

/// Stores the property as soon as it is due, and ends a node without a key when it arrives.
pub(crate) fn keep(tasks: &mut Tasks, fatal: Fatal) {
    tasks.repeat(Task::new("record that the cluster is secured", PAUSE), fatal, |node, fatal| {
        Box::pin(async move {
            if let Err(error) = check_key(node, &node.catalog()) {
                fatal.raise(error);
                return Ok(Next::Never);
            }
            if node.phase() == Phase::Serving {
                store(node).await?;
            }
            Ok(Next::Change)
        })
    });
}
