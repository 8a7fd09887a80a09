//! The error of all calls.

use std::fmt;

use prkdb_types::ErrorCode;

#[doc(hidden)]
pub type Result<T, E = SqlError> = std::result::Result<T, E>;

/// Why a call failed. The codes are the same on every server:
///
/// | code | meaning |
/// |---|---|
/// | `invalid_argument` | The server cannot store a value unchanged, or refuses the statement. |
/// | `already_exists`, `unique_violation` | Another row has the key, or the value of a unique index. |
/// | `reference_violation` | A foreign key would refer to no row. |
/// | `table_mismatch` | A table or column is missing, or has a value that its field cannot hold. |
/// | `conflict_detected` | The transaction conflicts with another one: run it again. |
/// | `permission_denied` | The user lacks a right, or the server is read-only. |
/// | `unreachable` | The server did not answer, and nothing was stored. |
/// | `unknown_outcome` | The connection failed during a commit, which may be stored or not. |
#[derive(Clone, Debug)]
pub struct SqlError {
    code: ErrorCode,
    message: String,
    /// Whether waiting cannot help, whatever the code says.
    pub(crate) is_final: bool,
    /// Whether the server takes no writes, as while a primary is switched with its standby.
    pub(crate) is_read_only: bool,
}

impl SqlError {
    /// Makes an error, for example to roll back the closure of a transaction.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), is_final: false, is_read_only: false }
    }

    /// Returns the row of PrkDB's table of errors.
    pub fn code(&self) -> ErrorCode {
        self.code
    }

    /// Returns whether the transaction may succeed if it is run again.
    pub fn is_conflict(&self) -> bool {
        matches!(self.code, ErrorCode::ConflictDetected | ErrorCode::SnapshotGone)
    }

    pub(crate) fn invalid(message: impl fmt::Display) -> Self {
        Self::new(ErrorCode::InvalidArgument, message.to_string())
    }

    pub(crate) fn mismatch(message: impl fmt::Display) -> Self {
        Self::new(ErrorCode::TableMismatch, message.to_string())
    }

    pub(crate) fn read_only(message: &str) -> Self {
        Self { is_read_only: true, ..Self::new(ErrorCode::PermissionDenied, message) }
    }

    /// Marks an error that waiting cannot resolve.
    pub(crate) fn into_final(self) -> Self {
        Self { is_final: true, ..self }
    }

    /// Puts the name of the affected thing before the message.
    pub(crate) fn about(self, subject: impl fmt::Display) -> Self {
        Self { message: format!("{subject}: {self}"), ..self }
    }

    /// Converts the error of a statement that commits: the server may have run it before the connection broke.
    pub(crate) fn in_commit(self) -> Self {
        if self.code != ErrorCode::Unreachable {
            return self;
        }
        Self::new(ErrorCode::UnknownOutcome, format!("{self}; the write may or may not be stored"))
    }
}

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for SqlError {}

#[cfg(feature = "engine")]
impl From<prkdb::db::DbError> for SqlError {
    fn from(error: prkdb::db::DbError) -> Self {
        // Unlike a node, an embedded database that has closed or failed does not come back.
        let is_final = matches!(error.code(), ErrorCode::Stopping | ErrorCode::UnknownOutcome);
        Self { is_final, ..Self::new(error.code(), error.to_string()) }
    }
}

#[cfg(feature = "client")]
impl From<prkdb_client::ClientError> for SqlError {
    fn from(error: prkdb_client::ClientError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}
