//! Notices that the data directory of a running node was deleted or replaced. The node would otherwise keep acknowledging
//! writes to its open files, which its next start does not find.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use prkdb_storage::dir::LOCK;
use prkdb_types::ErrorCode;

use crate::NodeError;

/// The file whose lock the node holds. It stays open, so no other file gets its inode.
pub(super) struct LockFile {
    dir: PathBuf,
    inode: (u64, u64),
}

fn inode_in(dir: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(dir.join(LOCK)).map(|file| (file.dev(), file.ino()))
}

impl LockFile {
    /// Returns `None` for a simulated disk.
    pub(super) fn find(dir: &Path) -> Option<Self> {
        Some(Self { dir: dir.to_owned(), inode: inode_in(dir).ok()? })
    }

    /// Fails if the directory has no lock file, or another one. Other errors of the disk have their own reports.
    pub(super) fn check(&self) -> Result<(), NodeError> {
        match inode_in(&self.dir) {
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
