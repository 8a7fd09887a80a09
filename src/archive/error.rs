//! The error of every operation on an archive.

use std::fmt::Display;

use prkdb_storage::StorageError;
use prkdb_types::ErrorCode;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub code: ErrorCode,
    pub message: String,
    /// What helps; empty if that is not known.
    pub hint: String,
    /// Whether the same request may succeed later, without a change of any setting.
    pub is_transient: bool,
}

impl Error {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: String::new(), is_transient: false }
    }

    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: hint.into(), ..self }
    }

    /// Returns the error of a store that does not work at present.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self { is_transient: true, ..Self::new(ErrorCode::ArchiveUnavailable, message) }
    }

    /// Returns the error of a store that refuses an object because it has no space.
    pub fn full(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::DiskFull, message).with_hint(
            "give the store more space, or restart the nodes with a shorter --archive-window",
        )
    }

    /// Returns the error of an object that is missing or damaged.
    pub(crate) fn damaged(name: &str, problem: impl Display) -> Self {
        Self::new(ErrorCode::Corrupt, format!("object {name} {problem}")).with_hint(
            "use --at to choose a restore point that does not need this object. If the cluster is running, take a new base backup: prkdb archive sync --base",
        )
    }

    pub fn is_damage(&self) -> bool {
        self.code == ErrorCode::Corrupt
    }
}

impl From<StorageError> for Error {
    fn from(error: StorageError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::new(ErrorCode::Stopping, format!("the archive task has stopped: {error}"))
    }
}
