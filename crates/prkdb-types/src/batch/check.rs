//! The rules for keys, values and batches. A client checks them before it sends, a node and an embedded database before
//! they store.

use std::ops::Range;

use bytes::Bytes;

use super::{Batch, BatchError, BatchHeader, DecompressLimit, HEAD_LEN, RecordView};
use crate::{ErrorCode, crc::crc32c, headers, limits::MAX_DECOMPRESSED_BATCH};

/// Why a key, a value or a batch is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct InputError {
    /// The row of the table of errors.
    pub code: ErrorCode,
    /// The problem, and the limit that applies.
    pub message: String,
}

impl InputError {
    pub(super) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Names the record of a batch that the error is about.
    fn in_record(self, number: usize) -> Self {
        Self { message: format!("record {number}: {}", self.message), ..self }
    }
}

impl From<BatchError> for InputError {
    fn from(error: BatchError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

/// Checks the length of a key.
///
/// # Errors
/// [`ErrorCode::KeyEmpty`], [`ErrorCode::KeyTooLarge`].
pub fn check_key(key: &[u8], bytes_max: usize) -> Result<(), InputError> {
    if key.is_empty() {
        return Err(InputError::new(ErrorCode::KeyEmpty, "a key must have at least one byte"));
    }
    if key.len() > bytes_max {
        let message = format!("key is {} bytes, limit {bytes_max} bytes", key.len());
        return Err(InputError::new(ErrorCode::KeyTooLarge, message));
    }
    Ok(())
}

/// Checks the length of a value.
///
/// # Errors
/// [`ErrorCode::ValueTooLarge`].
pub fn check_value(bytes: usize, bytes_max: usize) -> Result<(), InputError> {
    if bytes > bytes_max {
        let message = format!("value is {bytes} bytes, limit {bytes_max} bytes");
        return Err(InputError::new(ErrorCode::ValueTooLarge, message));
    }
    Ok(())
}

/// Checks that a record is sent to the partition of its key.
///
/// # Errors
/// [`ErrorCode::WrongPartition`].
pub fn check_partition(sent_to: u32, of_key: u32) -> Result<(), InputError> {
    if sent_to != of_key {
        let message = format!("the key belongs to partition {of_key}, not {sent_to}");
        return Err(InputError::new(ErrorCode::WrongPartition, message));
    }
    Ok(())
}

/// The rules for the records of a partition with a key index.
pub struct KeyRules<'a> {
    /// Longest key in bytes.
    pub bytes_max: usize,
    /// Longest value in bytes.
    pub value_bytes_max: usize,
    /// Most records of a batch.
    pub records_max: u32,
    /// Most bytes of a batch when decompressed.
    pub decompressed_bytes_max: usize,
    /// The partition's number in its collection.
    pub number: u32,
    /// The number of the partition that a key belongs to.
    pub partition_of: &'a dyn Fn(&[u8]) -> u32,
    /// How a record without a key is handled.
    pub keyless: Keyless,
}

/// How a record without a key is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keyless {
    /// The record is refused.
    Refused,
    /// The record is stored as an event, and not indexed.
    Allowed,
}

/// A batch that can be stored: its checksum and its largest timestamp are right, and every record can be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedBatch {
    batch: Batch,
    header: BatchHeader,
    is_from_kafka: bool,
    has_keys_of_any_partition: bool,
    first_sequence: FirstSequence,
}

/// The sequences that a batch may have if its partition does not know its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstSequence {
    Zero,
    Any,
    None,
}

impl CheckedBatch {
    /// Checks a batch as a producer sent it. `keys` are the rules of a collection with a key index. A wrong largest
    /// timestamp is corrected, as Kafka's broker does: Sarama before 1.45.1 sends -1.
    ///
    /// # Errors
    /// An [`InputError`] that names the record, if one is wrong.
    pub fn check(bytes: Bytes, keys: Option<&KeyRules<'_>>) -> Result<Self, InputError> {
        Self::check_from(bytes, keys, false)
    }

    /// As [`CheckedBatch::check`], with what Kafka also allows: an epoch and a sequence without a producer, which are
    /// removed, an empty key where a key is demanded, and the attribute of a transaction.
    ///
    /// # Errors
    /// As there.
    pub fn check_kafka(bytes: Bytes, keys: Option<&KeyRules<'_>>) -> Result<Self, InputError> {
        Self::check_from(without_stray_sequence(&bytes).unwrap_or(bytes), keys, true)
    }

    fn check_from(
        bytes: Bytes,
        keys: Option<&KeyRules<'_>>,
        is_from_kafka: bool,
    ) -> Result<Self, InputError> {
        let batch = Batch::parse(bytes)?;
        let header = batch.header();
        batch.verify_crc()?;
        let allowed =
            if is_from_kafka && header.has_producer() { super::header::TRANSACTIONAL } else { 0 };
        BatchHeader { attributes: header.attributes & !allowed, ..header }.check_produced()?;
        if let Some(rules) = keys {
            rules.check_count(&header)?;
        }
        let batch = check_records(batch, keys, is_from_kafka)?;
        Ok(Self {
            header: batch.header(),
            batch,
            is_from_kafka,
            has_keys_of_any_partition: false,
            first_sequence: FirstSequence::Zero,
        })
    }

