//! Errors of the storage engine, and how callers handle them.

use std::{
    io,
    path::{Path, PathBuf},
};

use prkdb_types::{ErrorCode, ErrorKind};

/// An error of the storage engine.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// A call to the disk failed.
    #[error("{action} {}: {source}", path.display())]
    Io {
        /// The failed operation, such as "open segment".
        action: &'static str,
        /// On which file.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// Stored bytes are damaged.
    #[error(
        "corrupt {}: at byte {position}: expected {expected}, found {found}",
        path.display()
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Where in the file.
        position: u64,
        /// The expected content.
        expected: String,
        /// The actual content.
        found: String,
    },
    /// The file was written by a later version.
    #[error("{} has format {found}: it needs a newer prkdb, this one knows formats up to {known}", path.display())]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u8,
        /// The newest this version reads.
        known: u8,
    },
    /// The file belongs to another cluster or shard.
    #[error("{} belongs to {found}, not to {expected}", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
        /// The expected owner.
        expected: String,
        /// The actual owner.
        found: String,
    },
    /// An earlier write or sync failed; nothing is accepted after it.
    #[error("log {} failed earlier and does not accept writes", path.display())]
    Failed {
        /// The log's directory.
        path: PathBuf,
    },
    /// An entry does not continue the log.
    #[error("entry {index} does not continue the log: {reason}")]
    Discontinuous {
        /// Its index.
        index: u64,
        /// The mismatch.
        reason: String,
    },
    /// An accepted write contradicts the applied state: a defect.
    #[error("apply entry {index}: {reason}")]
    Apply {
        /// Its index.
        index: u64,
        /// The mismatch.
        reason: String,
    },
    /// A snapshot of another replica cannot be installed. Nothing was changed.
    #[error("snapshot at entry {index} is not installed: {reason}")]
    Snapshot {
        /// The last entry in it.
        index: u64,
        /// Why.
        reason: String,
    },
}

impl StorageError {
    /// Returns a closure that wraps an I/O error, for `map_err`.
    pub fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        move |source| Self::Io { action, path, source }
    }

    /// Returns the file whose stored bytes are wrong, or which the disk cannot read any more.
    pub fn damaged_file(&self) -> Option<&Path> {
        let is_unreadable = |source: &io::Error| {
            source.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
        };
        match self {
            Self::Corrupt { path, .. } => Some(path),
            Self::Io { path, source, .. } if is_unreadable(source) => Some(path),
            _ => None,
        }
    }

    /// Returns the row of the error table.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Io { .. } | Self::Failed { .. } => ErrorCode::Io,
            Self::Corrupt { .. } => ErrorCode::Corrupt,
            Self::NewerFormat { .. } => ErrorCode::NewerFormat,
            Self::Foreign { .. } => ErrorCode::IdentityMismatch,
            Self::Discontinuous { .. } | Self::Apply { .. } | Self::Snapshot { .. } => {
                ErrorCode::Internal
            }
        }
    }

    /// Returns the kind of the error, which determines how to handle it.
    pub fn kind(&self) -> ErrorKind {
        self.code().kind()
    }
}
