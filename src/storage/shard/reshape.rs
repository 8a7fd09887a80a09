//! Reads what a split or a move copies, and finds the keys that a partition leaves behind.
//!
//! Both walk the partition's log, and ask the key index which records are the latest of their keys. Only the index
//! knows when a key expires: the default time to live may have changed since the record was appended.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use prkdb_types::{
    Batch, BatchError, DecompressLimit, RecordView,
    batch::{Batches, Retained},
    limits::MAX_KEYED_BATCH_RECORDS,
};
use prost::Message;

use super::Shard;
use crate::{
    StorageError,
    kv::{
        compaction::{LAG_MS, milliseconds},
        note::{KeySpan, Listing, Note},
        role::{Given, Phase, Role},
        state::{DECOMPRESSED_BYTES_MAX, is_indexed},
        tree::{Leaf, NEVER, Root},
    },
    sequencer::{Copied, Inherited, Reshape, WriteRequest},
};

const LIMIT: DecompressLimit = DecompressLimit::new(DECOMPRESSED_BYTES_MAX);

/// How far a copy is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PieceCursor {
    /// Its next offset.
    pub offset: u64,
    /// The first producer whose window it lacks.
    pub producer: i64,
}

/// A piece of a partition, as it travels to another shard. Field numbers are protocol.
#[derive(Clone, PartialEq, Message)]
pub struct Piece {
    /// Whole batches end to end; a part may end inside of one.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    parts: Vec<Bytes>,
    #[prost(message, required, tag = "2")]
    listing: Listing,
    /// The end of the partition at the time of the read.
    #[prost(uint64, tag = "3")]
    source_end: u64,
    /// What follows the last record of a sealed partition.
    #[prost(message, optional, tag = "4")]
    ending: Option<Note>,
    /// The first producer whose window did not fit.
    #[prost(int64, optional, tag = "5")]
    pub next_producer: Option<i64>,
}

/// The next step of a child that inherits keys.
#[derive(Debug)]
pub struct Inheritance {
    /// The write, unless this part of the parent has none of the child's keys.
    pub write: Option<WriteRequest>,
    /// Where to continue in the parent, after the write.
    pub next_offset: u64,
    /// The parent's end at the split: the child has all keys when the offset reaches it.
    pub end: u64,
}

fn unreadable(partition: u32, offset: u64) -> impl Fn(BatchError) -> StorageError + Copy {
    move |error| StorageError::Discontinuous {
        index: offset,
        reason: format!("partition {partition}: {error}"),
    }
}

fn verified(parts: Vec<Bytes>) -> impl Iterator<Item = Result<Batch, BatchError>> {
    Batches::new(parts).map(|batch| batch.and_then(|batch| batch.verify_crc().map(|()| batch)))
}

/// Returns the leaf of a record that is the latest of its key.
fn latest(keys: &Root, partition: u32, record: &RecordView<'_>) -> Option<Leaf> {
    keys.get(record.key?)
        .filter(|leaf| (leaf.partition, leaf.version) == (partition, record.offset))
}

impl Piece {
    /// Returns whether the piece reaches the end that its partition had.
    pub fn is_at_end(&self) -> bool {
        self.listing.end == self.source_end
    }

    /// Returns whether the copy is complete with this piece.
    pub fn is_last(&self) -> bool {
        self.ending.is_some() && self.next_producer.is_none()
    }

    /// Returns the write that appends the piece to a copy that ends at `from`; `None` if it adds nothing.
    ///
    /// # Errors
    /// [`StorageError::Discontinuous`] for a damaged batch.
    pub fn write(&self, partition: u32, from: u64) -> Result<Option<WriteRequest>, StorageError> {
        if self.listing.end == from && self.ending.is_none() {
            return Ok(None);
        }
        let batches = verified(self.parts.clone())
            .collect::<Result<_, _>>()
            .map_err(unreadable(partition, from))?;
        let piece =
            Copied { from, batches, listing: self.listing.clone(), ending: self.ending.clone() };
        Ok(Some(WriteRequest::Reshape(Arc::new(Reshape::Copy { partition, piece }))))
    }
}

