//! The effective settings of a producer: its options within the limits of server and collection, and the checks of
//! records.

use std::{sync::Arc, time::Duration};

use prkdb_proto::v1::{Cleanup, KeyIndex, Limits};
use prkdb_types::{
    Compression, ErrorCode,
    batch::{InputError, check_key, check_partition, check_value},
    limits,
};
use tokio::sync::watch;

use crate::{
    error::ClientError,
    producer::{ProducerOptions, Record},
    routes::Partitions,
};

/// The largest overhead of a message around its records: the batch's fixed fields and those of the protocol.
const ENVELOPE_BYTES: usize = 128;

/// The options of a producer, within the limits.
#[derive(Debug)]
pub(super) struct Settings {
    /// The partitions when the producer was opened.
    pub(super) partitions: Arc<Partitions>,
    /// The same with the partitions that were added since.
    pub(super) latest: watch::Receiver<Arc<Partitions>>,
    pub(super) batch_bytes: usize,
    pub(super) batch_records: u32,
    pub(super) linger: Duration,
    pub(super) in_flight: usize,
    pub(super) compression: Compression,
    pub(super) buffer_bytes: usize,
    is_keyed: bool,
    record_bytes_max: usize,
    key_bytes_max: usize,
    value_bytes_max: usize,
}

impl Settings {
    pub(super) fn new(
        options: &ProducerOptions,
        mut latest: watch::Receiver<Arc<Partitions>>,
        reported: &Limits,
    ) -> Self {
        let partitions = Arc::clone(&latest.borrow_and_update());
        let limit =
            |reported: u64, default: usize| match usize::try_from(reported).unwrap_or(usize::MAX) {
                0 => default,
                reported => reported,
            };
        let message_bytes = limit(reported.max_message_bytes, limits::MAX_MESSAGE_DEFAULT);
        let record_bytes_max = message_bytes.saturating_sub(ENVELOPE_BYTES);
        let settings = partitions.collection().settings.unwrap_or_default();
        let is_keyed = settings.key_index() == KeyIndex::On;
        // Only the size of its batch limits a record of a compacted Kafka topic.
        let is_topic =
            partitions.has_client_partitioner() && settings.cleanup() == Cleanup::Compact;
        let records_max = match reported.max_keyed_batch_records {
            _ if !is_keyed => u32::MAX,
            0 => limits::MAX_KEYED_BATCH_RECORDS,
            reported => reported,
        };
        Self {
            partitions,
            latest,
            batch_bytes: options.batch_bytes.min(record_bytes_max),
            batch_records: options.batch_records.clamp(1, records_max),
            linger: options.linger.min(crate::client::WAIT_MAX),
            in_flight: options.in_flight.clamp(1, limits::PRODUCER_WINDOW_BATCHES),
            compression: options.compression,
            buffer_bytes: options.buffer_bytes,
            is_keyed: is_keyed && !is_topic,
            record_bytes_max,
            key_bytes_max: limit(reported.max_key_bytes, limits::MAX_KEY_CEILING),
            value_bytes_max: limit(reported.max_value_bytes, limits::MAX_VALUE_CEILING),
        }
    }

    /// Refuses a record that would make the server refuse its whole batch. Returns how many bytes it adds to a batch at
    /// most.
    pub(super) fn check(&self, record: &Record<'_>) -> Result<usize, ClientError> {
        if let Some(partition) = record.partition
            && partition >= self.partitions.count()
            && let count = self.latest.borrow().count()
            && partition >= count
        {
            let name = &self.partitions.collection().name;
            let message = format!(
                "collection '{name}' has no partition {partition}; its partition count is {count}"
            );
            return Err(refuse(ErrorCode::PartitionNotFound, message));
        }
        let bytes_max = record.bytes_max();
        if bytes_max > self.record_bytes_max {
            let limit = self.record_bytes_max;
            let message = format!("record is {bytes_max} bytes, limit {limit} bytes");
            return Err(refuse(ErrorCode::MessageTooLarge, message));
        }
        // Without a key index keys and values have no limit of their own.
        if self.is_keyed {
            self.check_keyed(record)?;
        }
        Ok(bytes_max)
    }

    fn check_keyed(&self, record: &Record<'_>) -> Result<(), InputError> {
        if let Some(key) = record.key.filter(|key| !key.is_empty()) {
            check_key(key, limits::key_limit(self.key_bytes_max, record.value.is_some()))?;
            if let Some(partition) = record.partition
                && let latest = self.latest.borrow()
                && !latest.has_client_partitioner()
            {
                check_partition(partition, latest.of(key))?;
            }
        }
        check_value(record.value.map_or(0, <[u8]>::len), self.value_bytes_max)
    }
}

fn refuse(code: ErrorCode, message: String) -> ClientError {
    ClientError::Request { code, message }
}
