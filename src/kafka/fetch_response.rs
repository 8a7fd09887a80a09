//! The answer to `Fetch`, encoded here because the encoder of `kafka-protocol` would copy every batch.

use bytes::{BufMut as _, Bytes, BytesMut};
use kafka_protocol::messages::{TopicName, fetch_request::FetchTopic};
use prkdb_node::limits::HeldBytes;
use prkdb_storage::Bounds;
use prkdb_types::crc::crc32c;
use uuid::Uuid;

use super::{
    call::int32,
    errors::Closed,
    frame::{Body, Frame},
};

/// The first version with variable lengths and tagged fields.
const FLEXIBLE: i16 = 12;

pub(super) struct FetchResponse {
    pub(super) throttle_time_ms: i32,
    pub(super) error_code: i16,
    pub(super) topics: Vec<TopicData>,
    /// The memory that was reserved for its batches.
    pub(super) held: Vec<HeldBytes>,
}

pub(super) struct TopicData {
    name: TopicName,
    id: Uuid,
    pub(super) partitions: Vec<PartitionData>,
}

#[derive(Default)]
pub(super) struct PartitionData {
    index: i32,
    pub(super) error_code: i16,
    /// The offsets that `read_committed` can read.
    pub(super) bounds: Option<Bounds>,
    /// The end for `read_uncommitted`.
    pub(super) log_end: u64,
    /// Whole batches, split at any place.
    pub(super) batches: Vec<Bytes>,
}

impl TopicData {
    pub(super) fn new(asked: &FetchTopic) -> Self {
        let indexes = asked.partitions.iter().map(|asked| asked.partition);
        let partitions = indexes.map(|index| PartitionData { index, ..PartitionData::default() });
        Self { name: asked.topic.clone(), id: asked.topic_id, partitions: partitions.collect() }
    }
}

impl Body for FetchResponse {
    fn write(self, version: i16, frame: &mut Frame) -> Result<(), Closed> {
        frame.held = self.held;
        frame.tail.put_i32(self.throttle_time_ms);
        if version >= 7 {
            frame.tail.put_i16(self.error_code);
            frame.tail.put_i32(0); // Session id.
        }
        put_length(&mut frame.tail, version, self.topics.len(), 4);
        for topic in self.topics {
            if version >= 13 {
                frame.tail.put_slice(topic.id.as_bytes());
            } else {
                put_length(&mut frame.tail, version, topic.name.len(), 2);
                frame.tail.put_slice(topic.name.as_bytes());
            }
            put_length(&mut frame.tail, version, topic.partitions.len(), 4);
            topic.partitions.into_iter().for_each(|partition| partition.write(version, frame));
            put_no_tags(frame, version);
        }
        put_no_tags(frame, version);
        Ok(())
    }
}

impl PartitionData {
    fn write(self, version: i16, frame: &mut Frame) {
        let to = &mut frame.tail;
        let end = self.bounds.map_or(-1, |bounds| bounds.high_watermark.cast_signed());
        to.put_i32(self.index);
        to.put_i16(self.error_code);
        to.put_i64(self.bounds.map_or(-1, |_| self.log_end.cast_signed()));
        to.put_i64(end); // Last stable offset.
        if version >= 5 {
            to.put_i64(self.bounds.map_or(-1, |bounds| bounds.log_start.cast_signed()));
        }
        put_length(to, version, 0, 4); // Aborted transactions.
        if version >= 11 {
            to.put_i32(-1); // Preferred read replica.
        }
        put_length(to, version, self.batches.iter().map(Bytes::len).sum(), 4);
        self.batches.into_iter().for_each(|part| frame.append(part));
        put_no_tags(frame, version);
    }
}

/// Writes a length, which has `size` bytes in the older versions.
fn put_length(to: &mut BytesMut, version: i16, length: usize, size: usize) {
    if version >= FLEXIBLE {
        prost::encoding::encode_varint(length as u64 + 1, to);
    } else {
        to.put_uint(length as u64, size);
    }
}

fn put_no_tags(frame: &mut Frame, version: i16) {
    frame.tail.put_bytes(0, (version >= FLEXIBLE).into());
}

/// Returns a batch without records that takes up one offset.
pub(super) fn empty_batch(offset: u64, leader_epoch: i32) -> Bytes {
    let mut fields = Vec::new();
    fields.put_bytes(0, 6); // Attributes and last offset delta.
    fields.put_bytes(0xff, 30); // No timestamps and no producer.
    fields.put_i32(0); // Records.
    sealed(offset, leader_epoch, fields)
}

/// Returns a marker that commits nothing and takes up one offset. After an empty batch in place of aborted records,
/// librdkafka's position would stay behind the end.
pub(super) fn commit_marker(offset: u64, leader_epoch: i32) -> Bytes {
    let mut fields = Vec::new();
    fields.put_i16(0x30); // Attributes: transaction and control.
    fields.put_bytes(0, 30); // Last offset delta, timestamps, producer and epoch.
    fields.put_i32(-1); // No sequence.
    fields.put_i32(1); // Records.
    // The record's length, no attributes and deltas, the key "commit", a value of zeros, and no headers.
    fields.extend([32, 0, 0, 0, 8, 0, 0, 0, 1, 12, 0, 0, 0, 0, 0, 0, 0]);
    sealed(offset, leader_epoch, fields)
}

fn sealed(offset: u64, leader_epoch: i32, fields: Vec<u8>) -> Bytes {
    let mut batch = Vec::new();
    batch.put_u64(offset);
    batch.put_i32(int32(fields.len() + 9));
    batch.put_i32(leader_epoch);
    batch.put_u8(2); // Magic.
    batch.put_u32(crc32c(&fields));
    batch.extend(fields);
    batch.into()
}
