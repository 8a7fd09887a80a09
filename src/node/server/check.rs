//! Reading a data directory without changing anything.
//!
//! Checks identity, lock and fence, and validates every log as a start does. Unlike a start, it also reads
//! the entries before the checkpoint.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use prkdb_storage::{
    LogRead, Shard, StorageError,
    clock::{Clock as _, SystemClock},
    dir::{DataDir, DirError, Holder, ReplicaDir},
    disk::{Disk, ReadOnlyDisk, RealDisk},
    log::{
        Damaged,
        inspect::{LogOwner, damaged},
    },
};

use super::directory;
use crate::{Config, NodeError, cluster, fence, raft::membership_from_bytes, shards::files};

/// The result of a check.
#[derive(Debug)]
pub enum Checked {
    /// There is no data yet.
    New,
    /// Every log was read.
    Read(Vec<CheckedLog>),
    /// A running node uses the directory; its logs were not read.
    InUse(Holder),
}

/// The log of a shard.
#[derive(Debug)]
pub struct CheckedLog {
    /// The shard.
    pub shard: u32,
    /// The amount read; nothing for a log that a start refuses.
    pub read: LogRead,
    /// Each damaged place: its file, position and content.
    pub damaged: Vec<String>,
    /// Why a start refuses it, if it does.
    pub refused: Option<NodeError>,
}

/// Checks configuration and data directory.
///
/// # Errors
/// The errors of a start, except for a directory in use, damaged logs, and those of [`check_fence`].
pub fn check(config: &Config) -> Result<Checked, NodeError> {
    config.check()?;
    config.security.check_files()?;
    let parent = config.data_dir.parent().unwrap_or(Path::new("."));
    if config.creates_parent && !RealDisk.exists(parent).unwrap_or(true) {
        return Ok(Checked::New);
    }
    let identity =
        match DataDir::inspect(&RealDisk, &config.data_dir, &directory::wanted(config, None)) {
            Ok(None) => return Ok(Checked::New),
            Ok(Some(identity)) => identity,
            Err(DirError::Locked { holder, .. }) => return Ok(Checked::InUse(holder)),
            Err(error) => return Err(error.into()),
        };
    let disk = config.file_pool().disk(Arc::new(ReadOnlyDisk::new(Arc::new(RealDisk))));
    let dirs = files::existing_shards(&RealDisk, &config.data_dir)?;
    let logs = dirs
        .iter()
        .map(|dir| check_log(config, &disk, (identity.cluster_id.0, identity.node_id), dir));
    Ok(Checked::Read(logs.collect::<Result<_, _>>()?))
}

/// Checks the fence files of a data directory, even if a node is using it.
///
/// # Errors
/// The errors of a start if the fence is damaged, or if a recovery has declared the node lost.
pub fn check_fence(data_dir: &Path) -> Result<(), NodeError> {
    let Some(node_id) = directory::owner(data_dir) else { return Ok(()) };
    fence::read_stored(&RealDisk, data_dir, node_id).map(drop)
}

fn check_log(
    config: &Config,
    disk: &Arc<dyn Disk>,
    (cluster_id, node_id): ([u8; 16], u64),
    replica: &ReplicaDir,
) -> Result<CheckedLog, NodeError> {
    let (shard, dir) = (replica.shard(), replica.path());
    let options = files::shard_options(config, cluster_id, shard);
    let (rng, now_ms) = (&mut files::random(dir)?, SystemClock::new().wall_ms());
    // The clones count references.
    match Shard::judge(Arc::clone(disk), dir, &options, rng, now_ms) {
        Ok(judged) if judged.is_empty() && replica.must_have_entries(disk.as_ref())? => {
            Err(NodeError::Shard { shard, source: replica.lost_log() })
        }
        Ok(judged) => {
            if let Some(membership) = judged.membership().filter(|_| shard == 0) {
                check_address(config, (cluster_id, node_id), membership)?;
            }
            let (read, damaged) = judged.read_for_damage();
            Ok(CheckedLog { shard, read, damaged: named(damaged), refused: None })
        }
        Err(source @ StorageError::Corrupt { .. }) => {
            let damaged = damaged(disk, dir, LogOwner { shard, cluster_id })
                .map_err(|source| NodeError::Shard { shard, source })?;
            let refused = Some(NodeError::Shard { shard, source });
            let damaged = named(damaged);
            Ok(CheckedLog { shard, read: LogRead::default(), damaged, refused })
        }
        Err(source) => Err(NodeError::Shard { shard, source }),
    }
}

/// Checks the advertised address against the membership of shard 0, as a start does.
fn check_address(
    config: &Config,
    (cluster_id, node_id): ([u8; 16], u64),
    membership: &bytes::Bytes,
) -> Result<(), NodeError> {
    if prkdb_proto::membership::is_of_other(membership, cluster_id) {
        return Ok(());
    }
    let Ok(members) = membership_from_bytes(membership) else { return Ok(()) };
    let (own, others): (Vec<_>, Vec<_>) =
        members.nodes().map(|(_, member)| member).partition(|it| it.node_id == node_id);
    let others: Vec<String> = others.iter().map(|it| it.address.clone()).collect();
    own.first().map_or(Ok(()), |own| cluster::check_advertised(config, &own.address, &others))
}

fn named(damaged: Vec<(PathBuf, Damaged)>) -> Vec<String> {
    damaged.into_iter().map(|(path, place)| format!("{}: {place}", path.display())).collect()
}
