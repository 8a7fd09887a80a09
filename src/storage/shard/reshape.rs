//! Reads what a move copies, and finds the keys that a partition leaves behind.
//!
//! A move walks the partition's log, and asks the key index which records are the latest of their keys. Only the index
//! knows when a key expires: the default time to live may have changed since the record was appended.
//!
//! The batches of open Kafka transactions are copied too. Each request names the transactions that are open in the
//! copy, and the piece says how they have ended.

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use bytes::Bytes;
use prkdb_types::{
    Batch, BatchError, DecompressLimit, RecordView, batch::Batches, command::TransactionRecord,
};
use prost::Message;

use super::Shard;
use crate::{
    StorageError,
    kv::{
        note::{KeySpan, Listing, Note, Outcome},
        role::{Phase, Role},
        state::{DECOMPRESSED_BYTES_MAX, State},
        transactions::Open,
        tree::{Leaf, NEVER, Root},
    },
    sequencer::{Copied, CopiedTransactions, Reshape, WriteRequest},
};

pub(super) const LIMIT: DecompressLimit = DecompressLimit::new(DECOMPRESSED_BYTES_MAX);

/// How far a copy is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PieceCursor {
    /// Its next offset.
    pub offset: u64,
    /// The first producer whose window it lacks.
    pub producer: i64,
    /// The first offset of each of its open transactions.
    pub open: Vec<u64>,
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
    #[prost(message, required, tag = "6")]
    transactions: CopiedTransactions,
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
    // The batches may go into a tail cache, where a slice of a map would keep its segment on the disk after its removal.
    let parts: Vec<Bytes> = parts.into_iter().map(|part| Bytes::copy_from_slice(&part)).collect();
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

    /// Returns how many offsets its partition had after the piece.
    pub fn offsets_left(&self) -> u64 {
        self.source_end.saturating_sub(self.listing.end)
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
        if self.listing.end == from && self.ending.is_none() && self.transactions.ended.is_empty() {
            return Ok(None);
        }
        let batches = verified(self.parts.clone())
            .collect::<Result<_, _>>()
            .map_err(unreadable(partition, from))?;
        let piece = Copied {
            from,
            batches,
            listing: self.listing.clone(),
            ending: self.ending.clone(),
            transactions: self.transactions.clone(),
        };
        Ok(Some(WriteRequest::Reshape(Arc::new(Reshape::Copy { partition, piece }))))
    }
}

/// Returns what is known about the transactions of a copy, and about those of its next batches, which end at `end`.
fn transactions_of(
    state: &State,
    (partition, cursor): (u32, &PieceCursor),
    (batches, end): (&[Batch], u64),
) -> CopiedTransactions {
    let (all, mut copied) = (state.transactions(), CopiedTransactions::default());
    let runs = all.visibility.runs(partition, (cursor.offset, end)).into_iter();
    let runs = runs.map(|(from, to)| (from.max(cursor.offset), to.min(end)));
    copied.aborted = runs.filter(|(from, to)| from < to).collect();
    let mut begun = BTreeSet::new();
    for batch in batches {
        let open = open_of(state, partition, batch);
        if let Some(open) = open.filter(|open| begun.insert(open.head.begin.producer)) {
            let record = TransactionRecord::Begin(open.head.begin.clone()).into_record();
            copied.open.insert(batch.base_offset(), record.into());
        }
    }
    for &first in cursor.open.iter().filter(|first| **first < cursor.offset) {
        if all.open_at(partition, first).is_none() {
            let is_commit = all.visibility.runs(partition, (first, first + 1)).is_empty();
            copied.ended.push(Outcome { first, is_commit });
        }
    }
    copied
}

/// Returns the open transaction of a batch.
fn open_of<'a>(state: &'a State, partition: u32, batch: &Batch) -> Option<&'a Open> {
    let header = batch.header();
    let open = state.transactions().open.get(&(partition, header.producer_id))?;
    (header.is_transactional() && open.head.first <= batch.base_offset()).then_some(open)
}

