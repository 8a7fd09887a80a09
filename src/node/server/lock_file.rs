//! Notices that the data directory of a running node was deleted or replaced. The node would otherwise keep acknowledging
//! writes to its open files, which its next start does not find.

use std::{
    io,
    os::unix::prelude::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use prkdb_storage::{
    dir::LOCK,
    disk::{Access, Disk},
};
use prkdb_types::ErrorCode;

use crate::NodeError;

/// The file whose lock the node holds. It stays open, so no other file gets its inode.
pub(super) struct LockFile {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    inode: (u64, u64),
}

fn inode_in(disk: &dyn Disk, dir: &Path) -> io::Result<(u64, u64)> {
    let file = disk.open(&dir.join(LOCK), Access::Read)?.map_source();
    file.ok_or(io::ErrorKind::Unsupported)?.metadata().map(|file| (file.dev(), file.ino()))
}

impl LockFile {
    /// Returns `None` for a simulated disk.
    pub(super) fn find(disk: Arc<dyn Disk>, dir: &Path) -> Option<Self> {
        Some(Self { inode: inode_in(disk.as_ref(), dir).ok()?, disk, dir: dir.to_owned() })
    }

    /// Fails if the directory has no lock file, or another one. Other errors of the disk have their own reports.
    pub(super) fn check(&self) -> Result<(), NodeError> {
        match inode_in(self.disk.as_ref(), &self.dir) {
            Ok(inode) if inode == self.inode => Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Ok(()),
            _ => Err(NodeError::Cluster {
                code: ErrorCode::IdentityMismatch,
                reason: format!(
                    "data directory {}, or its file {LOCK}, was deleted or replaced while the node was running",
                    self.dir.display()
                ),
                hint: "complete the restore or the copy, and start the node again".to_owned(),
            }),
        }
    }
}
