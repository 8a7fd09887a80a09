//! The records of one collection by their offsets.

use bytes::Bytes;
use prkdb_types::{
    BatchBuilder, Compression, DecompressLimit, ErrorCode, ProducerStamp,
    batch::{Batches, CheckedBatch, KeyRules, Keyless},
    limits::{MAX_DECOMPRESSED_BATCH, MAX_KEYED_BATCH_RECORDS},
};

use super::{
    Collection, DbError, PrkDb, Reply, Written,
    catalog::for_partition,
    engine::{Done, refused},
    kv::{KEY_BYTES_MAX, VALUE_BYTES_MAX, invalid},
    put_run::Request,
    trim::trim,
};
use crate::storage::sequencer::WriteRequest;

/// The records of one collection. A clone is another handle.
#[derive(Clone, Debug)]
pub struct Stream {
    db: PrkDb,
    collection: Collection,
}

/// A record to append.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// Its key; `None` for a pure event.
    pub key: Option<Bytes>,
    /// Its value; `None` deletes the key.
    pub value: Option<Bytes>,
    /// Its time in milliseconds since 1970; `None` = now.
    pub timestamp_ms: Option<i64>,
    /// Headers: names and values.
    pub headers: Vec<(String, Bytes)>,
}

impl Event {
    /// Returns an event without a key.
    pub fn new(value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..Self::default() }
    }

    /// Sets the record's key.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }
}

/// Records that were read, and where to continue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Events {
    /// Offset and record, in order.
    pub events: Vec<(u64, Event)>,
    /// The offset to continue from.
    pub next_offset: u64,
    /// The offset after the last record there is.
    pub end: u64,
}

impl Stream {
    pub(super) fn new(db: PrkDb, collection: Collection) -> Self {
        Self { db, collection }
    }

    /// Returns an existing partition's number in frames.
    fn place(&self, number: u32) -> Result<u32, DbError> {
        self.resolve()?.place(number)
    }

    /// Fails if the partition was dropped during a read, which then has found it empty.
    fn check_exists(&self, place: u32) -> Result<(), DbError> {
        let state = self.db.shard().partition_state(place);
        state.map(drop).ok_or_else(|| for_partition(self.collection.not_found()))
    }

    fn resolve(&self) -> Result<Collection, DbError> {
        self.collection.resolve(&self.db.shard().catalog()).map_err(for_partition)
    }

    /// Appends records to a partition, in one batch: all of them or none. With a key index every key must
    /// belong to the partition.
    ///
    /// # Errors
    /// `BatchInvalid` for no records or too many, `WrongPartition`, and the errors of [`super::Kv::put`].
    pub fn append(&self, partition: u32, events: &[Event]) -> Reply<Written> {
        let written = move |done: Done| Written {
            partition,
            offset: done.frame.map_or(0, |frame| frame.base_offset),
            revision: done.revision,
            append_time_ms: done.append_time_ms,
            existed: false,
        };
        let may_be_added = self.db.has_pending_changes();
        match self.request(partition, events) {
            Ok(request) => self.db.write(request, written),
            Err(error) if may_be_added && error.code() == ErrorCode::PartitionNotFound => {
                let collection = self.collection.clone();
                let events = events.to_vec();
                self.db.change_collection(move |db| {
                    let request = db.stream_in(&collection).request(partition, &events)?;
                    let (replier, reply) = Reply::waiting();
                    db.engine()
                        .submit(request, Box::new(move |done| replier.answer(done.map(written))));
                    reply.wait()
                })
            }
            Err(error) => Reply::ready(Err(error)),
        }
    }

    fn request(&self, number: u32, events: &[Event]) -> Result<WriteRequest, DbError> {
        self.db.typed().check_untyped(&self.collection)?;
        let collection = self.resolve()?;
        let partition = collection.place(number)?;
        let now_ms = self.db.engine().clock.wall_ms();
        let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
        for event in events {
            let headers: Vec<(&str, &[u8])> =
                event.headers.iter().map(|(name, value)| (name.as_str(), &value[..])).collect();
            builder
                .push(
                    event.timestamp_ms.unwrap_or(now_ms),
                    event.key.as_deref(),
                    event.value.as_deref(),
                    &headers,
                )
                .map_err(|error| refused(error.code(), error.to_string()))?;
        }
        let batch = builder.finish().map_err(|error| refused(error.code(), error.to_string()))?;
        let rules = KeyRules {
            bytes_max: KEY_BYTES_MAX,
            value_bytes_max: VALUE_BYTES_MAX,
            records_max: MAX_KEYED_BATCH_RECORDS,
            decompressed_bytes_max: MAX_DECOMPRESSED_BATCH,
            number,
            partition_of: &|key| collection.partition_of(key),
            keyless: Keyless::Allowed,
        };
        let rules = collection.is_keyed().then_some(&rules);
        let batch = CheckedBatch::check(batch.to_bytes(), rules).map_err(invalid)?;
        Ok(WriteRequest::Batch { partition, collection: self.collection.id(), batch })
    }

