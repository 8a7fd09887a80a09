//! Keys and values of one collection, byte for byte.

use std::{
    ops::{Bound, RangeBounds},
    time::Duration,
};

use bytes::Bytes;
use prkdb_types::{
    ErrorCode,
    batch::{InputError, check_key, check_value},
    headers::Ttl,
    limits,
    transaction::Order,
};

use super::{
    Collection, DbError, PrkDb, Reply,
    catalog::for_partition,
    engine::{Done, refused},
    put_run::Request,
    renewal::Renewal,
};
use crate::storage::{
    Found, KeyRange, StorageError, ValueReader, after_prefix,
    kv::tree::NEVER,
    sequencer::{Condition, WriteRequest},
};

/// Longest key.
pub(super) const KEY_BYTES_MAX: usize = limits::MAX_KEY_CEILING;
/// Longest value.
pub(super) const VALUE_BYTES_MAX: usize = limits::MAX_VALUE_CEILING;

/// The keys of one collection. A clone is another handle.
#[derive(Clone, Debug)]
pub struct Kv {
    pub(super) db: PrkDb,
    collection: Collection,
    /// The partitions of a collection with keys never change, so each call only checks that they still exist.
    resolved: Result<Collection, DbError>,
}

/// The value of a key, with its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Value {
    /// Its bytes.
    pub value: Bytes,
    /// The offset of the record that holds it.
    pub version: u64,
    /// The number of its partition.
    pub partition: u32,
    /// When it was written, in milliseconds since 1970.
    pub timestamp_ms: i64,
    /// Expiry, in milliseconds since 1970 by the log's time; `None` if it never expires.
    pub expires_ms: Option<i64>,
}

/// A write that is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Written {
    /// The number of the partition.
    pub partition: u32,
    /// The record's offset, which is the key's version; 0 for a delete that found nothing.
    pub offset: u64,
    /// The entry of the log that holds it. Puts that are in flight together may share an entry.
    pub revision: u64,
    /// When it was accepted, in milliseconds since 1970.
    pub append_time_ms: i64,
    /// Whether the key had a value before.
    pub existed: bool,
}

pub(super) fn invalid(error: InputError) -> DbError {
    refused(error.code, error.message)
}

pub(super) fn checked_key(key: &Bytes) -> Result<(), DbError> {
    check_key(key, KEY_BYTES_MAX).map_err(invalid)
}

pub(super) fn checked_value(value: &Bytes) -> Result<(), DbError> {
    check_value(value.len(), VALUE_BYTES_MAX).map_err(invalid)
}

impl Kv {
    pub(super) fn new(db: PrkDb, collection: Collection) -> Self {
        let resolved = collection.resolve(&db.shard().catalog());
        Self { db, collection, resolved }
    }

    fn resolved(&self) -> Result<&Collection, DbError> {
        let collection = self.resolved.as_ref().map_err(DbError::clone)?;
        collection.check_keyed().map(|()| collection)
    }

    /// Fails if the collection was dropped. Call it after a read that has found nothing.
    fn check_exists(&self) -> Result<(), DbError> {
        let has_index = self.db.shard().newest([self.collection.id()]).number(0) != 0;
        if has_index { Ok(()) } else { Err(self.collection.not_found()) }
    }

    /// Returns the collection.
    pub fn collection(&self) -> &Collection {
        &self.collection
    }

