//! Opens, locks and identifies the data directory of a node.

use std::{io, path::Path, time::Duration};

use prkdb_storage::{
    dir::{self, ClusterId, DataDir, DirError, Kind, Wanted},
    disk::{Disk, Privacy, RealDisk},
};
use tracing::warn;

use crate::{Config, Node, NodeError, shards::files::random};

/// How often the lock of a process that is ending is tried again, and the pause between.
const LOCK_TRIES: u32 = 100;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// Returns the required identity of the directory. A new one starts its own cluster, unless a
/// cluster and a node id are given.
pub(super) fn wanted(config: &Config, joined: Option<(ClusterId, u64)>) -> Wanted {
    let node_id = joined.map_or(config.node_id, |(_, node_id)| node_id);
    Wanted { kind: Kind::Node, node_id, cluster_id: joined.map(|(cluster_id, _)| cluster_id) }
}

/// Returns the id of the node that a directory belongs to, whether it runs or not. `None` if there is none, or it
/// cannot be read: opening the directory reports the reason.
pub fn owner(path: &Path) -> Option<u64> {
    let opened = dir::OfflineDir::open(&RealDisk, path, dir::Use::ReadLive).ok()?;
    let identity = opened.identity();
    (identity.kind == Kind::Node).then_some(identity.node_id)
}

/// Opens and locks the data directory. Waits for a process that was killed to release it.
pub(crate) async fn open_directory(
    node: &Node,
    joined: Option<(ClusterId, u64)>,
) -> Result<DataDir, NodeError> {
    for _ in 0..LOCK_TRIES {
        match try_open_directory(node, joined) {
            Err(NodeError::Directory(DirError::Locked { holder, .. })) if holder.is_ending() => {
                tokio::time::sleep(LOCK_PAUSE).await;
            }
            opened => return opened,
        }
    }
    try_open_directory(node, joined)
}

/// Opens and locks the data directory, or names the process that holds it.
pub(crate) fn try_open_directory(
    node: &Node,
    joined: Option<(ClusterId, u64)>,
) -> Result<DataDir, NodeError> {
    let (config, clock) = (node.config(), node.clock());
    let path = &config.data_dir;
    if config.creates_parent {
        create_parent(node.disk(), path)?;
    }
    let directory =
        DataDir::open(node.disk(), path, &wanted(config, joined), clock, &mut random(path)?)?;
    let dir = config.data_dir.display();
    match directory.privacy() {
        Privacy::WasPrivate => {}
        Privacy::Tightened => warn!(%dir, "directory was open to others: made private"),
        // Such as a volume that belongs to a group; the files in it are private.
        Privacy::Shared => {
            warn!(%dir, "others may enter the directory, which belongs to another user");
        }
    }
    Ok(directory)
}

/// Creates the parent of a data directory, if it is missing.
fn create_parent(disk: &dyn Disk, path: &Path) -> Result<(), NodeError> {
    let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) else {
        return Ok(());
    };
    let failed = |action| move |source| NodeError::Io { action, path: parent.into(), source };
    match disk.create_dir(parent) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => {
            created.map_err(failed("create"))?;
            let above = parent.parent().filter(|above| !above.as_os_str().is_empty());
            disk.sync_dir(above.unwrap_or(Path::new("."))).map_err(failed("sync the name of"))
        }
    }
}