impl Shard {
    /// Reads about `bytes_max` bytes of a partition that is moving away. Returns `None` unless this replica has applied
    /// a version of the collection's row: only from then on does it keep all that the copy needs.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`]; [`StorageError::Discontinuous`] for a damaged batch.
    pub fn piece(
        &self,
        partition: u32,
        version: u64,
        cursor: PieceCursor,
        bytes_max: usize,
    ) -> Result<Option<Piece>, StorageError> {
        // The role is read first: a partition that is sealed by then has its last record.
        let catalog = self.catalog();
        let is_source = |role: &&Role| matches!(role.phase(), Phase::Held | Phase::Sealed);
        let role = catalog.role(partition).filter(is_source);
        let (Some(role), Some(put)) = (role, catalog.partitions.get(&partition)) else {
            return Ok(None);
        };
        let bounds = self.stream_bounds(partition);
        // A replica that no longer leads may have less than the copy.
        if catalog.partition_version(partition) < version || bounds.high_watermark < cursor.offset {
            return Ok(None);
        }
        let fetched = self.fetch(partition, cursor.offset.max(bounds.log_start), bytes_max)?;
        let mut listed = Vec::new();
        // Taken after the batches: whatever has replaced one of their records comes in a later piece.
        let keys = self.state().root(put.collection);
        if let Some(keys) = keys {
            let unreadable = unreadable(partition, cursor.offset);
            for batch in verified(fetched.parts.clone()) {
                for record in &batch.and_then(|batch| batch.records(LIMIT)).map_err(unreadable)? {
                    let record = record.map_err(unreadable)?;
                    let expires_ms = match record.value {
                        Some(_) => latest(&keys, partition, &record).map(|leaf| leaf.expires_ms),
                        // A parent has tombstones of keys that its children may have given a value since.
                        None => record.key.filter(|key| role.contains(key)).map(|_| NEVER),
                    };
                    listed.extend(expires_ms.map(|expires_ms| (record.offset, expires_ms)));
                }
            }
        }
        let mut piece = Piece {
            listing: Listing::new(&listed, fetched.next_offset),
            parts: fetched.parts,
            source_end: fetched.bounds.high_watermark,
            ..Piece::default()
        };
        // The piece stops before an open transaction, whose end must reach this shard first.
        if role.phase() == Phase::Sealed && fetched.next_offset == self.log_end(partition) {
            let (windows, next_producer) =
                self.state().windows().save_of(partition, cursor.producer, bytes_max);
            let (windows, marks) = (windows.into(), self.stream().saved_marks(partition).into());
            piece.ending =
                Some(Note { windows, marks, log_start: bounds.log_start, ..Note::default() });
            piece.next_producer = next_producer;
        }
        Ok(Some(piece))
    }

