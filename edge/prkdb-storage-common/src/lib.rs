//! The parts of a storage adapter that do not depend on its engine: conflict detection, group commit, and scans in pages.
//!
//! An adapter implements [`Engine`], gives it to a [`Writer`], and keeps a [`Hold`] in each of its snapshots.

mod history;
mod scan;
mod writer;

use std::{
    error::Error,
    fs::DirBuilder,
    io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::Path,
    sync::Arc,
};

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

/// Creates a directory and its missing parents, which only their owner can open.
///
/// # Errors
/// The error of the file system.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Creates an empty file that only its owner can read, unless the file exists.
///
/// # Errors
/// The error of the file system.
pub fn create_private_file(path: &Path) -> io::Result<()> {
    // An existing file is not opened, because closing it would release the locks that this process has on it.
    match std::fs::File::options().write(true).create_new(true).mode(0o600).open(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}