    /// Stores a value.
    ///
    /// # Errors
    /// `KeyEmpty`, `KeyTooLarge`, `ValueTooLarge`; `IndexMemory` and `DiskFull` if there is no room.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Reply<Written> {
        self.put_if(key.into(), value.into(), Condition::None, None)
    }

    /// Stores a value with a time to live, counted from when the write is accepted. It overrides
    /// the collection's default.
    ///
    /// # Errors
    /// As [`Kv::put`].
    pub fn put_with_ttl(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Reply<Written> {
        self.put_if(key.into(), value.into(), Condition::None, Some(Ttl::of(ttl)))
    }

    /// Stores a value if the key has none.
    ///
    /// # Errors
    /// As [`Kv::put`], and `VersionMismatch`.
    pub fn put_if_absent(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Reply<Written> {
        self.put_if(key.into(), value.into(), Condition::IfAbsent, None)
    }

    /// Stores a value if the key's latest record has this offset.
    ///
    /// # Errors
    /// As [`Kv::put_if_absent`].
    pub fn put_if_version(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        version: u64,
    ) -> Reply<Written> {
        self.put_if(key.into(), value.into(), Condition::IfVersion(version), None)
    }

    fn put_if(
        &self,
        key: Bytes,
        value: Bytes,
        condition: Condition,
        ttl: Option<Ttl>,
    ) -> Reply<Written> {
        let checked = checked_key(&key).and_then(|()| checked_value(&value));
        match checked.and_then(|()| self.place(&key)) {
            Ok((number, partition)) => {
                let request = WriteRequest::Put {
                    partition,
                    collection: self.collection.id(),
                    key,
                    value,
                    timestamp_ms: self.db.engine().clock.wall_ms(),
                    producer: None,
                    condition,
                    ttl,
                    headers: Vec::new(),
                };
                self.db.write(request, move |done| written(number, done))
            }
            Err(error) => Reply::ready(Err(error)),
        }
    }

    /// Returns a key's remaining time to live; `None` if it never expires, or has no value.
    ///
    /// # Errors
    /// As [`Kv::get`].
    pub fn ttl(&self, key: impl AsRef<[u8]>) -> Reply<Option<Duration>> {
        let left = self.resolved().and_then(|collection| {
            let Some(leaf) = self.db.shard().leaf(collection.id(), key.as_ref()) else {
                return self.check_exists().map(|()| None);
            };
            Ok((leaf.expires_ms != NEVER).then(|| {
                let left_ms = leaf.expires_ms.saturating_sub(self.db.engine().log_now_ms());
                Duration::from_millis(u64::try_from(left_ms).unwrap_or_default())
            }))
        });
        Reply::ready(left)
    }

    /// Sets a key's time to live, counted from when the write is accepted. Returns whether the key
    /// has a value. The record is rewritten, so its version changes.
    ///
    /// # Errors
    /// As [`Kv::put`].
    pub fn expire(&self, key: impl Into<Bytes>, ttl: Duration) -> Reply<bool> {
        self.renew(key.into(), Ttl::of(ttl))
    }

    /// Removes a key's time to live. Returns whether it had one.
    ///
    /// # Errors
    /// As [`Kv::expire`].
    pub fn persist(&self, key: impl Into<Bytes>) -> Reply<bool> {
        self.renew(key.into(), Ttl::Never)
    }

    fn renew(&self, key: Bytes, ttl: Ttl) -> Reply<bool> {
        let renewal = match self.renewal(key, ttl) {
            Ok(renewal) => renewal,
            Err(error) => return Reply::ready(Err(error)),
        };
        let (replier, reply) = Reply::waiting();
        let answer = |done: Result<Done, DbError>| match done {
            // No write can come between the read and the decision, so the value has expired.
            Err(error) if error.code() == ErrorCode::VersionMismatch => Ok(false),
            done => done.map(|done| done.frame.is_some()),
        };
        let request = Request::Renewal(Box::new(renewal));
        self.db.submit_in_order(request, Box::new(move |done| replier.answer(answer(done))));
        reply
    }

    /// Reads the value beforehand, so that the engine rarely has to read it under its lock.
    fn renewal(&self, key: Bytes, ttl: Ttl) -> Result<Renewal, DbError> {
        checked_key(&key)?;
        let (_, partition) = self.place(&key)?;
        let collection = self.collection.id();
        let timestamp_ms = self.db.engine().clock.wall_ms();
        let mut renewal = Renewal { partition, collection, key, ttl, timestamp_ms, prepared: None };
        renewal.prepare(self.db.shard())?;
        Ok(renewal)
    }

    /// Deletes a key. If it has no value, nothing is written and `existed` is false.
    ///
    /// # Errors
    /// As [`Kv::put`].
    pub fn delete(&self, key: impl Into<Bytes>) -> Reply<Written> {
        self.delete_if(key.into(), Condition::None)
    }

    /// Deletes a key if its latest record has this offset.
    ///
    /// # Errors
    /// As [`Kv::put_if_absent`].
    pub fn delete_if_version(&self, key: impl Into<Bytes>, version: u64) -> Reply<Written> {
        self.delete_if(key.into(), Condition::IfVersion(version))
    }

    fn delete_if(&self, key: Bytes, condition: Condition) -> Reply<Written> {
        match checked_key(&key).and_then(|()| self.place(&key)) {
            Ok((number, partition)) => {
                let request = WriteRequest::Delete {
                    partition,
                    collection: self.collection.id(),
                    key,
                    timestamp_ms: self.db.engine().clock.wall_ms(),
                    producer: None,
                    condition,
                };
                self.db.write(request, move |done| written(number, done))
            }
            Err(error) => Reply::ready(Err(error)),
        }
    }

    /// Reads the latest value of a key. It is read from the log when this is called, which may wait for
    /// the disk.
    ///
    /// # Errors
    /// [`DbError::Storage`] if it cannot be read; [`DbError::NoSuchCollection`] if the collection was dropped.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Reply<Option<Value>> {
        let found = self.resolved().and_then(|collection| {
            match self.db.shard().get(collection.id(), key.as_ref())? {
                Some(found) => Ok(Some(value(collection, found))),
                None => self.check_exists().map(|()| None),
            }
        });
        Reply::ready(found)
    }

    /// Reads the keys that start with a prefix, in order, as they are now; an empty prefix selects
    /// all keys. With `.rev()` the last key comes first. Values are read from the log as they are
    /// asked for.
    ///
    /// # Errors
    /// As [`Kv::scan`].
    pub fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Scan, DbError> {
        let prefix = prefix.as_ref();
        let end = after_prefix(prefix.to_vec());
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.scan(Bound::Included(prefix), end, Order::Forward)
    }

    /// Reads the keys of a range, as [`Kv::scan_prefix`] does: `kv.range("a".."c")`.
    ///
    /// # Errors
    /// As [`Kv::scan`].
    pub fn range<K: AsRef<[u8]>>(&self, range: impl RangeBounds<K>) -> Result<Scan, DbError> {
        let (from, to) = (range.start_bound(), range.end_bound());
        self.scan(from.map(AsRef::as_ref), to.map(AsRef::as_ref), Order::Forward)
    }

    /// Reads keys between two bounds, in order, as they are now. Values are read from the log as they
    /// are asked for.
    ///
    /// # Errors
    /// [`DbError::NoSuchCollection`] if the collection was dropped.
    pub fn scan(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        order: Order,
    ) -> Result<Scan, DbError> {
        let collection = self.resolved()?;
        let snapshot =
            self.db.shard().scan(collection.id()).ok_or_else(|| collection.not_found())?;
        Ok(Scan {
            rest: snapshot.range(from, to),
            order,
            values: snapshot.values(),
            collection: collection.clone(),
            failure: None,
        })
    }

    /// Returns how many keys have a value; one that has expired may count for about a second.
    pub fn count(&self) -> u64 {
        self.resolved().map_or(0, |collection| self.db.shard().keys(collection.id()))
    }

    /// Returns a key's partition: its number in the collection, and its number in frames.
    fn place(&self, key: &[u8]) -> Result<(u32, u32), DbError> {
        let collection = self.resolved().map_err(for_partition)?;
        self.db.typed().check_untyped(collection)?;
        let number = collection.partition_of(key);
        let place = collection.place(number)?;
        if !self.db.shard().hosts(place) {
            return Err(for_partition(collection.not_found()));
        }
        Ok((number, place))
    }
}

