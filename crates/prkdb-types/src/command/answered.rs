//! The metadata record of a write that was answered and has no record of its own.

use bytes::{Bytes, BytesMut};
use prost::Message;

use super::{ShardChange, ShardCommand, Trim};

/// A write that was answered without a record: a delete that found nothing, or a refused `if-absent`. It uses up the
/// write's sequence, so that an attempt that arrives late gets the same answer and changes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct AnsweredWrite {
    /// The partition's number in frames.
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// The producer.
    #[prost(int64, tag = "2")]
    pub producer: i64,
    /// The producer's epoch.
    #[prost(int32, tag = "3")]
    pub epoch: i32,
    /// The sequence that is used up.
    #[prost(int32, tag = "4")]
    pub sequence: i32,
    /// The checksum of the batch that each attempt of the write becomes.
    #[prost(fixed32, tag = "5")]
    pub crc: u32,
    /// The version that the key had; 0 where it had no value.
    #[prost(uint64, tag = "6")]
    pub version: u64,
}

/// The field of a [`ShardCommand`]'s record that older nodes skip.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Extension {
    #[prost(message, optional, tag = "7")]
    answered: Option<AnsweredWrite>,
}

/// Returns a metadata record for newer nodes: older ones read a [`Trim`] that removes nothing.
pub(super) fn with_extension(partition: u32, extension: &impl Message) -> Bytes {
    let change = Trim { partition, log_start: 0, bytes: 0 };
    let command =
        ShardCommand { id: partition.into(), version: 0, change: Some(ShardChange::Trim(change)) };
    let mut record = BytesMut::from(command.to_record().as_ref());
    record.extend_from_slice(&extension.encode_to_vec());
    record.freeze()
}

impl AnsweredWrite {
    /// Encodes it as the value of a metadata record. Older nodes read a [`Trim`] that removes nothing.
    pub fn to_record(&self) -> Bytes {
        with_extension(self.partition, &Extension { answered: Some(*self) })
    }

    /// Decodes the value of a metadata record; `None` for every other kind of record.
    pub fn parse_record(value: &[u8]) -> Option<Self> {
        Extension::decode(value).ok()?.answered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_node_reads_a_trim_that_removes_nothing() {
        let answered =
            AnsweredWrite { partition: 9, producer: 7, epoch: 0, sequence: 3, crc: 5, version: 2 };
        let record = answered.to_record();
        assert_eq!(AnsweredWrite::parse_record(&record), Some(answered));
        let trim = Trim { partition: 9, log_start: 0, bytes: 0 };
        let read = ShardCommand::parse_record(&record).unwrap();
        assert_eq!(read, ShardCommand { id: 9, version: 0, change: Some(ShardChange::Trim(trim)) });
        assert_eq!(AnsweredWrite::parse_record(&read.to_record()), None);
    }
}
