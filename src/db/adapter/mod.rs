//! The engine as a storage adapter: below the typed layer, or beside others in the same suite.
//!
//! [`WalStorage`] has every tier but trimming, on the collection `default`: its log is the store,
//! and trimming would remove keys. [`SegmentedLog`] is the same log without a key index, which is
//! trimmed.

mod log;
mod wal;

use std::sync::Arc;

use prkdb_types::adapter::AdapterError;

pub use self::{log::SegmentedLog, wal::WalStorage};
use super::DbError;

/// Converts an error of the database into one of the adapter.
fn adapted(error: DbError) -> AdapterError {
    match error {
        DbError::Refused { code, message, .. } => AdapterError::Refused { code, message },
        other => AdapterError::Failed(Arc::new(other)),
    }
}