    /// Reads about `bytes_max` bytes of a child's parent, from an offset on. Returns `None` unless the child is
    /// inheriting.
    ///
    /// # Errors
    /// As [`Shard::piece`].
    pub fn inheritance(
        &self,
        child: u32,
        from: u64,
        bytes_max: usize,
    ) -> Result<Option<Inheritance>, StorageError> {
        let catalog = self.catalog();
        let Some((role, parent)) = catalog.role(child).and_then(|role| Some((role, role.parent?)))
        else {
            return Ok(None);
        };
        let (Some(stats), Some(log_start)) = (self.partition_state(child), self.log_start(parent))
        else {
            return Ok(None);
        };
        let (from, end) = (from.max(log_start), stats.log_start);
        let fetched = self.fetch(parent, from, bytes_max)?;
        let Some(keys) = self.state().root(stats.collection) else { return Ok(None) };
        let (mut records, mut bytes, mut next_offset) = (Vec::new(), 0, fetched.next_offset);
        let unreadable = unreadable(parent, from);
        'piece: for batch in verified(fetched.parts) {
            for record in &batch.and_then(|batch| batch.records(LIMIT)).map_err(unreadable)? {
                let record = record.map_err(unreadable)?;
                let Some((key, value)) = record.key.zip(record.value) else { continue };
                if !is_indexed(key)
                    || !role.contains(key)
                    || latest(&keys, parent, &record).is_none()
                {
                    continue;
                }
                if bytes >= bytes_max || records.len() == MAX_KEYED_BATCH_RECORDS as usize {
                    next_offset = record.offset;
                    break 'piece;
                }
                let own = |(name, value): (&str, Option<&[u8]>)| {
                    (name.to_owned(), value.map(Bytes::copy_from_slice))
                };
                let headers: Vec<_> = record.headers().map(own).collect();
                let header_bytes = headers
                    .iter()
                    .map(|(name, value)| name.len() + value.as_ref().map_or(0, Bytes::len));
                bytes += key.len() + value.len() + header_bytes.sum::<usize>();
                let (key, value) =
                    (Bytes::copy_from_slice(key), record.value_bytes().unwrap_or_default());
                records.push(Inherited {
                    key,
                    version: record.offset,
                    value,
                    timestamp_ms: record.timestamp_ms,
                    headers,
                });
            }
        }
        let step = (!records.is_empty()).then_some(Reshape::Inherit { partition: child, records });
        let write = step.map(|step| WriteRequest::Reshape(Arc::new(step)));
        Ok(Some(Inheritance { write, next_offset, end }))
    }

    /// Returns the write that removes a partition that is gone from the next `keys_max` keys of its index, and the last
    /// of these keys. Without one, the write removes the partition.
    pub fn forgetting(
        &self,
        (partition, collection): (u32, u32),
        after: Bytes,
        keys_max: usize,
    ) -> (WriteRequest, Option<Bytes>) {
        let keys = {
            let state = self.state();
            state.root(collection).filter(|_| state.shares_index(collection, partition))
        };
        let last = keys.and_then(|keys| {
            let (mut rest, mut key) =
                (keys.range(Bound::Excluded(&after), Bound::Unbounded), Vec::new());
            (0..keys_max).try_for_each(|_| rest.next_into(&mut key).map(drop))?;
            Some(Bytes::from(key))
        });
        let keys = KeySpan { after, last: last.clone() };
        (WriteRequest::Reshape(Arc::new(Reshape::Forget { partition, keys })), last)
    }

    /// Returns the keys whose values are garbage in a compacted partition, because its children have newer records.
    pub(super) fn given_away(&self, partition: u32) -> Option<Given> {
        let catalog = self.catalog.load();
        let given = catalog.role(partition)?.given.as_ref()?;
        let put = catalog.partitions.get(&partition).filter(|put| put.compact)?;
        let lag_ms =
            self.metadata.load().as_ref().and_then(|metadata| {
                milliseconds(metadata.properties.get(&put.collection)?, LAG_MS)
            });
        let is_old = lag_ms.is_none_or(|lag_ms| {
            given.split_ms.saturating_add_unsigned(lag_ms) <= self.log_time_ms()
        });
        is_old.then(|| given.clone())
    }

    /// Removes the values of [`Shard::given_away`] from fetched batches. Cleaning may never reach them, and a reader
    /// would take them for current once the child has lost the tombstones of their keys.
    pub(super) fn without_given(
        &self,
        partition: u32,
        from: u64,
        parts: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, StorageError> {
        let Some(given) = self.given_away(partition).filter(|given| from < given.before) else {
            return Ok(parts);
        };
        let keeps = |_, record: &RecordView<'_>| {
            record.value.is_none() || record.key.is_none_or(|key| *key < *given.from)
        };
        let kept = |batch: Result<Batch, BatchError>| {
            let batch = batch?;
            Ok(match batch.retain(LIMIT, keeps)? {
                Retained::All => Some(batch.to_bytes()),
                Retained::Some(rest) => Some(rest.to_bytes()),
                Retained::None => None,
            })
        };
        let kept = verified(parts).map(kept).filter_map(Result::transpose);
        kept.collect::<Result<_, _>>().map_err(unreadable(partition, from))
    }
}
