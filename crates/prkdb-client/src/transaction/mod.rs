//! Transactions: reads of one snapshot, writes that are kept here, one commit.
//!
//! The snapshot is taken with the first read, by the leader of the shard that has the key, which keeps it for as long
//! as the transaction uses it. All other keys must be in that shard. Writes are buffered in the client until the
//! commit, and reads see them.

mod commit;
mod events;
mod run;

use std::{ops::Bound, sync::Arc, time::Duration};

use bytes::Bytes;
use prkdb_proto::v1;
use prkdb_types::{
    ErrorCode, Isolation, TransactionError,
    transaction::{Buffer, Order, RangeRead, Source},
};
use tokio::{runtime::Handle, time::Instant};

use crate::{
    attempts::{Attempts, Effect},
    client::Client,
    consumer::receipt::check_order,
    error::ClientError,
    link::Link,
};

pub use run::TransactionHandle;

/// Most rows that are asked for at once.
const PAGE_ROWS: usize = 1000;
/// The default limit on the bytes of a transaction's writes.
const WRITE_BYTES_MAX: usize = 64 << 20;
/// How long a dropped transaction tries to release its snapshot.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// How a transaction is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionOptions {
    /// The isolation level. Default [`Isolation::Serializable`].
    pub isolation: Isolation,
    /// Most bytes that its writes may take in memory. Default 64 MiB. The server's own limit is checked at the commit.
    pub bytes_max: usize,
}

impl Default for TransactionOptions {
    fn default() -> Self {
        Self { isolation: Isolation::default(), bytes_max: WRITE_BYTES_MAX }
    }
}

/// A transaction that is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed {
    /// The entry that contains all its writes. Without writes, the revision of its snapshot; 0 if it read nothing
    /// either.
    pub revision: u64,
    /// The shard's time when it was appended, in milliseconds since 1970.
    pub append_time_ms: i64,
    /// Whether an earlier attempt had been applied, whose answer this is.
    pub duplicate: bool,
}

/// A snapshot that a server keeps.
#[derive(Clone, Debug)]
struct Kept {
    id: u64,
    revision: u64,
    /// The server that keeps the snapshot.
    address: String,
    /// Releases the snapshot if the transaction is dropped, which may happen outside of a runtime.
    runtime: Handle,
}

/// An open transaction. Dropping it discards its writes, and releases its snapshot in the background.
#[derive(Debug)]
pub struct Transaction {
    client: Client,
    buffer: Buffer<Arc<str>>,
    kept: Option<Kept>,
    attached: events::Attached,
    bytes_max: usize,
    /// The first spelling of each collection's name.
    names: Vec<Arc<str>>,
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if let Some(kept) = self.kept.take() {
            let client = self.client.with_deadline(Some(Instant::now() + RELEASE_TIMEOUT));
            // If this fails, the snapshot expires.
            kept.runtime.clone().spawn(async move { release(&client, kept).await });
        }
    }
}

async fn release(client: &Client, kept: Kept) -> Result<(), ClientError> {
    let message = v1::RollbackTxnRequest { snapshot: kept.id };
    let call = |link: Arc<Link>, request| async move { link.txn().rollback(request).await };
    let attempts = client.attempts("rollback", Effect::None);
    let _reply: v1::RollbackTxnReply =
        client.shared.call_at(attempts, kept.address, message, call).await?;
    Ok(())
}

impl Transaction {
    pub(crate) fn new(client: Client, options: TransactionOptions) -> Self {
        let buffer = Buffer::new(options.isolation, options.bytes_max);
        Self {
            client,
            buffer,
            kept: None,
            attached: events::Attached::default(),
            bytes_max: options.bytes_max,
            names: Vec::new(),
        }
    }

    /// Returns the isolation level.
    pub fn isolation(&self) -> Isolation {
        self.buffer.isolation()
    }

    /// Returns the revision of its snapshot; `None` before the first read.
    pub fn revision(&self) -> Option<u64> {
        self.kept.as_ref().map(|kept| kept.revision)
    }

    /// Reads a key.
    ///
    /// # Errors
    /// `CrossShard` if the key is in another shard than the transaction; `SnapshotGone` if the server does not keep the
    /// snapshot any more: run the transaction again. See [`ClientError`].
    pub async fn get(
        &mut self,
        collection: &str,
        key: impl Into<Bytes>,
    ) -> Result<Option<Bytes>, ClientError> {
        let (name, key) = (self.name(collection), key.into());
        if let Some(written) = self.buffer.get(&name, &key) {
            // The clone counts a reference.
            return Ok(written.cloned());
        }
        let kept = self.kept(collection, &key).await?;
        self.buffer.note_read(name, key.clone()).map_err(|error| self.refused(error))?;
        let message = v1::ReadTxnRequest {
            snapshot: kept.id,
            collection: collection.to_owned(),
            keys: vec![key],
        };
        let call = |link: Arc<Link>, request| async move { link.txn().read(request).await };
        let reply = self.client.shared.call_at(self.attempts("get"), kept.address, message, call);
        let items: [v1::read_txn_reply::Item; 1] =
            reply.await?.items.try_into().map_err(|_| wrong_answer())?;
        let [item] = items;
        Ok(item.found.map(|found| found.value))
    }