/// Adds the offset and the expiry of each record of a batch that `expiry` selects.
fn list(
    batch: &Batch,
    listed: &mut Vec<(u64, i64)>,
    expiry: impl Fn(&RecordView<'_>) -> Option<i64>,
) -> Result<(), BatchError> {
    for record in &batch.records(LIMIT)? {
        let record = record?;
        listed.extend(expiry(&record).map(|expires_ms| (record.offset, expires_ms)));
    }
    Ok(())
}

impl Shard {
    /// Returns how far the copy of a partition is.
    pub fn piece_cursor(&self, partition: u32) -> Option<PieceCursor> {
        let state = self.state();
        let open = state.transactions().of_partition(partition).map(|open| open.head.first);
        let open = open.collect();
        Some(PieceCursor { offset: state.partition(partition)?.next_offset, producer: 0, open })
    }

    /// Reads about `bytes_max` bytes of a partition that is moving away. Returns `None` unless this replica has applied
    /// a version of the collection's row: only from then on does it keep all that the copy needs.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`]; [`StorageError::Discontinuous`] for a damaged batch.
    pub fn piece(
        &self,
        partition: u32,
        version: u64,
        cursor: &PieceCursor,
        bytes_max: usize,
    ) -> Result<Option<Piece>, StorageError> {
        // The role is read first: a partition that is sealed by then has its last record.
        let catalog = self.catalog();
        let is_source = |role: &&Role| matches!(role.phase(), Phase::Held | Phase::Sealed);
        let role = catalog.role(partition).filter(is_source);
        let (Some(role), Some(put)) = (role, catalog.partitions.get(&partition)) else {
            return Ok(None);
        };
        let (bounds, end) = (self.stream_bounds(partition), self.log_end(partition));
        // A replica that no longer leads may have less than the copy.
        if catalog.partition_version(partition) < version || end < cursor.offset {
            return Ok(None);
        }
        let fetched =
            self.fetch_uncommitted(partition, cursor.offset.max(bounds.log_start), bytes_max)?;
        let unreadable = unreadable(partition, cursor.offset);
        let batches: Vec<Batch> =
            Batches::new(fetched.parts.clone()).collect::<Result<_, _>>().map_err(unreadable)?;
        // Taken after the batches: whatever has replaced one of their records comes in a later piece.
        // Keys and transactions are of one moment, since a commit changes both.
        let state = self.state();
        let keys = state.root(put.collection);
        let transactions =
            transactions_of(&state, (partition, cursor), (&batches, fetched.next_offset));
        let is_kept = |batch: &&Batch| {
            let run = transactions.aborted.range(..=batch.base_offset()).next_back();
            run.is_none_or(|(_, end)| *end <= batch.base_offset())
        };
        let (pending, committed): (Vec<_>, Vec<_>) =
            batches.iter().filter(is_kept).partition(|it| open_of(&state, partition, it).is_some());
        let mut listed = Vec::new();
        for batch in pending.into_iter().filter(|_| keys.is_some()) {
            list(batch, &mut listed, |record| {
                state.pending_expiry(put.collection, record.key?, (partition, record.offset))
            })
            .map_err(unreadable)?;
        }
        drop(state);
        if let Some(keys) = keys {
            for batch in committed {
                list(batch, &mut listed, |record| match record.value {
                    Some(_) => latest(&keys, partition, record).map(|leaf| leaf.expires_ms),
                    // A parent has tombstones of keys that its children may have given a value since.
                    None => record.key.filter(|key| role.contains(key)).map(|_| NEVER),
                })
                .map_err(unreadable)?;
            }
        }
        listed.sort_unstable();
        let parts = if transactions.aborted.is_empty() {
            fetched.parts
        } else {
            batches.iter().filter(is_kept).map(Batch::to_bytes).collect()
        };
        let mut piece = Piece {
            listing: Listing::new(&listed, fetched.next_offset),
            parts,
            source_end: fetched.bounds.high_watermark,
            transactions,
            ..Piece::default()
        };
        // Below level 4 the piece stops before an open transaction, whose end must reach this shard first.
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