    /// Reads records of a partition from an offset on: about `bytes_max` bytes, but at least one if there
    /// is one. Waits for the disk, and not for records to come.
    ///
    /// # Errors
    /// `OffsetOutOfRange` if the offset is outside the partition; `PartitionNotFound`, also if the
    /// collection was dropped.
    pub fn read(&self, partition: u32, from: u64, bytes_max: usize) -> Result<Events, DbError> {
        let place = self.place(partition)?;
        let (log_start, high_watermark) = self.bounds(partition)?;
        if !(log_start..=high_watermark).contains(&from) {
            let message = format!(
                "partition {partition} has offsets from {log_start} to {high_watermark}, not {from}"
            );
            return Err(refused(ErrorCode::OffsetOutOfRange, message));
        }
        let fetched = self.db.shard().fetch(place, from, bytes_max)?;
        self.check_exists(place)?;
        let mut events =
            Events { events: Vec::new(), next_offset: fetched.next_offset, end: high_watermark };
        let damaged =
            |error: prkdb_types::BatchError| refused(ErrorCode::Corrupt, error.to_string());
        for batch in Batches::new(fetched.parts) {
            let batch = batch.map_err(damaged)?;
            batch.verify_crc().map_err(damaged)?;
            let records = batch.records(DecompressLimit::new(MAX_DECOMPRESSED_BATCH));
            for record in &records.map_err(damaged)? {
                let record = record.map_err(damaged)?;
                // A batch may begin before the offset asked for.
                if record.offset >= from {
                    let copy = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
                    let mut headers = Vec::new();
                    for (name, value) in record.headers() {
                        headers.push((name.to_owned(), copy(value.unwrap_or_default())));
                    }
                    let event = Event {
                        key: record.key.map(copy),
                        value: record.value.map(copy),
                        timestamp_ms: Some(record.timestamp_ms),
                        headers,
                    };
                    events.events.push((record.offset, event));
                }
            }
        }
        Ok(events)
    }

    /// Returns the first offset whose record has this time or a later one, in milliseconds since 1970;
    /// `None` if no record is so late.
    ///
    /// # Errors
    /// `PartitionNotFound`, and the errors of reading the log.
    pub fn offset_at_time(&self, partition: u32, time_ms: i64) -> Result<Option<u64>, DbError> {
        let place = self.place(partition)?;
        let found = self.db.shard().offset_at_time(place, time_ms)?;
        self.check_exists(place).map(|()| found.map(|(offset, _)| offset))
    }

    /// Removes the records before an offset, at most up to the end, and returns the new first
    /// offset. Deletes the keys whose latest record is removed. Cleaning frees the disk space
    /// later. The writes of later calls wait until the keys are deleted.
    ///
    /// # Errors
    /// `PartitionNotFound`, and the errors of writing.
    pub fn truncate(&self, partition: u32, before: u64) -> Reply<u64> {
        let collection = self.collection.clone();
        self.db.change_collection(move |db| {
            db.typed().check_untyped(&collection)?;
            let place = db.stream_in(&collection).place(partition)?;
            db.engine().write(Request::Barrier)?;
            let begun = db.shard().log_start(place);
            if let Some(point) = db.shard().trim_point(place, before) {
                trim(db.engine(), (place, collection.id()), (begun, point), || false)?;
            }
            Ok(db.shard().stream_bounds(place).log_start)
        })
    }

    /// Returns the first offset of a partition, and the one after its last record.
    ///
    /// # Errors
    /// `PartitionNotFound`.
    pub fn bounds(&self, partition: u32) -> Result<(u64, u64), DbError> {
        let place = self.place(partition)?;
        let bounds = self.db.shard().stream_bounds(place);
        self.check_exists(place)?;
        Ok((bounds.log_start, bounds.high_watermark))
    }
}
