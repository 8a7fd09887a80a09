//! The values that leaves of the key index point at.

mod ahead;

use std::sync::Arc;

use arc_swap::Guard;
use bytes::Bytes;
use prkdb_types::{RecordView, Records, SharedHeaders};

use self::ahead::{Ahead, Cost};
use super::{
    Found, ReadPool, StorageError,
    kv::tree::Leaf,
    log::{PinnedSegments, Segment, Views},
};

/// A reader keeps the views of at most this many segments during a page.
const OPEN_SEGMENTS_MAX: usize = 64;

/// Reads the values of many leaves.
///
/// Compressed batches come from the cache of the node. If a scan needs more batches than the cache holds, the reader
/// [requests the following leaves](ValueReader::wants_leaves), so that it can copy all their records when it decompresses a batch.
#[derive(Debug)]
pub struct ValueReader {
    pub(crate) segments: PinnedSegments,
    /// The segments whose records were prefetched in this page, by their number modulo the length.
    open: Vec<Option<(Arc<Segment>, Arc<Views>)>>,
    compressed: Compressed,
}

/// The state of a reader that concerns compressed batches.
#[derive(Debug, Default)]
struct Compressed {
    /// The batch that was read last, with its segment and position. It may be larger than the cache.
    last: Option<((u32, u32), Records)>,
    /// Counted since the last call of [`ValueReader::read_ahead`].
    cost: Cost,
    /// Set when the cache of this pool has proved too small.
    exceeded: Option<Arc<ReadPool>>,
    ahead: Option<Ahead>,
}

impl ValueReader {
    /// Returns a reader of a snapshot's values.
    pub(super) fn new(segments: &PinnedSegments) -> Self {
        // The clone counts a reference.
        Self { segments: segments.clone(), open: Vec::new(), compressed: Compressed::default() }
    }

    /// Releases the mappings and the batch that no limit counts. Call this before waiting for a client.
    pub fn end_page(&mut self) {
        self.open.clear();
        self.compressed.last = None;
    }

    /// Prefetches records that are about to be read.
    pub fn prefetch(&mut self, leaves: impl Iterator<Item = Leaf>) {
        self.open.resize(OPEN_SEGMENTS_MAX, None);
        let mut last_batch = None;
        for leaf @ Leaf { segment: number, position, .. } in leaves {
            // Keys that were loaded in order are neighbours in a batch, and the processor prefetches those itself.
            if last_batch.replace((number, position)) == Some((number, position)) {
                continue;
            }
            if let Some(slot @ None) = self.open.get_mut(slot_of(number)) {
                let segment = self.segments.get(number.into());
                *slot = segment.map(|it| (Arc::clone(it), Guard::into_inner(it.views())));
            }
            if let Some((segment, views)) = opened(&self.open, number) {
                segment.prefetch_record(views, leaf.record());
            } else if let Some(segment) = self.segments.get(number.into()) {
                segment.prefetch_record(&segment.views(), leaf.record());
            }
        }
    }

    /// Returns whether a scan should call [`ValueReader::read_ahead`] before its next read. This affects only its speed.
    #[inline]
    pub fn wants_leaves(&self) -> bool {
        let Compressed { exceeded, ahead, .. } = &self.compressed;
        ahead.as_ref().map_or(exceeded.is_some(), Ahead::is_over)
    }

    /// Returns whether it has copies of the records that follow, which another reader would have to decompress again.
    pub fn reads_ahead(&self) -> bool {
        self.compressed.ahead.is_some()
    }

    /// Takes the leaves that will be read next, as many as its memory allows.
    pub fn read_ahead(&mut self, leaves: impl Iterator<Item = Leaf>) {
        let Compressed { cost, exceeded, ahead, .. } = &mut self.compressed;
        let (cost, exceeded) = (std::mem::take(cost), exceeded.take());
        let next = ahead.take().or_else(|| exceeded.as_ref().map(Ahead::new));
        *ahead = next.filter(|_| cost.is_wasteful()).map(|next| next.renewed(leaves, cost));
    }

    /// Frees the records that it has read ahead.
    pub fn stop_reading_ahead(&mut self) {
        self.compressed = Compressed::default();
    }