/// The keys of a snapshot, in order.
#[derive(Debug)]
pub struct Scan {
    pub(super) rest: KeyRange,
    pub(super) order: Order,
    pub(super) values: ValueReader,
    pub(super) collection: Collection,
    /// The only item of a scan whose handle is invalid.
    pub(super) failure: Option<DbError>,
}

impl Scan {
    fn read(&mut self, end: Order) -> Option<<Self as Iterator>::Item> {
        if let Some(error) = self.failure.take() {
            return Some(Err(error));
        }
        let row = read_next(&mut self.rest, end, &mut self.values)?.map_err(DbError::from);
        Some(row.map(|(key, found)| (key, value(&self.collection, found))))
    }
}

impl Iterator for Scan {
    type Item = Result<(Bytes, Value), DbError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read(self.order)
    }
}

impl DoubleEndedIterator for Scan {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.read(match self.order {
            Order::Forward => Order::Reverse,
            Order::Reverse => Order::Forward,
        })
    }
}

/// Takes the next key of a range in an order, and reads its record.
pub(super) fn read_next(
    rest: &mut KeyRange,
    order: Order,
    values: &mut ValueReader,
) -> Option<Result<(Bytes, Found), StorageError>> {
    let next = |keys: &mut KeyRange| match order {
        Order::Forward => keys.next(),
        Order::Reverse => keys.next_back(),
    };
    let (key, leaf) = next(rest)?;
    let following = || {
        let mut keys = rest.clone();
        std::iter::from_fn(move || next(&mut keys))
    };
    Some(values.read_before(leaf, following).map(|found| (key.into(), found)))
}

fn value(collection: &Collection, found: Found) -> Value {
    Value {
        value: found.value,
        version: found.version,
        partition: collection.number(found.partition),
        timestamp_ms: found.timestamp_ms,
        expires_ms: Some(found.expires_ms).filter(|at| *at != NEVER),
    }
}

fn written(partition: u32, done: Done) -> Written {
    Written {
        partition,
        offset: done.frame.map_or(0, |frame| frame.base_offset + done.position as u64),
        revision: done.revision,
        append_time_ms: done.append_time_ms,
        existed: done.frame.is_some_and(|frame| frame.existed.contains(done.position)),
    }
}
