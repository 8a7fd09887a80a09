//! The record in which a log stores the replicas of its shard.

use std::{collections::BTreeSet, io};

use bytes::Bytes;
use prost::Message as _;

#[derive(Clone, PartialEq, prost::Message)]
pub struct MembershipRecord {
    /// While a membership changes, the old and the new configuration.
    #[prost(message, repeated, tag = "1")]
    pub configs: Vec<Voters>,
    #[prost(message, repeated, tag = "2")]
    pub replicas: Vec<Replica>,
    /// Empty in a log that was begun before nodes had peers.
    #[prost(bytes = "bytes", tag = "3")]
    pub cluster_id: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Voters {
    #[prost(uint64, repeated, tag = "1")]
    pub replicas: Vec<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Replica {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(uint64, tag = "3")]
    pub node_id: u64,
    #[prost(bool, tag = "4")]
    pub is_standby: bool,
}

/// Returns whether a stored membership is of another cluster: it came with a backup.
pub fn is_of_other(bytes: &Bytes, cluster_id: [u8; 16]) -> bool {
    let named = MembershipRecord::decode(bytes.clone()).unwrap_or_default().cluster_id;
    !named.is_empty() && named != cluster_id.as_slice()
}

/// The nodes that have a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Those that vote; while a membership changes, in the old or in the new configuration.
    pub voters: Vec<u64>,
    /// Those that only follow.
    pub learners: Vec<u64>,
}

impl Members {
    /// Decodes a membership as it is in the log.
    ///
    /// # Errors
    /// The bytes are invalid.
    pub fn decode(bytes: &Bytes) -> io::Result<Self> {
        let record = MembershipRecord::decode(bytes.clone()).map_err(io::Error::other)?;
        let voting: BTreeSet<u64> =
            record.configs.into_iter().flat_map(|voters| voters.replicas).collect();
        let mut members = Self::default();
        for Replica { id, node_id, .. } in record.replicas {
            let list =
                if voting.contains(&id) { &mut members.voters } else { &mut members.learners };
            list.push(if node_id == 0 { id } else { node_id });
        }
        if members.voters.len() != voting.len() {
            return Err(io::Error::other("the voters do not match the replicas"));
        }
        Ok(members)
    }
}
