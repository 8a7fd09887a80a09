//! The interface that an engine must implement to be used below the typed layer, and the suite that checks it.
//!
//! A [`StorageAdapter`] claims [`Tiers`]; a call outside of them is refused as unsupported, and never partly done.
//! [`MemoryStorage`] is the reference: small and correct. The author of another adapter runs the [`conformance`] suite
//! on it:
//!
//! ```
//! use std::sync::Arc;
//! use prkdb_types::adapter::{AdapterError, MemoryStorage, StorageAdapter, conformance::Fixture};
//!
//! #[derive(Default)]
//! struct Memory(Arc<MemoryStorage>);
//!
//! impl Fixture for Memory {
//!     fn open(&self) -> Result<Arc<dyn StorageAdapter>, AdapterError> {
//!         Ok(self.0.clone())
//!     }
//! }
//!
//! prkdb_types::conformance!(Memory::default);
//! # fn main() {}
//! ```

pub mod conformance;

mod memory;

use std::{
    fmt,
    future::Future,
    ops::{Bound, RangeBounds},
    pin::Pin,
    sync::Arc,
};

use bytes::Bytes;

pub use self::memory::MemoryStorage;
use crate::{ErrorCode, transaction::Order};

/// Numbers commits of one adapter: a later one has a higher number. 0 is before the first.
pub type Revision = u64;

/// A future of no particular runtime.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Rows of a scan.
pub type Rows<'a> = Box<dyn Iterator<Item = Result<(Bytes, Bytes), AdapterError>> + Send + 'a>;

/// A range of keys.
pub type KeyRange = (Bound<Bytes>, Bound<Bytes>);

/// The capabilities of an adapter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tiers {
    /// Commits are kept and can be read in order: [`StorageAdapter::log`].
    pub log: bool,
    /// Keys can be read, at one moment: [`StorageAdapter::snapshot`].
    pub kv: bool,
    /// Batches may have a [`ReadSet`].
    pub txn: bool,
    /// Old commits can be removed: [`StorageAdapter::trim_log`]. Only with `log`.
    pub trim: bool,
}

/// An adapter's description of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdapterInfo {
    /// Its name.
    pub name: &'static str,
    /// The adapter's capabilities.
    pub tiers: Tiers,
    /// Whether applied batches survive closing and opening the store.
    pub is_durable: bool,
    /// Whether its log is its store, and not kept beside it.
    pub has_native_log: bool,
    /// Longest key.
    pub key_bytes_max: usize,
    /// Longest value.
    pub value_bytes_max: usize,
}

/// One change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key, not empty.
    pub key: Bytes,
    /// The key's new value; `None` deletes the key.
    pub value: Option<Bytes>,
}

/// The reads that a batch depends on: none of them may have been written since a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadSet {
    /// The revision of the snapshot. Keep the snapshot until the batch is applied: an adapter may forget the writes
    /// since a dropped snapshot, and then refuses the batch.
    pub revision: Revision,
    /// Keys that were read, with a value or without. The keys that the batch writes count as read, and conflict even if
    /// their old value was written back.
    pub keys: Vec<Bytes>,
    /// Ranges that were read: no key of them may have been changed, added or deleted.
    pub ranges: Vec<KeyRange>,
}

/// Changes that are applied as one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    /// The changes, in order: of two changes of one key, the later one wins.
    pub changes: Vec<Change>,
    /// The reads that must be unchanged; `None` for an unconditional batch.
    pub read_set: Option<ReadSet>,
}

impl WriteBatch {
    /// Returns a batch that rests on nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a value.
    #[must_use]
    pub fn put(mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.changes.push(Change { key: key.into(), value: Some(value.into()) });
        self
    }

    /// Takes a key's value away.
    #[must_use]
    pub fn delete(mut self, key: impl Into<Bytes>) -> Self {
        self.changes.push(Change { key: key.into(), value: None });
        self
    }

    /// Makes the batch conditional on a read set.
    #[must_use]
    pub fn resting_on(mut self, read_set: ReadSet) -> Self {
        self.read_set = Some(read_set);
        self
    }