    /// Returns the versions that up to 4,096 keys have in the snapshot, whatever the transaction has written. It is not part of
    /// the stable API.
    #[doc(hidden)]
    pub async fn versions(
        &mut self,
        collection: &str,
        keys: &[Bytes],
    ) -> Result<Vec<Option<u64>>, ClientError> {
        let Some(first) = keys.first() else { return Ok(Vec::new()) };
        let (name, kept) = (self.name(collection), self.kept(collection, first).await?);
        for key in keys {
            // The commit checks written keys for conflicts anyway.
            if self.buffer.get(&name, key).is_none() {
                let noted = self.buffer.note_read(Arc::clone(&name), key.clone());
                noted.map_err(|error| self.refused(error))?;
            }
        }
        let message = v1::ReadTxnRequest {
            snapshot: kept.id,
            collection: collection.to_owned(),
            keys: keys.to_vec(),
        };
        let call = |link: Arc<Link>, request| async move { link.txn().read(request).await };
        let reply = self.client.shared.call_at(self.attempts("get"), kept.address, message, call);
        let items = reply.await?.items;
        if items.len() != keys.len() {
            return Err(wrong_answer());
        }
        Ok(items.into_iter().map(|item| item.found.map(|found| found.version)).collect())
    }

    /// Reads keys of a collection between two bounds, in order, at most `limit` of them. All partitions of the
    /// collection must be in the transaction's shard.
    ///
    /// # Errors
    /// As [`Transaction::get`].
    pub async fn scan(
        &mut self,
        collection: &str,
        (from, to): (Bound<&[u8]>, Bound<&[u8]>),
        order: Order,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ClientError> {
        // Any key of the collection leads to its shard.
        let kept = self.kept(collection, &Bytes::from_static(b"\0")).await?;
        let name = self.name(collection);
        let owned = |bound: Bound<&[u8]>| bound.map(Bytes::copy_from_slice);
        let (mut rest_from, mut rest_to) = (owned(from), owned(to));
        let written =
            self.buffer.merge(&name, (from, to), order, std::iter::empty::<(Bytes, ())>());
        // The transaction's deletes may hide this many rows of the snapshot, so ask for that many more.
        let wanted = limit.saturating_add(self.buffer.len()).max(written.count());
        let mut base: Vec<(Bytes, Bytes)> = Vec::new();
        loop {
            let message = v1::ScanTxnRequest {
                snapshot: kept.id,
                collection: collection.to_owned(),
                range: Some(wire_range(&rest_from, &rest_to)),
                reverse: order == Order::Reverse,
                limit: u32::try_from(wanted.saturating_sub(base.len()).min(PAGE_ROWS)).unwrap_or(0),
            };
            let call = |link: Arc<Link>, request| async move { link.txn().scan(request).await };
            let attempts = self.attempts("scan");
            let page =
                self.client.shared.call_at(attempts, kept.address.clone(), message, call).await?;
            base.extend(page.rows.into_iter().map(|row| (row.key, row.value)));
            let last = base.last().map(|(key, _)| key.clone());
            match (last, order) {
                (Some(last), Order::Forward) => rest_from = Bound::Excluded(last),
                (Some(last), Order::Reverse) => rest_to = Bound::Excluded(last),
                (None, _) => break,
            }
            if !page.more || base.len() >= wanted {
                break;
            }
        }
        let merged = self.buffer.merge(&name, (from, to), order, base.into_iter());
        let rows: Vec<(Bytes, Bytes)> = merged
            .take(limit)
            .map(|(key, source)| match source {
                Source::Written(value) | Source::Base(value) => (key, value),
            })
            .collect();
        // The range after the last row of a full page was not read.
        let last = rows.last().filter(|_| rows.len() == limit).map(|(key, _)| key.clone());
        let (from, to) = match (last, order) {
            (Some(last), Order::Forward) => (owned(from), Bound::Included(last)),
            (Some(last), Order::Reverse) => (Bound::Included(last), owned(to)),
            (None, _) => (owned(from), owned(to)),
        };
        self.buffer
            .note_range(RangeRead { collection: name, from, to })
            .map_err(|error| self.refused(error))?;
        Ok(rows)
    }

    /// Writes a value. It is kept here until the commit.
    ///
    /// # Errors
    /// `MessageTooLarge` at a limit of the transaction.
    pub fn put(
        &mut self,
        collection: &str,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        let name = self.name(collection);
        self.buffer.put(name, key.into(), value.into()).map_err(|error| self.refused(error))
    }

    /// Deletes a key. The deletion is kept here until the commit.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub fn delete(&mut self, collection: &str, key: impl Into<Bytes>) -> Result<(), ClientError> {
        let name = self.name(collection);
        self.buffer.delete(name, key.into()).map_err(|error| self.refused(error))
    }