    /// Reads the record at a leaf.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn read(&mut self, leaf: Leaf) -> Result<Found, StorageError> {
        self.with_record(leaf, |segment, record| found(segment, leaf, record))
    }

    /// Reads the record at a leaf of a scan. `following` returns the leaves that the scan will read afterwards.
    ///
    /// # Errors
    /// As [`ValueReader::read`].
    pub fn read_before<Keys: Iterator<Item = (Vec<u8>, Leaf)>>(
        &mut self,
        leaf: Leaf,
        following: impl FnOnce() -> Keys,
    ) -> Result<Found, StorageError> {
        if self.wants_leaves() {
            self.read_ahead(std::iter::once(leaf).chain(following().map(|(_, leaf)| leaf)));
        }
        self.read(leaf)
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
        let loaded;
        let (segment, views): (&Segment, &Views) = match opened(&self.open, leaf.segment) {
            Some(open) => open,
            None => {
                let segment = known(self.segments.get(leaf.segment.into()), leaf)?;
                loaded = segment.views();
                (segment, &loaded)
            }
        };
        let mut value_bytes = 0;
        let visit = |record: &RecordView<'_>| {
            value_bytes = record.value.map_or(0, <[u8]>::len);
            visit(segment, record)
        };
        let compressed = &mut self.compressed;
        let result = match compressed.ahead.as_mut().and_then(|ahead| ahead.take(leaf)) {
            Some((stamp, value)) => {
                visit(&RecordView::of_parts(stamp, (None, Some(value)), &SharedHeaders::default()))
            }
            None => {
                segment.with_record(views, leaf.record(), || compressed.batch(segment, leaf), visit)
            }
        };
        compressed.cost.count_read(value_bytes);
        result
    }

    /// Returns the bytes that it has decompressed since the last call of [`ValueReader::read_ahead`].
    #[cfg(test)]
    pub(crate) fn decompressed_bytes(&self) -> usize {
        self.compressed.cost.decompressed_bytes
    }
}

fn slot_of(segment: u32) -> usize {
    segment as usize % OPEN_SEGMENTS_MAX
}

fn opened(open: &[Option<(Arc<Segment>, Arc<Views>)>], number: u32) -> Option<(&Segment, &Views)> {
    let (segment, views) = open.get(slot_of(number))?.as_ref()?;
    (segment.number == u64::from(number)).then_some((segment, views))
}

impl Compressed {
    /// Returns the records of a leaf's batch. The clones count references.
    fn batch(&mut self, segment: &Segment, leaf: Leaf) -> Result<Records, StorageError> {
        let place = (leaf.segment, leaf.position);
        if let Some((_, records)) = self.last.as_ref().filter(|(last, _)| *last == place) {
            return Ok(records.clone());
        }
        let cached = segment.cached.get(leaf.position);
        let records = cached.map_or_else(|| self.decompress(segment, leaf), Ok)?;
        self.last = Some((place, records.clone()));
        Ok(records)
    }

    fn decompress(&mut self, segment: &Segment, leaf: Leaf) -> Result<Records, StorageError> {
        let records = decompress(segment, leaf)?;
        self.cost.decompressed_bytes += records.payload_len();
        // A scan beyond the cache would only evict the batches of other readers.
        if !self.ahead.as_mut().is_some_and(|ahead| ahead.copy_from(leaf, &records)) {
            segment.cached.insert(leaf.position, &records);
        }
        let pool = segment.cached.pool();
        if self.cost.decompressed_bytes > pool.batch_bytes_max() && self.cost.is_wasteful() {
            self.exceeded.get_or_insert_with(|| Arc::clone(pool));
        }
        Ok(records)
    }
}

/// Returns the verified records of a leaf's batch.
fn decompress(segment: &Segment, leaf: Leaf) -> Result<Records, StorageError> {
    let records = segment.decompress(leaf.position.into())?;
    // The checksum does not cover the batch's first offset, and a batch with a wrong offset must not be cached.
    let record = records.get_at(leaf.start);
    let record = record.map_err(|error| corrupt(segment, leaf, &error.to_string()))?;
    checked_value(segment, leaf, &record)?;
    Ok(records.shrunk())
}

/// Examines the record at a leaf, if its segment is part of the log.
fn with_record<T>(
    segment: Option<&Segment>,
    leaf: Leaf,
    visit: impl FnOnce(&Segment, &RecordView<'_>) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let segment = known(segment, leaf)?;
    let decompressed = || Compressed::default().batch(segment, leaf);
    segment
        .with_record(&segment.views(), leaf.record(), decompressed, |record| visit(segment, record))
}

/// Reads the record at a leaf from its segment, if that is part of the log.
///
/// # Errors
/// [`StorageError::Io`] and [`StorageError::Corrupt`].
pub(super) fn read(segment: Option<&Segment>, leaf: Leaf) -> Result<Found, StorageError> {
    with_record(segment, leaf, |segment, record| found(segment, leaf, record))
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
    with_record(segment, leaf, |segment, record| checked_value(segment, leaf, record).map(visit))
}

/// Reads the record at a leaf with its headers; one without a value has an empty one.
///
/// # Errors
/// As [`read`].
pub(super) fn read_with_headers(
    segment: Option<&Segment>,
    leaf: Leaf,
) -> Result<(Found, Vec<(String, Bytes)>), StorageError> {
    with_record(segment, leaf, |segment, record| {
        let own = |(name, value): (&str, Option<&[u8]>)| {
            (name.to_owned(), Bytes::copy_from_slice(value.unwrap_or_default()))
        };
        Ok((found(segment, leaf, record)?, record.headers().map(own).collect()))
    })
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

fn corrupt(segment: &Segment, leaf: Leaf, found: &str) -> StorageError {
    segment.without_record(leaf.position.into(), found)
}