    /// Refuses a batch that is empty, or has a key or value that an adapter does not take.
    ///
    /// # Errors
    /// [`AdapterError::Refused`].
    pub fn check(&self, info: &AdapterInfo) -> Result<(), AdapterError> {
        let refused = |code, message| Err(AdapterError::Refused { code, message });
        if self.changes.is_empty() {
            return refused(ErrorCode::InvalidArgument, "the batch has no changes".to_owned());
        }
        for Change { key, value } in &self.changes {
            if key.is_empty() {
                return refused(
                    ErrorCode::KeyEmpty,
                    "a key must have at least one byte".to_owned(),
                );
            }
            if key.len() > info.key_bytes_max {
                let message =
                    format!("key is {} bytes, limit {} bytes", key.len(), info.key_bytes_max);
                return refused(ErrorCode::KeyTooLarge, message);
            }
            let bytes = value.as_ref().map_or(0, Bytes::len);
            if bytes > info.value_bytes_max {
                let message =
                    format!("value is {bytes} bytes, limit {} bytes", info.value_bytes_max);
                return refused(ErrorCode::ValueTooLarge, message);
            }
        }
        if self.read_set.is_some() && !info.tiers.txn {
            return Err(AdapterError::unsupported(info, "a batch with a read set"));
        }
        Ok(())
    }
}

/// A batch in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// Its number.
    pub revision: Revision,
    /// The commit's changes. Of several changes of one key an adapter may keep only the last.
    pub changes: Vec<Change>,
}

/// How much of a log to read: at least one commit if there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimit {
    /// Most commits.
    pub commits: usize,
    /// The approximate limit in bytes.
    pub bytes: usize,
}

/// A batch that was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Its number.
    pub revision: Revision,
}

/// An error of an adapter.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdapterError {
    /// A key that the batch depends on was written since the snapshot. Nothing of the batch was applied.
    #[error("the batch conflicts: key \"{}\" was written since revision {revision}", .key.escape_ascii())]
    Conflict {
        /// A key that was.
        key: Bytes,
        /// The revision of the read set.
        revision: Revision,
    },
    /// The adapter no longer knows the writes since the read set's snapshot. Nothing was applied.
    #[error("the history of writes since revision {revision} is no longer available")]
    SnapshotGone {
        /// The revision of the read set.
        revision: Revision,
    },
    /// The requested commits were trimmed from the log.
    #[error("the log begins at revision {oldest}")]
    Compacted {
        /// The first that is left, or is to come.
        oldest: Revision,
    },
    /// The call is not in the tiers that the adapter claims.
    #[error("{adapter} does not support {what}")]
    Unsupported {
        /// The adapter.
        adapter: &'static str,
        /// The unsupported call.
        what: &'static str,
    },
    /// The call is refused. Nothing was applied.
    #[error("{message}")]
    Refused {
        /// The row of the table of errors.
        code: ErrorCode,
        /// The failed operation, its object, and the reason.
        message: String,
    },
    /// The underlying engine failed; a batch may or may not be applied.
    #[error("storage failed: {0}")]
    Failed(Arc<dyn std::error::Error + Send + Sync>),
}

impl AdapterError {
    /// Returns the error of a call outside of an adapter's tiers.
    pub fn unsupported(info: &AdapterInfo, what: &'static str) -> Self {
        Self::Unsupported { adapter: info.name, what }
    }

    /// Returns the code a caller sees.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Conflict { .. } => ErrorCode::ConflictDetected,
            Self::SnapshotGone { .. } => ErrorCode::SnapshotGone,
            Self::Compacted { .. } => ErrorCode::OffsetOutOfRange,
            Self::Unsupported { .. } => ErrorCode::Unsupported,
            Self::Refused { code, .. } => *code,
            Self::Failed(_) => ErrorCode::Internal,
        }
    }
}

