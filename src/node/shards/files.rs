//! The directories of a node's replicas: created at the first start, opened at every one, removed when replaced.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use prkdb_storage::{
    ShardOptions, TOMBSTONE_GRACE_MS,
    clock::OsRng,
    dir::{DataDir, Note, ReplicaDir},
    disk::{Access, Disk},
    kv::window::PRODUCER_BYTES_MAX,
    log::options::{SEGMENT_BYTES_MAX_METADATA, TAIL_CACHE_BYTES},
};
use tracing::{info, warn};

use super::recovery::{Found, Loss, Open, Site};
use crate::{Config, Node, NodeError, threads::off_runtime};

/// The prefix of a replica's directory while it is deleted, so that no start finds a part of it.
const REMOVED: &str = "removed-";
/// The prefix of a replica's directory that a recovery has given up. Only the operator deletes it.
const GIVEN_UP: &str = "given-up-";

fn paths_in(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, NodeError> {
    let names = disk.list(dir).map_err(NodeError::io("list", dir))?;
    Ok(names.iter().map(|name| dir.join(name)).collect())
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn is_quarantined(path: &Path) -> bool {
    name_of(path).contains(".quarantine-")
}

/// Returns the files in a replica's directory that a start or a repair has set aside.
pub(crate) fn quarantined_in(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, NodeError> {
    Ok(paths_in(disk, dir)?.into_iter().filter(|path| is_quarantined(path)).collect())
}

/// Returns the paths in a data directory that may contain records, other than the logs of the replicas in `running`.
pub(crate) fn with_other_records(
    disk: &dyn Disk,
    data_dir: &Path,
    running: &[PathBuf],
) -> Result<Vec<PathBuf>, NodeError> {
    let mut found = paths_in(disk, data_dir)?;
    found.retain(|path| {
        is_quarantined(path)
            || [REMOVED, GIVEN_UP, ReplicaDir::INCOMING]
                .iter()
                .any(|it| name_of(path).starts_with(it))
    });
    for replica in ReplicaDir::list(disk, data_dir)? {
        if running.iter().any(|path| path == replica.path()) {
            found.extend(quarantined_in(disk, replica.path())?);
        } else {
            found.push(replica.path().to_owned());
        }
    }
    Ok(found)
}

/// Works on the logs of a data directory, on a thread that may block.
pub(crate) async fn on_site<T: Send + 'static>(
    node: &Arc<Node>,
    directory: &Arc<DataDir>,
    work: impl FnOnce(&mut Site<'_>) -> Result<T, NodeError> + Send + 'static,
) -> Result<T, NodeError> {
    let (node, directory) = (Arc::clone(node), Arc::clone(directory));
    let run = move || {
        work(&mut Site {
            disk: Arc::clone(&node.disk),
            path: directory.path(),
            first_id: directory.identity().replica(),
            options: &|number| shard_options(node.config(), node.cluster_id(), number),
            clock: node.clock(),
            rng: &mut random(directory.path())?,
            trusts_log: node.config().trusts_log,
            is_copy: node.is_copy(),
        })
    };
    off_runtime("open", run).await?
}

/// Returns whether the first start has ended: it creates the directory of the metadata shard last, and writes no log
/// before.
pub(crate) fn is_begun(disk: &dyn Disk, data_dir: &Path) -> Result<bool, NodeError> {
    for dir in ReplicaDir::list(disk, data_dir)? {
        if dir.shard() == 0
            || !disk.list(dir.path()).map_err(NodeError::io("list", dir.path()))?.is_empty()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Creates the directories of a first start.
pub(crate) fn create_shards(
    disk: &dyn Disk,
    data_dir: &Path,
    data_shards: u32,
) -> Result<(), NodeError> {
    for shard in (0..=data_shards).rev() {
        let dir = ReplicaDir::first(data_dir, shard);
        match disk.create_dir(dir.path()) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created.map_err(NodeError::io("create directory of shard", dir.path()))?,
        }
        disk.sync_dir(data_dir).map_err(NodeError::io("sync directory of shard", dir.path()))?;
    }
    Ok(())
}

/// Returns one replica of each shard in a directory.
///
/// # Errors
/// A shard is missing that every node has.
pub(crate) fn existing_shards(
    disk: &dyn Disk,
    data_dir: &Path,
) -> Result<Vec<ReplicaDir>, NodeError> {
    let dirs = ReplicaDir::list_current(disk, data_dir)?;
    let everywhere = if ReplicaDir::are_placed(disk, data_dir)? { 0..1 } else { 0..u32::MAX };
    match everywhere.zip(&dirs).find(|(expected, found)| *expected != found.shard()) {
        Some((lost, _)) => Err(Loss::missing(data_dir, lost).error),
        None => Ok(dirs),
    }
}

/// Returns how a shard's log is kept.
pub(crate) fn shard_options(config: &Config, cluster_id: [u8; 16], number: u32) -> ShardOptions {
    let largest = if number == 0 {
        config.segment_bytes.min(SEGMENT_BYTES_MAX_METADATA)
    } else {
        config.segment_bytes
    };
    ShardOptions {
        shard: number,
        cluster_id,
        segment_bytes_first: config.segment_bytes_first().min(largest),
        segment_bytes_max: largest,
        tail_cache_bytes: TAIL_CACHE_BYTES,
        producer_bytes_max: PRODUCER_BYTES_MAX,
        checkpoint_bytes: config.checkpoint_bytes,
        tombstone_grace_ms: TOMBSTONE_GRACE_MS,
    }
}

/// Logs and counts the recovery of a log.
pub(super) fn report_recovery(node: &Node, found: &Found<Open>) {
    let (shard, recovery) = (found.dir.shard(), &found.log.recovery);
    node.metrics().recovered(shard, found.took, recovery);
    info!(
        shard,
        entries = recovery.entries,
        bytes = recovery.read_bytes,
        checkpoint = recovery.checkpoint,
        checkpoint_bytes = recovery.checkpoint_bytes,
        ms = u64::try_from(found.took.as_millis()).unwrap_or(u64::MAX),
        "log recovered"
    );
    if recovery.cut_bytes > 0 || recovery.quarantined > 0 {
        warn!(
            shard,
            cut_bytes = recovery.cut_bytes,
            cut_entries = recovery.cut_entries,
            quarantined = recovery.quarantined,
            "cut a torn tail"
        );
    }
}

/// The bytes of the replicas of one shard in a data directory, with the parts of snapshots that they have received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// The replica that is being filled.
    pub(crate) new: u64,
    /// All others.
    pub(crate) old: u64,
    /// The largest of the others, without a snapshot.
    pub(crate) largest_old: u64,
}

pub(crate) fn sizes(
    disk: &dyn Disk,
    data_dir: &Path,
    shard: u32,
    filling: Option<&ReplicaDir>,
) -> Sizes {
    let size = |path: &Path| -> u64 {
        let names = disk.list(path).into_iter().flatten();
        names.filter_map(|name| disk.open(&path.join(name), Access::Read).ok()?.len().ok()).sum()
    };
    let (dirs, mut sizes) =
        (ReplicaDir::list(disk, data_dir).unwrap_or_default(), Sizes::default());
    for dir in dirs.iter().filter(|dir| dir.shard() == shard) {
        let (own, received) = (size(dir.path()), size(&dir.incoming()));
        if Some(dir) == filling {
            sizes.new = own + received;
        } else {
            sizes.old += own + received;
            sizes.largest_old = sizes.largest_old.max(own);
        }
    }
    sizes
}

/// Deletes the replicas of a shard, except a new one that has taken their place: that one loses its note.
pub(crate) fn remove_replicas(
    disk: &dyn Disk,
    data_dir: &Path,
    shard: u32,
    new: Option<&ReplicaDir>,
) -> Result<(), NodeError> {
    remove_other_replicas(disk, data_dir, shard, new)?;
    Ok(new.map_or(Ok(()), |new| new.erase(disk, Note::Filling))?)
}

/// Deletes the replicas of a shard, except one. After a power cut, each is whole or gone.
pub(crate) fn remove_other_replicas(
    disk: &dyn Disk,
    data_dir: &Path,
    shard: u32,
    new: Option<&ReplicaDir>,
) -> Result<(), NodeError> {
    let dirs = ReplicaDir::list(disk, data_dir)?;
    for old in dirs.iter().filter(|dir| dir.shard() == shard && Some(*dir) != new) {
        // It exists only after a snapshot that broke off.
        let _removed = disk.remove_dir_all(&old.incoming());
        disk.rename(old.path(), &old.sibling(REMOVED))
            .map_err(NodeError::io("remove", old.path()))?;
    }
    disk.sync_dir(data_dir).map_err(NodeError::io("sync", data_dir))?;
    remove_leftovers(disk, data_dir);
    Ok(())
}

/// Renames the replicas of a shard that do not run, so that the node neither opens nor deletes them.
pub(crate) fn set_aside(
    disk: &dyn Disk,
    data_dir: &Path,
    shard: u32,
    running: &[ReplicaDir],
) -> Result<(), NodeError> {
    let dirs = ReplicaDir::list(disk, data_dir)?;
    for old in dirs.iter().filter(|dir| dir.shard() == shard && !running.contains(dir)) {
        let aside = old.sibling(GIVEN_UP);
        disk.rename(old.path(), &aside).map_err(NodeError::io("set aside", old.path()))?;
        warn!(shard, path = %aside.display(), "recovery: the files of a replica that cannot run are set aside");
    }
    disk.sync_dir(data_dir).map_err(NodeError::io("sync", data_dir))
}

/// Deletes the files of replicas that were replaced.
pub(crate) fn remove_leftovers(disk: &dyn Disk, data_dir: &Path) {
    for name in disk.list(data_dir).unwrap_or_default() {
        let number = name.to_str().and_then(|name| name.strip_prefix(REMOVED)?.get(..10));
        if number.is_some_and(|number| number.parse::<u32>().is_ok())
            && let Err(error) = disk.remove_dir_all(&data_dir.join(&name))
        {
            warn!(dir = %name.display(), %error, "cannot delete a replica that was replaced");
        }
    }
}

/// Returns random numbers for the files of a directory.
pub(crate) fn random(path: &Path) -> Result<OsRng, NodeError> {
    OsRng::new().map_err(NodeError::io("generate random numbers for", path))
}