    /// Returns whether a Kafka client sent it. Such a client may encode a repeat anew, with another checksum.
    pub fn is_from_kafka(&self) -> bool {
        self.is_from_kafka
    }

    /// Marks a batch whose keys may also be in other partitions of its collection.
    #[must_use]
    pub fn with_keys_of_any_partition(self) -> Self {
        Self { has_keys_of_any_partition: true, ..self }
    }

    /// Returns whether its keys may also be in other partitions of its collection.
    pub fn has_keys_of_any_partition(&self) -> bool {
        self.has_keys_of_any_partition
    }

    /// Marks a batch that may have any sequence if its partition does not know its producer, as in Kafka.
    #[must_use]
    pub fn with_any_first_sequence(self) -> Self {
        Self { first_sequence: FirstSequence::Any, ..self }
    }

    /// Returns whether it may have any sequence if its partition does not know its producer.
    pub fn takes_any_first_sequence(&self) -> bool {
        self.first_sequence == FirstSequence::Any
    }

    /// Marks a batch that is refused if its partition does not know its producer, because it may be stored already.
    #[must_use]
    pub fn with_known_producer(self) -> Self {
        Self { first_sequence: FirstSequence::None, ..self }
    }

    /// Returns whether it is refused if its partition does not know its producer.
    pub fn needs_known_producer(&self) -> bool {
        self.first_sequence == FirstSequence::None
    }

    /// Gives all records the server's time, in milliseconds since 1970, in place of the producer's.
    ///
    /// # Errors
    /// None for a batch that was checked; it is parsed again.
    pub fn with_append_time(self, time_ms: i64) -> Result<Self, InputError> {
        let attributes = self.header.attributes | super::header::APPEND_TIME;
        // Earlier releases ignore the attribute, and add each record's distance from the first to the base.
        let header = BatchHeader {
            attributes,
            base_timestamp: time_ms,
            max_timestamp: time_ms,
            ..self.header
        };
        self.with_header(&header)
    }

    /// Sets the attribute of a transaction.
    ///
    /// # Errors
    /// None for a batch that was checked; it is parsed again.
    #[doc(hidden)]
    pub fn in_transaction(self) -> Result<Self, InputError> {
        let attributes = self.header.attributes | super::header::TRANSACTIONAL;
        let header = BatchHeader { attributes, ..self.header };
        self.with_header(&header)
    }

    fn with_header(self, header: &BatchHeader) -> Result<Self, InputError> {
        let mut whole = Vec::from(self.batch.to_bytes());
        Batch::seal(header, &mut whole);
        let batch = Batch::parse(whole.into())?;
        Ok(Self { header: batch.header(), batch, ..self })
    }

    /// Returns the batch.
    pub fn batch(&self) -> &Batch {
        &self.batch
    }

    /// Returns its fixed fields.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Returns the batch's producer, if it has one: repeats of it are then recognised.
    pub fn producer(&self) -> Option<i64> {
        self.header.has_producer().then_some(self.header.producer_id)
    }
}

impl Batch {
    /// Returns the largest timestamp of the records. Older versions stored batches whose header lacks it.
    pub fn max_timestamp(&self) -> i64 {
        let header = self.header();
        if header.max_timestamp >= header.base_timestamp {
            return header.max_timestamp;
        }
        let records = self.records(DecompressLimit::new(MAX_DECOMPRESSED_BATCH));
        records.and_then(|records| records.check()).unwrap_or(header.base_timestamp)
    }
}

/// Checks every record of a batch, and corrects its largest timestamp.
pub(super) fn check_records(
    batch: Batch,
    keys: Option<&KeyRules<'_>>,
    is_from_kafka: bool,
) -> Result<Batch, InputError> {
    let header = batch.header();
    let limit = keys.map_or(MAX_DECOMPRESSED_BATCH, |rules| rules.decompressed_bytes_max);
    let records = batch.records(DecompressLimit::new(limit))?;
    let mut max_timestamp = i64::MIN;
    if let Some(rules) = keys {
        for (number, record) in records.iter().enumerate() {
            let record = record?;
            max_timestamp = max_timestamp.max(record.timestamp_ms);
            let checked = rules.check_record(&record, is_from_kafka);
            checked.map_err(|error| error.in_record(number))?;
        }
    } else {
        max_timestamp = records.check()?;
    }
    if max_timestamp == header.max_timestamp {
        return Ok(batch);
    }
    let mut whole = Vec::from(batch.to_bytes());
    Batch::seal(&BatchHeader { max_timestamp, ..header }, &mut whole);
    Ok(Batch::parse(whole.into())?)
}