/// An engine below the typed layer. No method has a default: each adapter must state its own behaviour.
pub trait StorageAdapter: Send + Sync + fmt::Debug + 'static {
    /// Describes the adapter. The result never changes.
    fn info(&self) -> AdapterInfo;

    /// Returns a snapshot of the current keys, which later batches do not change. Tier `kv`.
    ///
    /// # Errors
    /// [`AdapterError::Unsupported`], [`AdapterError::Failed`].
    fn snapshot(&self) -> Result<Box<dyn Snapshot>, AdapterError>;

    /// Applies a batch: all of it or nothing, after every batch before. Answered when it is as durable as
    /// [`AdapterInfo`] says, and seen by every snapshot taken after that. Every tier; with a read set,
    /// tier `txn`.
    ///
    /// # Errors
    /// [`AdapterError::Conflict`], [`AdapterError::SnapshotGone`], [`AdapterError::Refused`],
    /// [`AdapterError::Unsupported`]: nothing was applied. [`AdapterError::Failed`].
    fn apply(&self, batch: WriteBatch) -> BoxFuture<'_, Result<Applied, AdapterError>>;

    /// Returns commits from revision `from` on, in order. Tier `log`.
    ///
    /// # Errors
    /// [`AdapterError::Compacted`], [`AdapterError::Unsupported`], [`AdapterError::Failed`].
    fn log(&self, from: Revision, limit: LogLimit) -> Result<Vec<Commit>, AdapterError>;

    /// Removes some or all commits before a revision. Keys are not changed. Tier `trim`.
    ///
    /// # Errors
    /// [`AdapterError::Unsupported`], [`AdapterError::Failed`].
    fn trim_log(&self, before: Revision) -> Result<(), AdapterError>;

    /// Returns when all acknowledged batches are durable; at once if the adapter is not durable.
    ///
    /// # Errors
    /// [`AdapterError::Failed`].
    fn sync(&self) -> BoxFuture<'_, Result<(), AdapterError>>;
}

impl<S: StorageAdapter + ?Sized> StorageAdapter for Arc<S> {
    fn info(&self) -> AdapterInfo {
        S::info(self)
    }

    fn snapshot(&self) -> Result<Box<dyn Snapshot>, AdapterError> {
        S::snapshot(self)
    }

    fn apply(&self, batch: WriteBatch) -> BoxFuture<'_, Result<Applied, AdapterError>> {
        S::apply(self, batch)
    }

    fn log(&self, from: Revision, limit: LogLimit) -> Result<Vec<Commit>, AdapterError> {
        S::log(self, from, limit)
    }

    fn trim_log(&self, before: Revision) -> Result<(), AdapterError> {
        S::trim_log(self, before)
    }

    fn sync(&self) -> BoxFuture<'_, Result<(), AdapterError>> {
        S::sync(self)
    }
}

/// Keys at one moment.
pub trait Snapshot: Send + Sync {
    /// Returns the last commit that the snapshot includes.
    fn revision(&self) -> Revision;

    /// Reads a key.
    ///
    /// # Errors
    /// [`AdapterError::Failed`].
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, AdapterError>;

    /// Reads keys of a range in order of their bytes; none if its bounds are the wrong way round.
    fn scan(&self, range: KeyRange, order: Order) -> Rows<'_>;

    /// Says that the caller reads no more, and keeps the snapshot only for a [`ReadSet`] of its revision. An adapter may
    /// then free what reads need, and refuse them.
    fn end_reads(&mut self) {}
}

/// Returns whether a range has a key.
pub fn contains(range: &KeyRange, key: &Bytes) -> bool {
    RangeBounds::<Bytes>::contains(&(range.0.as_ref(), range.1.as_ref()), key)
}

/// Returns whether a range is empty or reversed. A `BTreeMap` panics on some such ranges.
pub fn is_empty(range: &KeyRange) -> bool {
    match range {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(from), Bound::Included(to)) => from > to,
        (
            Bound::Included(from) | Bound::Excluded(from),
            Bound::Included(to) | Bound::Excluded(to),
        ) => from >= to,
    }
}
