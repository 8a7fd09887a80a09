//! The parts of a storage adapter that do not depend on its engine: conflict detection, group commit, and scans in pages.
//!
//! An adapter implements [`Engine`], gives it to a [`Writer`], and keeps a [`Hold`] in each of its snapshots.

mod history;
mod scan;
mod writer;

use std::{error::Error, sync::Arc};

use prkdb_types::{
    adapter::{AdapterError, AdapterInfo, Tiers},
    limits,
};

pub use self::{
    history::Hold,
    scan::{Page, scan_in_pages},
    writer::{Engine, Group, Writer},
};

/// Describes a durable adapter with keys and transactions, and without a log.
pub const fn info(name: &'static str) -> AdapterInfo {
    AdapterInfo {
        name,
        tiers: Tiers { log: false, kv: true, txn: true, trim: false },
        is_durable: true,
        has_native_log: false,
        key_bytes_max: limits::MAX_KEY_CEILING,
        value_bytes_max: limits::MAX_VALUE_CEILING,
    }
}

/// Wraps an error of the engine.
pub fn failed(error: impl Into<Box<dyn Error + Send + Sync>>) -> AdapterError {
    AdapterError::Failed(Arc::from(error.into()))
}
