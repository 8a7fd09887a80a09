//! Why a data directory cannot be used.

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
};

use prkdb_types::ErrorCode;

use super::{
    identity::{ClusterId, FORMAT, IDENTITY, Kind},
    lock::Holder,
};

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirError {
    /// The operating system refused.
    #[error("{action} {}: {source}", .path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Another process uses the directory.
    #[error("data directory {} is in use by {}", .path.display(), describe(.holder))]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The holder, as far as known.
        holder: Holder,
    },
    /// The directory is not empty, and is no data directory of PrkDB.
    #[error("{} is not a data directory: it has no {IDENTITY} and holds {}", .path.display(), .found.display())]
    NotOurs {
        /// The directory.
        path: PathBuf,
        /// One of the names in the directory.
        found: OsString,
    },
    /// The directory belongs to another kind of program.
    #[error("data directory {} is of kind {found}, not {wanted}", .path.display())]
    WrongKind {
        /// The directory.
        path: PathBuf,
        /// Its actual kind.
        found: Kind,
        /// The expected kind.
        wanted: Kind,
    },
    /// The directory belongs to another node.
    #[error("data directory {} belongs to node {found}, not node {wanted}", .path.display())]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node it belongs to.
        found: u64,
        /// The node it was opened for.
        wanted: u64,
    },
    /// The directory belongs to another cluster.
    #[error("data directory {} belongs to cluster {found}, not cluster {wanted}", .path.display())]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster it belongs to.
        found: ClusterId,
        /// The cluster it was opened for.
        wanted: ClusterId,
    },
    /// A newer version wrote it.
    #[error("{} has format {format}: it needs a newer prkdb, this one knows formats up to {FORMAT}", .path.display())]
    NewerFormat {
        /// The file with the newer format.
        path: PathBuf,
        /// The format found.
        format: u32,
    },
    /// A file is damaged.
    #[error("{} is damaged at {position}: expected {expected}, found {found}", .path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Where, in bytes from its start.
        position: usize,
        /// The expected content.
        expected: String,
        /// The actual content.
        found: String,
    },
    /// The identity could not be put into JSON.
    #[error("encode identity")]
    Encode {
        /// The cause.
        source: serde_json::Error,
    },
}

impl DirError {
    /// Returns its row in the table of errors.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Io { .. } => ErrorCode::Io,
            Self::Locked { .. } => ErrorCode::Locked,
            Self::NotOurs { .. } | Self::WrongKind { .. } => ErrorCode::WrongDirectory,
            Self::OtherNode { .. } | Self::OtherCluster { .. } => ErrorCode::IdentityMismatch,
            Self::NewerFormat { .. } => ErrorCode::NewerFormat,
            Self::Corrupt { .. } => ErrorCode::Corrupt,
            Self::Encode { .. } => ErrorCode::Internal,
        }
    }
}

fn describe(holder: &Holder) -> String {
    match (holder.pid, &holder.host) {
        (Some(pid), Some(host)) => format!("process {pid} on {host}"),
        (Some(pid), None) => format!("process {pid}"),
        (None, _) => "another process".to_owned(),
    }
}

pub(super) fn io_error(action: &'static str, path: &Path, source: io::Error) -> DirError {
    DirError::Io { action, path: path.into(), source }
}
