//! Fatal errors of a node, and their exit codes.

use std::{
    borrow::Cow,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use prkdb_storage::{
    StorageError,
    dir::{DirError, Kind},
};
use prkdb_types::ErrorCode;

/// An error that ends a node or keeps it from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The configuration is inconsistent or not allowed.
    #[error("{}", problems.join("; "))]
    Config {
        /// Every problem.
        problems: Vec<String>,
        /// The flag that helps, or empty.
        hint: &'static str,
    },
    /// The cluster key or a certificate cannot be used.
    #[error(transparent)]
    Security(#[from] prkdb_tls::FileError),
    /// A socket could not be bound.
    #[error("listen on {address}: {source}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The process may not open enough files.
    #[error("the limit of open files is {limit}, a node needs {needed}")]
    FewFiles {
        /// The current limit.
        limit: u64,
        /// The required limit.
        needed: u64,
    },
    /// A name could not be resolved.
    #[error("resolve {address}: {source}")]
    Resolve {
        /// The given address.
        address: String,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The data directory cannot be used.
    #[error("open data directory: {0}")]
    Directory(#[from] DirError),
    /// A shard cannot be opened, or its log failed.
    #[error("shard {shard}: {source}")]
    Shard {
        /// The shard.
        shard: u32,
        /// The storage engine's error.
        #[source]
        source: StorageError,
    },
    /// A directory of a shard is missing or is not a directory.
    #[error("{action} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// On which path.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// Consensus stopped by itself.
    #[error("shard {shard}: consensus stopped: {reason}")]
    Consensus {
        /// The shard.
        shard: u32,
        /// Why.
        reason: String,
    },
    /// Other nodes are incompatible with this one.
    #[error("{reason}")]
    Cluster {
        /// The row of the error table.
        code: ErrorCode,
        /// Which, and why.
        reason: String,
        /// The command or flag that helps, or empty.
        hint: String,
    },
    /// The node did not finish its writes within its time.
    #[error("stop took more than {} s, and was interrupted; acknowledged writes are kept", limit.as_secs())]
    ShutdownTimeout {
        /// The time it had.
        limit: Duration,
    },
}

/// The exit code of a usage error.
const USAGE: u8 = 2;

impl NodeError {
    /// Returns the function that makes a [`NodeError::Io`] of the operating system's error.
    pub(crate) fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, path: path.into(), source }
    }

    /// Returns the row of the error table.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Security(prkdb_tls::FileError::Read(..)) => ErrorCode::Io,
            Self::Config { .. } | Self::Security(_) => ErrorCode::InvalidArgument,
            Self::Bind { .. } | Self::FewFiles { .. } | Self::Resolve { .. } | Self::Io { .. } => {
                ErrorCode::Io
            }
            Self::Directory(error) => error.code(),
            Self::Shard { source, .. } => source.code(),
            Self::Cluster { code, .. } => *code,
            Self::Consensus { .. } | Self::ShutdownTimeout { .. } => ErrorCode::Internal,
        }
    }

    /// Returns the exit code of `prkdb serve`.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Security(_) if self.code() != ErrorCode::Io => USAGE,
            Self::Config { .. } => USAGE,
            other => other.code().exit_code(),
        }
    }

    /// Returns the data directory if the error is a damaged log, for hints about `prkdb wal`.
    pub fn damaged(&self) -> Option<&Path> {
        match self {
            Self::Shard { source: StorageError::Corrupt { path, .. }, .. } => data_dir_of(path),
            _ => None,
        }
    }

    /// Returns the path that the node is not permitted to use, if that is the error.
    pub fn denied(&self) -> Option<&Path> {
        match self {
            Self::Security(prkdb_tls::FileError::Read(path, source))
            | Self::Directory(DirError::Io { path, source, .. })
            | Self::Shard { source: StorageError::Io { path, source, .. }, .. }
            | Self::Io { path, source, .. } => {
                (source.kind() == io::ErrorKind::PermissionDenied).then_some(path.as_path())
            }
            _ => None,
        }
    }

    /// Returns a remedy for the operator; empty if there is none.
    pub fn hint(&self) -> Cow<'_, str> {
        Cow::Borrowed(match self {
            Self::Config { hint, .. } => hint,
            Self::Security(error) => return error.hint().unwrap_or_default().into(),
            Self::Cluster { hint, .. } => hint,
            Self::Bind { source, .. } => match source.kind() {
                io::ErrorKind::AddrInUse => {
                    "another process listens there: choose another address, or port 0"
                }
                io::ErrorKind::AddrNotAvailable => "choose an address of this machine",
                io::ErrorKind::PermissionDenied => {
                    "ports below 1024 need privileges: choose another"
                }
                _ => "",
            },
            Self::Directory(DirError::WrongKind { found: Kind::Embedded, .. }) => {
                "it belongs to an embedded database (PrkDb): give the node its own directory, and copy the data with a client"
            }
            Self::Directory(DirError::Io { action: "create", source, .. })
                if source.kind() == io::ErrorKind::NotFound =>
            {
                "its parent directory is missing: create that first"
            }
            Self::Directory(DirError::OtherNode { .. }) => {
                "specify the data directory of this node, or omit --node-id, which is stored in the directory; if you have just restored it, remove it and restore again with --node-id"
            }
            Self::FewFiles { .. } => "raise it: ulimit -n 65536, or LimitNOFILE= of the service",
            _ if is_read_only(self) => {
                "under systemd, allow the directory with: systemctl edit prkdb, and ReadWritePaths=DIR; \
                 else mount it writable"
            }
            _ => "",
        })
    }
}

/// Returns whether the cause of an error is a file system that is read-only.
fn is_read_only(error: &(dyn std::error::Error + 'static)) -> bool {
    let kind = error.downcast_ref().map(io::Error::kind);
    kind == Some(io::ErrorKind::ReadOnlyFilesystem) || error.source().is_some_and(is_read_only)
}

/// Returns the data directory that a shard's directory, or a file in one, belongs to.
fn data_dir_of(path: &Path) -> Option<&Path> {
    let is_shards = |path: &&Path| {
        let name = path.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name.starts_with("shard-"))
    };
    path.ancestors().find(is_shards)?.parent()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_only_directory_names_the_setting_of_the_unit() {
        let source = io::ErrorKind::ReadOnlyFilesystem.into();
        let error =
            NodeError::from(DirError::Io { action: "create", path: "/mnt/d".into(), source });
        assert!(error.hint().contains("ReadWritePaths"), "{}", error.hint());
    }
}
