//! Errors of the typed layer: rows of the one table.

use prkdb_types::{ErrorCode, adapter::AdapterError};

use crate::db::DbError;

pub(super) fn refused(code: ErrorCode, message: String) -> DbError {
    DbError::Refused { code, message, current_version: None }
}

/// Returns whether an error says that a stored record does not fit its type.
pub(super) fn is_unreadable(error: &DbError) -> bool {
    error.code() == ErrorCode::InvalidArgument
}

impl From<AdapterError> for DbError {
    fn from(error: AdapterError) -> Self {
        let message = error.to_string();
        match error {
            AdapterError::Conflict { key, .. } => {
                Self::ConflictDetected { collection: String::new(), key, message }
            }
            AdapterError::Failed(source) => match source.downcast_ref::<Self>() {
                Some(known) => known.clone(),
                None => refused(ErrorCode::Internal, message),
            },
            error => refused(error.code(), message),
        }
    }
}
