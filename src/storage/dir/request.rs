//! The empty files with which a command requests something of a node's next start.

use std::path::Path;

use super::{
    DirError, io_error,
    replica::{remove, write_once},
};
use crate::disk::Disk;

/// A request. The node removes its file when it has carried it out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartRequest {
    /// The empty node may bootstrap a new cluster.
    Init,
    /// The partitions of the restored directory must continue after a gap.
    Gap,
    /// The users of the restored directory must be dropped.
    DropUsers,
}

impl StartRequest {
    /// Returns the name of the file.
    pub const fn file_name(self) -> &'static str {
        match self {
            Self::Init => "INIT",
            Self::Gap => "RESTORED",
            Self::DropUsers => "DROP_USERS",
        }
    }

    /// Returns whether a data directory has the request.
    ///
    /// # Errors
    /// `Io`.
    pub fn is_set(self, disk: &dyn Disk, data_dir: &Path) -> Result<bool, DirError> {
        let path = data_dir.join(self.file_name());
        disk.exists(&path).map_err(|source| io_error("look for", &path, source))
    }

    /// Adds or removes the request, durably.
    ///
    /// # Errors
    /// `Io`.
    pub fn set(self, disk: &dyn Disk, data_dir: &Path, is_set: bool) -> Result<(), DirError> {
        let path = data_dir.join(self.file_name());
        if is_set { write_once(disk, &path, "") } else { remove(disk, &path) }
    }
}
