//! A data directory that is inspected or repaired while no node runs on it.
//!
//! Reading takes a shared lock and writes nothing, not even the holder's name. Changing takes the exclusive lock, as a
//! node does.

use std::{
    io::{self, IoSlice},
    path::{Path, PathBuf},
};

use super::{
    CLOCK, DirError, Holder, Identity, Kind, LAST_RUN, Note, ReplicaDir, StartRequest, check_ours,
    io_error, lock, lock::Lock, names, replica::STARTED, sync_name,
};
use crate::disk::{Access, Disk};

/// The small files beside the identity that restrict what a node may do. The node writes the last two during a recovery.
const STATE_FILES: [&str; 7] = [
    STARTED,
    StartRequest::Gap.file_name(),
    StartRequest::DropUsers.file_name(),
    CLOCK,
    LAST_RUN,
    "FENCE",
    "FENCED",
];

/// The purpose for which a directory is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// To be read; no node may start meanwhile.
    Read,
    /// To be read whether a node runs or not: the files may change meanwhile.
    ReadLive,
    /// To be changed.
    Change,
}

/// A data directory and its identity.
#[derive(Debug)]
pub struct OfflineDir {
    path: PathBuf,
    identity: Identity,
    holder: Option<Holder>,
    replicas: Vec<ReplicaDir>,
    is_placed: bool,
    /// Never read.
    _lock: Option<Lock>,
}

impl OfflineDir {
    /// Opens a directory that has an identity.
    ///
    /// # Errors
    /// `Locked` if a process uses it; `WrongDirectory` if it is not ours; `NewerFormat`, `Corrupt`; `Io` for everything
    /// else, a missing directory or identity too.
    pub fn open(disk: &dyn Disk, path: &Path, usage: Use) -> Result<Self, DirError> {
        check_ours(path, &names(disk, path)?)?;
        let identity = Identity::read(disk, path)?;
        let (lock, holder) = match usage {
            Use::Read => (lock::share(disk, path)?, None),
            Use::ReadLive => (None, lock::holder(disk, path)?),
            Use::Change => (Some(lock::lock(disk, path)?), None),
        };
        let replicas = ReplicaDir::list_current(disk, path)?;
        let is_placed = ReplicaDir::are_placed(disk, path)?;
        Ok(Self { path: path.into(), identity, holder, replicas, is_placed, _lock: lock })
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the process that runs on it; only of a directory opened for [`Use::ReadLive`].
    pub fn holder(&self) -> Option<&Holder> {
        self.holder.as_ref()
    }

    /// Completes a copy of the logs: adds the notes of the replicas, the state files, and last the identity.
    ///
    /// # Errors
    /// `Io`.
    pub fn copy_identity(&self, disk: &dyn Disk, to: &Path) -> Result<(), DirError> {
        for replica in &self.replicas {
            let copy = self.replica_in(to, replica.shard());
            for name in Note::ALL.map(Note::file_name) {
                copy_if_present(disk, &replica.path().join(name), &copy.path().join(name))?;
            }
        }
        for name in STATE_FILES {
            copy_if_present(disk, &self.path.join(name), &to.join(name))?;
        }
        if self.is_placed {
            ReplicaDir::mark_placed(disk, to)?;
        }
        self.identity.write(disk, to)
    }

    /// Records that a shard's log loses acknowledged entries, in this data directory or in its copy. Call it before the truncation.
    ///
    /// # Errors
    /// `Io`.
    pub fn mark_truncated(
        &self,
        disk: &dyn Disk,
        data_dir: &Path,
        shard: u32,
    ) -> Result<(), DirError> {
        let replica = self.replica_in(data_dir, shard);
        if self.identity.kind == Kind::Node {
            replica.write(disk, Note::CutTail, "")?;
        }
        replica.write(disk, Note::Truncated, "")
    }

    /// Returns whether the directory has only some of its cluster's data shards.
    pub fn is_placed(&self) -> bool {
        self.is_placed
    }

    /// Returns the numbers of the shards that have a directory, in order.
    pub fn shards(&self) -> Vec<u32> {
        self.replicas.iter().map(ReplicaDir::shard).collect()
    }

    /// Returns the directory of a shard's log. During a repair, that is the old one.
    pub fn shard_path(&self, shard: u32) -> PathBuf {
        self.replica(shard).path().to_owned()
    }

    /// Returns the replica at [`OfflineDir::shard_path`].
    pub fn replica(&self, shard: u32) -> ReplicaDir {
        self.replica_in(&self.path, shard)
    }

    fn replica_in(&self, data_dir: &Path, shard: u32) -> ReplicaDir {
        let found = self.replicas.iter().find(|replica| replica.shard() == shard);
        ReplicaDir::named(data_dir, shard, found.and_then(ReplicaDir::id))
    }
}

/// Copies a small file durably, unless it is missing or the target exists.
fn copy_if_present(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), DirError> {
    let copy = || {
        if !disk.exists(from)? || disk.exists(to)? {
            return Ok(false);
        }
        let source = disk.open(from, Access::Read)?;
        let mut bytes = vec![0; usize::try_from(source.len()?).map_err(io::Error::other)?];
        let target = disk.create(to)?;
        if source.read_at(0, &mut bytes)? > 0 {
            target.write_at(0, &[IoSlice::new(&bytes)])?;
        }
        target.sync_all().map(|()| true)
    };
    if copy().map_err(|source| io_error("copy", from, source))? {
        sync_name(disk, to)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{
        clock::{ManualClock, SeededRng},
        dir::{DataDir, Kind, Wanted},
        disk::RealDisk,
    };

    fn used(path: &Path) -> DataDir {
        let wanted = Wanted { kind: Kind::Node, node_id: 7, cluster_id: None };
        let (clock, mut rng) = (ManualClock::new(5), SeededRng::new(1));
        DataDir::open(&RealDisk, path, &wanted, &clock, &mut rng).unwrap()
    }

    fn is_locked(opened: Result<OfflineDir, DirError>) -> bool {
        matches!(opened, Err(DirError::Locked { holder, .. })
            if holder.pid == Some(std::process::id()))
    }

    #[test]
    fn readers_share_and_keep_others_out() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("d");
        let node = used(&path);
        let open = |usage| OfflineDir::open(&RealDisk, &path, usage);
        assert!(is_locked(open(Use::Read)) && is_locked(open(Use::Change)));
        let live = open(Use::ReadLive).unwrap();
        assert_eq!(live.holder().unwrap().pid, Some(std::process::id()));
        drop(node);
        let text = fs::read(path.join("LOCK")).unwrap();
        let first = open(Use::Read).unwrap();
        let second = open(Use::Read).unwrap();
        assert!(is_locked(open(Use::Change)));
        assert_eq!(fs::read(path.join("LOCK")).unwrap(), text, "a reader writes no name");
        drop((first, second));
        let changing = open(Use::Change).unwrap();
        assert!(is_locked(open(Use::Read)));
        assert_eq!(changing.identity().node_id, 7);
    }

    #[test]
    fn a_directory_without_a_lock_is_read_and_nothing_is_made_in_it() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("d");
        drop(used(&path));
        fs::remove_file(path.join("LOCK")).unwrap();
        for name in ["shard-0000000010", "shard-0000000002", "shard-1", "shard-+000000003"] {
            fs::create_dir(path.join(name)).unwrap();
        }
        let dir = OfflineDir::open(&RealDisk, &path, Use::Read).unwrap();
        assert_eq!(dir.shards(), [2, 10]);
        assert_eq!(dir.shard_path(2), path.join("shard-0000000002"));
        assert!(!path.join("LOCK").exists());
    }
}
