//! Reads what a move copies, and finds the keys that a partition leaves behind.
//!
//! A move walks the partition's log, and asks the key index which records are the latest of their keys. Only the index
//! knows when a key expires: the default time to live may have changed since the record was appended.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use prkdb_types::{Batch, BatchError, DecompressLimit, RecordView, batch::Batches};
use prost::Message;

use super::Shard;
use crate::{
    StorageError,
    kv::{
        note::{KeySpan, Listing, Note},
        role::{Phase, Role},
        state::DECOMPRESSED_BYTES_MAX,
        tree::{Leaf, NEVER, Root},
    },
    sequencer::{Copied, Reshape, WriteRequest},
};

pub(super) const LIMIT: DecompressLimit = DecompressLimit::new(DECOMPRESSED_BYTES_MAX);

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

pub(super) fn unreadable(
    partition: u32,
    offset: u64,
) -> impl Fn(BatchError) -> StorageError + Copy {
    move |error| StorageError::Discontinuous {
        index: offset,
        reason: format!("partition {partition}: {error}"),
    }
}

pub(super) fn verified(parts: Vec<Bytes>) -> impl Iterator<Item = Result<Batch, BatchError>> {
    Batches::new(parts).map(|batch| batch.and_then(|batch| batch.verify_crc().map(|()| batch)))
}

/// Returns the leaf of a record that is the latest of its key.
pub(super) fn latest(keys: &Root, partition: u32, record: &RecordView<'_>) -> Option<Leaf> {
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
}
