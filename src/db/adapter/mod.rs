//! The engine as a storage adapter: below the typed layer, or beside others in the same suite.
//!
//! [`WalStorage`] has every tier but trimming, on the collection `default`: its log is the store,
//! and trimming would remove keys. [`SegmentedLog`] is the same log without a key index, which is
//! trimmed.
//!
//! # Tiers
//!
//! Adapters implement the `StorageAdapter` trait
//! of the `prkdb-types` crate, which is object safe and independent of any async runtime. Each adapter
//! declares which *tiers* (sets of capabilities) it supports, and returns an error for the other calls:
//!
//! | tier | calls | guarantee |
//! |---|---|---|
//! | `log` | `log` | returns all commits starting at a revision, in order |
//! | `kv` | `snapshot` | reads and scans of one consistent state |
//! | `txn` | `apply` with a `ReadSet` | the batch is applied only if nothing that it read or writes has changed since its snapshot |
//! | `trim` | `trim_log` | old commits can be removed; reading them afterwards returns an error |
//!
//! Every adapter supports `apply` without a read set, which applies a batch atomically.
//!
//! | adapter | crate | tiers | description |
//! |---|---|---|---|
//! | `MemoryStorage` | `prkdb-types` | all | the reference implementation; not durable |
//! | `WalStorage` | `prkdb` | `log`, `kv`, `txn` | the embedded engine, on the collection `default` |
//! | `SegmentedLog` | `prkdb` | `log`, `trim` | the same log without a key index |
//! | `SqliteStorage` | `prkdb-storage-sqlite` | `kv`, `txn` | one SQLite file |
//! | `SledStorage` | `prkdb-storage-sled` | `kv`, `txn` | a Sled database |
//!
//! If an adapter shares an embedded database with other collections, they also share its log. Dropping or compacting such a
//! collection, or applying its retention, can therefore remove old commits of the adapter. Reading those commits returns an error
//! with the oldest available revision. A `SegmentedLog` in its own directory (`open`, `open_with`) removes only the commits that you
//! trim, and frees disk space in whole segments.
//!
//! # SQLite and Sled
//!
//! | | `SqliteStorage` | `SledStorage` |
//! |---|---|---|
//! | suitable for | a single file, or more keys than fit in memory | an existing Sled database |
//! | location of the keys | the table `prkdb_keys`, as bytes | the tree `prkdb` |
//! | after a process crash | no acknowledged write is lost | no acknowledged write is lost |
//! | after a power failure | no acknowledged write is lost | no guarantee |
//! | readers and the writer | readers never wait; after each 4 MiB of log, the writer waits up to 250 ms for them | a reader waits while a batch is applied |
//! | a second process | may read and write, with the same indexes and versions of types; its writes make open transactions fail with `snapshot_gone` | is rejected with `locked` |
//!
//! Prefer SQLite if reliability matters most, as Sled's own README recommends.
//!
//! Avoid keeping snapshots open for long. An open snapshot retains the keys of all later writes in memory, and on Sled also their old
//! values. SQLite's write-ahead log, `app.db-wal`, normally stays near 4 MiB, but grows while a snapshot or a transaction is open.
//!
//! # Write your own
//!
//! You can reuse the conflict detection and group commit of the SQLite and Sled adapters, which are in the `prkdb-storage-common`
//! crate.
//!
//! Test your adapter with the conformance suite. A fixture represents a store that is initially empty, and that must retain its
//! durable data when it is reopened.
//!
//! ```no_run
//! use std::sync::Arc;
//! use prkdb::db::adapter::WalStorage;
//! use prkdb_types::adapter::{AdapterError, StorageAdapter, conformance::Fixture};
//!
//! struct Mine(tempfile::TempDir);
//!
//! impl Fixture for Mine {
//!     fn open(&self) -> Result<Arc<dyn StorageAdapter>, AdapterError> {
//!         let opened = WalStorage::open(self.0.path().join("data"));
//!         Ok(Arc::new(opened.map_err(|error| AdapterError::Failed(Arc::new(error)))?))
//!     }
//! }
//!
//! prkdb_types::conformance!(|| Mine(tempfile::tempdir().expect("a directory for temporary files")));
//! # fn main() {}
//! ```
//!
//! The macro generates one test, which reports every failed check with its result. `conformance::CHECKS` lists the checks.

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
