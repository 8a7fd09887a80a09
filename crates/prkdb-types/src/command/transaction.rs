//! The metadata records that begin and end a Kafka transaction in a shard.
//!
//! An older release must not skip them, or it would show aborted records. It finds no change in them, and stops.

use bytes::Bytes;
use prost::Message;

/// Makes a producer's next transactional batches in a partition wait for an [`EndTransaction`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BeginTransaction {
    /// The transactional id.
    #[prost(string, tag = "1")]
    pub id: String,
    /// The producer.
    #[prost(int64, tag = "2")]
    pub producer: i64,
    /// Rises with each transaction of the producer.
    #[prost(uint64, tag = "3")]
    pub number: u64,
    /// The partition's number in frames.
    #[prost(uint32, tag = "4")]
    pub partition: u32,
    /// Whether its keys may also be in other partitions of the collection.
    #[prost(bool, tag = "5")]
    pub has_keys_of_any_partition: bool,
}

/// Commits or aborts a transaction in all partitions of a shard. It affects only its own number.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct EndTransaction {
    /// The producer.
    #[prost(int64, tag = "1")]
    pub producer: i64,
    /// The number of the transaction.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// Whether it is committed.
    #[prost(bool, tag = "3")]
    pub is_commit: bool,
}

/// A metadata record about a transaction.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum TransactionRecord {
    /// The beginning in one partition.
    #[prost(message, tag = "20")]
    Begin(BeginTransaction),
    /// The end.
    #[prost(message, tag = "21")]
    End(EndTransaction),
}

#[derive(Clone, PartialEq, Eq, Message)]
struct Envelope {
    #[prost(oneof = "TransactionRecord", tags = "20, 21")]
    record: Option<TransactionRecord>,
}

impl TransactionRecord {
    /// Encodes it as the value of a metadata record.
    pub fn into_record(self) -> Bytes {
        Envelope { record: Some(self) }.encode_to_vec().into()
    }

    /// Decodes the value of a metadata record; `None` for every other kind of record.
    pub fn parse_record(value: &[u8]) -> Option<Self> {
        Envelope::decode(value).ok()?.record
    }
}
