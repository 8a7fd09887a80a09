//! The periodic work of a secured node: it reads users and files again, and writes the audit log.

use std::{sync::Arc, time::Duration};

use tokio::{task::spawn_blocking, time::sleep};

use super::{SecurityConfig, Users, open_access, secured};
use crate::Node;

const USERS_EVERY: Duration = Duration::from_millis(100);
const AUDIT_EVERY: Duration = Duration::from_secs(1);
const FILES_EVERY: Duration = Duration::from_mins(1);
/// How long a start or a reload waits for the record that the cluster is secured.
const STORE_TIME_MAX: Duration = Duration::from_secs(2);

/// Runs until it is dropped. Does nothing while the node has no cluster key.
pub(crate) async fn run(node: Arc<Node>) {
    node.security().gets_key().await;
    let users = async {
        loop {
            let _shards_are_not_open_yet = Users::refresh(&node).is_err();
            sleep(USERS_EVERY).await;
        }
    };
    let audit = async {
        loop {
            sleep(AUDIT_EVERY).await;
            write_events(&node, false).await;
        }
    };
    let files = async {
        loop {
            sleep(FILES_EVERY).await;
            reload(&node, None).await;
        }
    };
    tokio::join!(users, audit, files);
}

/// Reads the users and quotas before a node starts to serve. The last periodic read may have seen a partly replayed log.
pub(crate) async fn read_users(node: &Arc<Node>) {
    warn_if_open(node);
    if node.security().keys().is_some() {
        let _read_again_soon = Users::refresh(node).is_err();
        store_secured(node).await;
    }
}

/// Logs a warning if the node admits callers without credentials, although it has a key.
pub(crate) fn warn_if_open(node: &Node) {
    if let Some(warning) = open_access(node) {
        tracing::warn!(hint = warning.hint, "{}", warning.message);
    }
}

/// Records at once that the cluster is secured. A task repeats a failed attempt, and reports it.
async fn store_secured(node: &Arc<Node>) {
    let _or_later = tokio::time::timeout(STORE_TIME_MAX, secured::store(node)).await;
}

/// Writes all remaining lines of the audit log, when the node stops.
pub(crate) async fn write_audit_log(node: &Node) {
    write_events(node, true).await;
}

async fn write_events(node: &Node, is_last: bool) {
    // A new data directory must stay empty until the node has claimed it.
    if node.identity().is_some() {
        let (security, id) = (Arc::clone(node.security()), node.node_id());
        let _stopped = spawn_blocking(move || security.write_audit_log(id, is_last)).await;
    }
}

/// Applies new settings, or reads the files of the present ones again.
pub(crate) async fn reload(node: &Arc<Node>, config: Option<SecurityConfig>) {
    let security = Arc::clone(node.security());
    if let Ok(Err(error)) = spawn_blocking(move || security.load(config)).await {
        tracing::error!(%error, "security settings not reloaded: the previous ones stay");
    }
    store_secured(node).await;
}
