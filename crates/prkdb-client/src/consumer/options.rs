//! Options of a consumer.

use std::collections::BTreeMap;

use prkdb_proto::v1::{Position, position::Place};

/// Where to start in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartAt {
    /// At the first record that exists.
    #[default]
    Earliest,
    /// At the end: after the last record that exists when the consumer is opened.
    Latest,
    /// At this offset.
    Offset(u64),
    /// At the first record with this timestamp or a later one, in milliseconds since 1970. All records after it are
    /// read, whatever their timestamps. If there is no such record, at the end.
    TimestampMs(i64),
}

impl StartAt {
    /// Returns the position as it is sent to a server.
    pub(super) fn position(self) -> Position {
        let place = match self {
            Self::Earliest => Place::Earliest(true),
            Self::Latest => Place::Latest(true),
            Self::Offset(offset) => Place::Offset(offset),
            Self::TimestampMs(timestamp_ms) => Place::TimestampMs(timestamp_ms),
        };
        Position { place: Some(place) }
    }
}

/// The partitions and offsets that a [`crate::Consumer`] reads.
#[derive(Clone, Debug, Default)]
pub struct ConsumerOptions {
    /// Where to start in partitions that `partitions` does not contain. Default: at the first record.
    pub start: StartAt,
    /// Numbers of the partitions to read, and where to start in each. Default: empty, which means all partitions.
    /// Those that exist when the consumer is opened are read from `start`, and those that are added later from their
    /// first record.
    pub partitions: BTreeMap<u32, StartAt>,
    /// Whether partitions that are added later are read too, from their first record, although `partitions` is not empty.
    /// Default: false.
    pub reads_added_partitions: bool,
    /// Offset before which to stop in a partition. Other partitions are followed without an end; partitions that are
    /// not read are ignored. Default: empty.
    pub until: BTreeMap<u32, u64>,
}
