//! The empty file `SECURED`, which keeps a node that has users from starting without its cluster key.
//!
//! The users themselves cannot serve this purpose: they are known only after the log was replayed, and a restored backup
//! has users but may start without a key.
//!
//! A node stores its first user before it can create that file, and may crash in between. It therefore creates the file `KEYED`
//! before it uses a key. With `KEYED` alone, a start without a key is refused once the log turns out to have users.
//! Version 0.1.6 wrote neither file, but only a node with a key writes an audit log, so that file counts as `KEYED`.

use std::{
    io,
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use prkdb_storage::disk::Disk;
use tokio::task::spawn_blocking;

use super::Users;
use crate::{Config, Node, NodeError};

const NAME: &str = "SECURED";
const KEYED: &str = "KEYED";
/// The default path of the audit log in version 0.1.6.
const AUDIT_LOG: &str = "audit.log";

/// What a running node knows about its file.
#[derive(Debug, Default)]
pub(super) struct Marker {
    /// `None` until the node has durably created or removed the file.
    is_present: Option<bool>,
    has_failed: bool,
}

/// Refuses to serve a secured data directory without a cluster key.
///
/// # Errors
/// [`NodeError::Config`], unless the configuration allows callers without credentials.
pub fn check_key(disk: &dyn Disk, config: &Config) -> Result<(), NodeError> {
    require_key_if_exists(disk, config, NAME)
}

/// As [`check_key`], for a node that has replayed its log and does not serve yet.
pub(crate) fn check_key_after_replay(node: &Node) -> Result<(), NodeError> {
    node.security().was_keyed.fetch_or(is_keyed(node), Relaxed);
    if node.security().keys().is_some() || !Users::are_stored(node) {
        return Ok(());
    }
    require_key_if_exists(node.disk(), node.config(), KEYED)?;
    require_key_if_exists(node.disk(), node.config(), AUDIT_LOG)
}

/// Returns a warning if the node has no key although it had one. Only a replay of the log shows whether it needs that key.
pub fn missing_key(disk: &dyn Disk, config: &Config) -> Option<&'static str> {
    let had_key = |name: &&str| require_key_if_exists(disk, config, name).is_err();
    [KEYED, AUDIT_LOG].iter().any(had_key).then_some(
        "this data directory was used with a cluster key: if it has users or secured peers, pass --cluster-key",
    )
}

/// Returns whether the node has run with a cluster key. `status` calls this, and must respond while the disk hangs, so the
/// file is only looked for if it has existed.
pub(super) fn has_had_key(node: &Node) -> bool {
    node.security().was_keyed.load(Relaxed) && is_keyed(node)
}

fn is_keyed(node: &Node) -> bool {
    node.disk().exists(&node.config().data_dir.join(KEYED)).unwrap_or(false)
}

fn require_key_if_exists(disk: &dyn Disk, config: &Config, name: &str) -> Result<(), NodeError> {
    if config.security.cluster_key.is_some() || config.security.allow_insecure {
        return Ok(());
    }
    let path = config.data_dir.join(name);
    match disk.exists(&path) {
        Ok(false) => Ok(()),
        Ok(true) => Err(NodeError::Config {
            problems: vec![format!(
                "refusing to start without a cluster key: {} has users, and was secured with a key",
                config.data_dir.display()
            )],
            hint: "pass --cluster-key FILE; or --allow-insecure, which gives full access without credentials",
        }),
        // Opening the data directory fails too, with a better explanation.
        Err(_) if disk.list(&config.data_dir).is_err() => Ok(()),
        Err(source) => Err(NodeError::Io { action: "look for", path, source }),
    }
}

/// Creates the file `KEYED`. A failure does not stop the node, which must also start with a full disk.
pub(crate) async fn record_key(node: &Arc<Node>) {
    node.security().was_keyed.store(true, Relaxed);
    let node = Arc::clone(node);
    let _stopped = spawn_blocking(move || {
        let data_dir = &node.config().data_dir;
        if let Err(error) = store(node.disk(), data_dir, KEYED, true) {
            let path = data_dir.join(KEYED);
            tracing::error!(%error, path = %path.display(), "cannot record that this node has a cluster key");
        }
    })
    .await;
}

/// Creates the file if the node has a key and users, and removes it if the node has a key and no users. After a failure, the
/// next call tries again.
pub(super) async fn update(node: &Arc<Node>) {
    let security = node.security();
    let has_users = || !security.users().by_name.is_empty();
    let is_needed = has_users();
    if security.keys().is_none() || security.marker.lock().await.is_present == Some(is_needed) {
        return;
    }
    // A replica that is replaying its log, or is being rebuilt, may not have the users yet.
    if !is_needed && Users::latest(node).await.is_err() {
        return;
    }
    let mut marker = Arc::clone(&security.marker).lock_owned().await;
    if has_users() != is_needed {
        return;
    }
    let node = Arc::clone(node);
    let _stopped = spawn_blocking(move || {
        let data_dir = &node.config().data_dir;
        let stored = store(node.disk(), data_dir, NAME, is_needed);
        if let (Err(error), false) = (&stored, marker.has_failed) {
            let path = data_dir.join(NAME);
            tracing::error!(%error, path = %path.display(), "cannot record whether this node needs its cluster key; will retry");
        }
        marker.has_failed = stored.is_err();
        marker.is_present = stored.is_ok().then_some(is_needed);
    })
    .await;
}

fn store(disk: &dyn Disk, data_dir: &Path, name: &str, is_needed: bool) -> io::Result<()> {
    let path = data_dir.join(name);
    match (disk.exists(&path)?, is_needed) {
        (false, false) => return Ok(()),
        (false, true) => disk.create(&path)?.sync_all()?,
        (true, false) => disk.remove(&path)?,
        // The process that created the file may have been killed before its sync.
        (true, true) => {}
    }
    disk.sync_dir(data_dir)
}
