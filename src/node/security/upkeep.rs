//! The periodic work of a secured node: it reads users and files again, and writes the audit log.

use std::{sync::Arc, time::Duration};

use tokio::{task::spawn_blocking, time::sleep};

use super::{SecurityConfig, Users, marker, open_access, users_without_key};
use crate::Node;

const USERS_EVERY: Duration = Duration::from_millis(100);
const AUDIT_EVERY: Duration = Duration::from_secs(1);
const FILES_EVERY: Duration = Duration::from_mins(1);

/// Runs until it is dropped. Does nothing while the node has no cluster key.
pub(crate) async fn run(node: Arc<Node>) {
    node.security().gets_key().await;
    let users = async {
        loop {
            let _shards_are_not_open_yet = Users::refresh(&node).is_err();
            sleep(USERS_EVERY).await;
        }
    };
    // This loop can wait for a quorum, which must not delay revocations.
    let marking = async {
        loop {
            sleep(USERS_EVERY).await;
            marker::update(&node).await;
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
    tokio::join!(users, marking, audit, files);
}

/// Reads the users and quotas before a node starts to serve. The last periodic read may have seen a partly replayed log.
pub(crate) async fn read_users(node: &Arc<Node>) {
    warn_if_open(node);
    mark_if_secured(node).await;
}

/// Logs a warning if the node admits callers without credentials, although it has users or has had a key.
pub(crate) fn warn_if_open(node: &Node) {
    if let Some(warning) = users_without_key(node).or_else(|| open_access(node)) {
        tracing::warn!(hint = warning.hint, "{}", warning.message);
    }
}

/// Reads the users of a node that has a key, and marks its data directory if there are any.
pub(crate) async fn mark_if_secured(node: &Arc<Node>) {
    let has_key = node.security().keys().is_some();
    if has_key && Users::refresh(node).is_ok_and(|users| !users.by_name.is_empty()) {
        marker::update(node).await;
    }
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
    let is_first_key = node.security().keys().is_none()
        && config.as_ref().is_some_and(|it| it.cluster_key.is_some());
    // A node that has not claimed its data directory yet records the key when it does.
    if is_first_key && node.identity().is_some() {
        marker::record_key(node).await;
    }
    let security = Arc::clone(node.security());
    if let Ok(Err(error)) = spawn_blocking(move || security.load(config)).await {
        tracing::error!(%error, "security settings not reloaded: the previous ones stay");
    }
}