/// Returns a copy with epoch and sequence -1 if a batch has others without a producer, which readers would refuse.
fn without_stray_sequence(bytes: &[u8]) -> Option<Bytes> {
    const EPOCH_AND_SEQUENCE: Range<usize> = 51..57;
    let header = BatchHeader::peek(bytes)?;
    if header.producer_id != -1 || (header.producer_epoch, header.base_sequence) == (-1, -1) {
        return None;
    }
    let mut copy = bytes.to_vec();
    copy.get_mut(EPOCH_AND_SEQUENCE)?.fill(0xff);
    // A wrong checksum stays wrong.
    let crc = header.crc ^ crc32c(bytes.get(HEAD_LEN..)?) ^ crc32c(copy.get(HEAD_LEN..)?);
    copy.get_mut(HEAD_LEN - 4..HEAD_LEN)?.copy_from_slice(&crc.to_be_bytes());
    Some(copy.into())
}

impl KeyRules<'_> {
    /// Returns the records of a Kafka client's batch that break the rules, by their number in it. Returns `None` if
    /// there are more than `count_max`, or if the batch cannot be read.
    #[doc(hidden)]
    pub fn refused_records(
        &self,
        bytes: Bytes,
        count_max: usize,
    ) -> Option<Vec<(usize, InputError)>> {
        let batch = Batch::parse(without_stray_sequence(&bytes).unwrap_or(bytes)).ok()?;
        let records = batch.records(DecompressLimit::new(self.decompressed_bytes_max)).ok()?;
        let mut refused = Vec::new();
        for (number, record) in records.iter().enumerate() {
            let error = self.check_record(&record.ok()?, true).err();
            refused.extend(error.map(|error| (number, error)));
            if refused.len() > count_max {
                return None;
            }
        }
        Some(refused)
    }

    fn check_count(&self, header: &BatchHeader) -> Result<(), InputError> {
        let (count, limit) = (header.record_count(), self.records_max);
        if count > limit {
            let message = format!("batch has {count} records, limit {limit} with a key index");
            return Err(InputError::new(ErrorCode::BatchInvalid, message));
        }
        Ok(())
    }

    #[inline]
    fn check_record(&self, record: &RecordView<'_>, is_from_kafka: bool) -> Result<(), InputError> {
        self.check_key_and_value(record.key, record.value, is_from_kafka)?;
        let ttl = headers::ttl(record);
        ttl.map(drop).map_err(|error| InputError::new(ErrorCode::BatchInvalid, error.to_string()))
    }

    fn check_key_and_value(
        &self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        is_from_kafka: bool,
    ) -> Result<(), InputError> {
        check_value(value.map_or(0, <[u8]>::len), self.value_bytes_max)?;
        // An empty key is stored, and not indexed.
        let takes_events = self.keyless == Keyless::Allowed;
        if key.map_or(takes_events, |key| key.is_empty() && (takes_events || is_from_kafka)) {
            return Ok(());
        }
        let missing = || InputError::new(ErrorCode::KeyEmpty, "the record has no key");
        let key = key.ok_or_else(missing)?;
        check_key(key, crate::limits::key_limit(self.bytes_max, value.is_some()))?;
        check_partition(self.number, (self.partition_of)(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Compression, ProducerStamp, crc32c};

    /// Checks a batch of two records whose fixed fields are changed; its checksum is right.
    fn check(change: impl FnOnce(&mut [u8])) -> Result<CheckedBatch, InputError> {
        let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
        for value in ["one", "two"] {
            builder.push(0, None, Some(value.as_bytes()), &[]).unwrap();
        }
        let mut bytes = builder.finish().unwrap().to_bytes().to_vec();
        change(&mut bytes);
        let crc = crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        CheckedBatch::check(bytes.into(), None)
    }

    #[test]
    fn the_largest_timestamp_comes_from_the_records() {
        let rules = KeyRules {
            bytes_max: 9,
            value_bytes_max: 9,
            records_max: 9,
            decompressed_bytes_max: 999,
            number: 0,
            partition_of: &|_| 0,
            keyless: Keyless::Allowed,
        };
        for codec in [Compression::None, Compression::Gzip] {
            let mut builder = BatchBuilder::new(ProducerStamp::NONE, codec);
            for time in [5000, 9000, 7000] {
                builder.push(time, None, Some(b"value"), &[]).unwrap();
            }
            let right = builder.finish().unwrap();
            for max_timestamp in [-1, 0, 7000, 9000, i64::MAX] {
                let mut sent = right.to_bytes().to_vec();
                Batch::seal(&BatchHeader { max_timestamp, ..right.header() }, &mut sent);
                for keys in [None, Some(&rules)] {
                    let checked = CheckedBatch::check(sent.clone().into(), keys).unwrap();
                    assert_eq!((checked.batch(), checked.header()), (&right, &right.header()));
                }
                if max_timestamp <= 0 {
                    assert_eq!(Batch::parse(sent.into()).unwrap().max_timestamp(), 9000);
                }
            }
        }
    }

    #[test]
    fn a_batch_that_no_reader_can_read_is_refused() {
        check(|_| ()).unwrap();
        let gzip_that_is_none = check(|bytes| bytes[22] = 1);
        let two_records_counted_as_one = check(|bytes| (bytes[26], bytes[60]) = (0, 1));
        for wrong in [gzip_that_is_none, two_records_counted_as_one] {
            let refused = wrong.unwrap_err();
            assert_eq!(refused.code, ErrorCode::BatchInvalid, "{refused}");
        }
    }
}