    /// Sets a savepoint that the transaction can roll back to.
    ///
    /// # Errors
    /// `MessageTooLarge` if there are too many.
    pub fn savepoint(&mut self, name: &str) -> Result<(), ClientError> {
        self.buffer.savepoint(name).map_err(|error| self.refused(error))?;
        self.attached.savepoint(name);
        Ok(())
    }

    /// Undoes the writes since a savepoint. Keeps that savepoint, and removes later ones.
    ///
    /// # Errors
    /// `InvalidArgument` if there is none of that name.
    pub fn rollback_to_savepoint(&mut self, name: &str) -> Result<(), ClientError> {
        self.buffer.rollback_to(name).map_err(|error| self.refused(error))?;
        self.attached.rollback_to(name);
        Ok(())
    }

    /// Removes a savepoint and later ones, and keeps the writes.
    ///
    /// # Errors
    /// As [`Transaction::rollback_to_savepoint`].
    pub fn release_savepoint(&mut self, name: &str) -> Result<(), ClientError> {
        self.buffer.release(name).map_err(|error| self.refused(error))?;
        self.attached.release(name);
        Ok(())
    }

    /// Ends the transaction without applying its writes, and releases its snapshot.
    ///
    /// # Errors
    /// The request to the server failed, which changes nothing.
    pub async fn rollback(mut self) -> Result<(), ClientError> {
        let Some(kept) = self.kept.take() else { return Ok(()) };
        release(&self.client, kept).await
    }

    /// Commits the transaction: all its writes are applied in one entry, or none.
    ///
    /// # Errors
    /// `ConflictDetected`, with [`ClientError::conflict`], and `SnapshotGone`: run it again. `CrossShard` if its keys
    /// are in two shards. `UnknownOutcome` if the commit may or may not be applied. `NotOwner`: see
    /// [`Transaction::consumed`].
    pub async fn commit(mut self) -> Result<Committed, ClientError> {
        if self.buffer.is_empty() && self.attached.is_empty() {
            let revision = self.revision().unwrap_or(0);
            // A read-only transaction read one snapshot, so it cannot conflict.
            self.rollback().await?;
            return Ok(Committed { revision, append_time_ms: 0, duplicate: false });
        }
        check_order(&self.attached.receipts).map_err(|reason| ClientError::Request {
            code: ErrorCode::NotOwner,
            message: format!("{reason}; nothing was committed, so continue with the next batch"),
        })?;
        let attempts = self.client.attempts("commit", Effect::Sequenced);
        let committed = self
            .client
            .shared
            .commit((&self.buffer, &self.attached), self.kept.as_ref(), attempts)
            .await
            .map_err(|error| self.advise(error))?;
        // The server has released the snapshot.
        self.kept = None;
        for receipt in &mut self.attached.receipts {
            receipt.is_committed = true;
        }
        Ok(committed)
    }

    /// Returns the snapshot, which is taken now if it was not yet.
    async fn kept(&mut self, collection: &str, key: &Bytes) -> Result<Kept, ClientError> {
        if let Some(kept) = &self.kept {
            return Ok(kept.clone());
        }
        let partitions = self.client.partitions(collection).await?;
        let message = v1::BeginTxnRequest { collection: collection.to_owned(), key: key.clone() };
        let call = |link: Arc<Link>, request| async move { link.txn().begin(request).await };
        let attempts = self.attempts("begin");
        let (begun, address) =
            self.client.shared.call_leader(attempts, (&partitions, key), message, call).await?;
        let kept = Kept {
            id: begun.snapshot,
            revision: begun.revision,
            address,
            runtime: Handle::current(),
        };
        self.kept = Some(kept.clone());
        Ok(kept)
    }

    /// Returns the same name for all spellings of a collection, because a server ignores case.
    fn name(&mut self, collection: &str) -> Arc<str> {
        if let Some(name) = self.names.iter().find(|name| name.eq_ignore_ascii_case(collection)) {
            return Arc::clone(name);
        }
        let name = Arc::from(collection);
        self.names.push(Arc::clone(&name));
        name
    }

    fn attempts(&self, operation: &'static str) -> Attempts {
        self.client.attempts(operation, Effect::None)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "as `map_err` hands it over")]
fn refused(error: TransactionError) -> ClientError {
    ClientError::Request { code: error.code(), message: error.to_string() }
}

fn wrong_answer() -> ClientError {
    ClientError::Protocol {
        address: "the server".to_owned(),
        reason: "the response does not match the requested keys".to_owned(),
    }
}

/// Returns whether a transaction that ended with it may be run again from its start.
pub(crate) fn is_conflict(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::ConflictDetected | ErrorCode::SnapshotGone)
}

fn wire_range(from: &Bound<Bytes>, to: &Bound<Bytes>) -> v1::KeyRange {
    let (from, from_excluded) = match from {
        Bound::Unbounded => (Bytes::new(), false),
        Bound::Included(key) => (key.clone(), false),
        Bound::Excluded(key) => (key.clone(), true),
    };
    let (to, to_included) = match to {
        Bound::Unbounded => (None, false),
        Bound::Included(key) => (Some(key.clone()), true),
        Bound::Excluded(key) => (Some(key.clone()), false),
    };
    v1::KeyRange { from, from_excluded, to, to_included }
}
