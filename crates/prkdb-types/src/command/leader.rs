//! The metadata record that says which node is to lead a shard.

use bytes::Bytes;
use prost::Message;

use super::answered::with_extension;

/// The node that should lead a shard whenever it can. The record is in the log of the metadata shard; the last one for
/// a shard applies.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PreferredLeader {
    /// The shard.
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    /// The node; 0: none is preferred any more.
    #[prost(uint64, tag = "2")]
    pub node: u64,
}

/// The field of a metadata record that older nodes skip.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Extension {
    #[prost(message, optional, tag = "8")]
    leader: Option<PreferredLeader>,
}

impl PreferredLeader {
    /// Encodes it as the value of a metadata record. Older nodes read one that changes nothing.
    pub fn to_record(&self) -> Bytes {
        with_extension(0, &Extension { leader: Some(*self) })
    }

    /// Decodes the value of a metadata record; `None` for every other kind of record.
    pub fn parse_record(value: &[u8]) -> Option<Self> {
        Extension::decode(value).ok()?.leader
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{AnsweredWrite, ShardChange, ShardCommand, Trim};

    #[test]
    fn an_older_node_reads_a_trim_that_removes_nothing() {
        let leader = PreferredLeader { shard: 3, node: 2 };
        let record = leader.to_record();
        assert_eq!(PreferredLeader::parse_record(&record), Some(leader));
        assert_eq!(AnsweredWrite::parse_record(&record), None);
        let read = ShardCommand::parse_record(&record).unwrap();
        assert_eq!(read.change, Some(ShardChange::Trim(Trim::default())));
        assert_eq!(PreferredLeader::parse_record(&read.to_record()), None);
    }
}
