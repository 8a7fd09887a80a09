//! The values that leaves of the key index point at.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use prkdb_types::{BatchError, RecordView, Records};

use super::{
    Found, StorageError,
    kv::tree::Leaf,
    log::{PinnedSegments, Segment},
};

/// Batches that a reader keeps. Neighbouring keys of one load are in one batch per partition.
const KEPT_MAX: usize = 16;
/// Bytes of the batches that a reader keeps, beside the one it reads from.
const KEPT_BYTES_MAX: usize = 2 << 20;

/// Reads the values of many leaves: a compressed batch that was read lately is not verified and decompressed
/// again for each of its records.
#[derive(Debug)]
pub struct ValueReader {
    pub(crate) segments: PinnedSegments,
    kept: VecDeque<Kept>,
}

/// A decompressed batch.
#[derive(Debug)]
struct Kept {
    segment: Arc<Segment>,
    position: u32,
    records: Records,
}

impl ValueReader {
    /// Returns a reader of a snapshot's values.
    pub(super) fn new(segments: &PinnedSegments) -> Self {
        // The clone counts a reference.
        Self { segments: segments.clone(), kept: VecDeque::new() }
    }

    /// Returns the size of the decompressed batches that it keeps.
    pub fn cached_bytes(&self) -> usize {
        self.kept.iter().map(Kept::bytes).sum()
    }

    /// Frees those batches.
    pub fn clear_cache(&mut self) {
        self.kept.clear();
    }

    /// Prefetches records that are about to be read.
    pub fn prefetch(&self, leaves: impl Iterator<Item = Leaf>) {
        let mut last_batch = None;
        for Leaf { segment, position, start, .. } in leaves {
            // Keys that were loaded in order are neighbours in a batch, and the processor prefetches those itself.
            if last_batch.replace((segment, position)) != Some((segment, position))
                && let Some(segment) = self.segments.get(segment.into())
            {
                segment.prefetch_record(position.into(), start);
            }
        }
    }

    /// Reads the record at a leaf.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn read(&mut self, leaf: Leaf) -> Result<Found, StorageError> {
        self.with_record(leaf, |segment, record| found(segment, leaf, record))
    }

    /// Calls `visit` with the value and the timestamp of the record at a leaf, without a copy of the value.
    ///
    /// # Errors
    /// As [`ValueReader::read`].
    pub fn with_value<T>(
        &mut self,
        leaf: Leaf,
        visit: impl FnOnce(&[u8], i64) -> T,
    ) -> Result<T, StorageError> {
        self.with_record(leaf, |segment, record| {
            Ok(visit(checked_value(segment, leaf, record)?, record.timestamp_ms))
        })
    }

    fn with_record<T>(
        &mut self,
        leaf: Leaf,
        visit: impl FnOnce(&Segment, &RecordView<'_>) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let is_kept = |kept: &&Kept| {
            (kept.segment.number, kept.position) == (u64::from(leaf.segment), leaf.position)
        };
        if let Some(kept) = self.kept.iter().find(is_kept) {
            let record = kept.records.get_at(leaf.start);
            let record = record.map_err(|error| damaged(&kept.segment, leaf, &error))?;
            return visit(&kept.segment, &record);
        }
        let segment = known(self.segments.get(u64::from(leaf.segment)), leaf)?;
        let visit = |record: &RecordView<'_>| visit(segment, record);
        let (found, records) = segment.with_record(leaf.position.into(), leaf.start, visit)?;
        let Some(records) = records else { return found };
        let kept = Kept { segment: Arc::clone(segment), position: leaf.position, records };
        self.kept.truncate(KEPT_MAX - 1);
        while self.cached_bytes() > KEPT_BYTES_MAX {
            self.kept.pop_back();
        }
        self.kept.push_front(kept);
        found
    }
}

impl Kept {
    fn bytes(&self) -> usize {
        self.records.payload_len()
    }
}

/// Reads the record at a leaf from its segment, if that is part of the log.
///
/// # Errors
/// [`StorageError::Io`] and [`StorageError::Corrupt`].
pub(super) fn read(segment: Option<&Segment>, leaf: Leaf) -> Result<Found, StorageError> {
    let segment = known(segment, leaf)?;
    segment
        .with_record(u64::from(leaf.position), leaf.start, |record| found(segment, leaf, record))?
        .0
}

/// Examines the value of the record at a leaf, without a copy of it.
///
/// # Errors
/// As [`read`].
pub(super) fn with_value<T>(
    segment: Option<&Segment>,
    leaf: Leaf,
    visit: impl FnOnce(&[u8]) -> T,
) -> Result<T, StorageError> {
    let segment = known(segment, leaf)?;
    segment
        .with_record(u64::from(leaf.position), leaf.start, |record| {
            checked_value(segment, leaf, record).map(visit)
        })?
        .0
}

/// Reads the record at a leaf with its headers; one without a value has an empty one.
///
/// # Errors
/// As [`read`].
pub(super) fn read_with_headers(
    segment: Option<&Segment>,
    leaf: Leaf,
) -> Result<(Found, Vec<(String, Bytes)>), StorageError> {
    let segment = known(segment, leaf)?;
    segment
        .with_record(u64::from(leaf.position), leaf.start, |record| {
            let own = |(name, value): (&str, Option<&[u8]>)| {
                (name.to_owned(), Bytes::copy_from_slice(value.unwrap_or_default()))
            };
            Ok((found(segment, leaf, record)?, record.headers().map(own).collect()))
        })?
        .0
}

fn known<S>(segment: Option<S>, leaf: Leaf) -> Result<S, StorageError> {
    segment.ok_or_else(|| StorageError::Discontinuous {
        index: leaf.version,
        reason: format!("segment {} is not part of the log", leaf.segment),
    })
}

fn found(segment: &Segment, leaf: Leaf, record: &RecordView<'_>) -> Result<Found, StorageError> {
    checked_value(segment, leaf, record)?;
    Ok(Found {
        value: record.value_bytes_alone().unwrap_or_default(),
        version: leaf.version,
        partition: leaf.partition,
        timestamp_ms: record.timestamp_ms,
        expires_ms: leaf.expires_ms,
    })
}

/// Returns the value of a record, if it is the one that the leaf points at.
fn checked_value<'r>(
    segment: &Segment,
    leaf: Leaf,
    record: &RecordView<'r>,
) -> Result<&'r [u8], StorageError> {
    if record.offset != leaf.version {
        return Err(corrupt(segment, leaf, &format!("that of offset {}", record.offset)));
    }
    record.value.ok_or_else(|| corrupt(segment, leaf, "a tombstone"))
}

fn damaged(segment: &Segment, leaf: Leaf, error: &BatchError) -> StorageError {
    corrupt(segment, leaf, &error.to_string())
}

fn corrupt(segment: &Segment, leaf: Leaf, found: &str) -> StorageError {
    segment.corrupt(u64::from(leaf.position), "a batch with the record", found)
}
