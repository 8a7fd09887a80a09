//! The membership of a shard, as the log stores it.
//!
//! The record names its cluster: a backup that was restored is a cluster of its own, and what its log says of
//! replicas is about those of another one.

use std::{collections::BTreeMap, fmt, io};

use bytes::Bytes;
use openraft::Membership;
use prkdb_proto::membership::{MembershipRecord, Replica, Voters};
use prost::Message as _;

/// Where a replica is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The advertised address of its node.
    pub address: String,
    /// The node; 0 for a replica that was the only one when it was named.
    pub node_id: u64,
    /// It never votes unless it is promoted.
    pub is_standby: bool,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} ({})", self.node_id, self.address)
    }
}

/// The replicas of a shard, as openraft has them.
pub(crate) type ReplicaSet = Membership<u64, Member>;

/// Encodes a membership for the log of a cluster.
pub(crate) fn membership_to_bytes(set: &ReplicaSet, cluster_id: [u8; 16]) -> Bytes {
    let configs = set
        .get_joint_config()
        .iter()
        .map(|voters| Voters { replicas: voters.iter().copied().collect() })
        .collect();
    let replicas = set
        .nodes()
        .map(|(id, member)| Replica {
            id: *id,
            // The record needs its own copy.
            address: member.address.clone(),
            node_id: member.node_id,
            is_standby: member.is_standby,
        })
        .collect();
    let cluster_id = Bytes::copy_from_slice(&cluster_id);
    MembershipRecord { configs, replicas, cluster_id }.encode_to_vec().into()
}

/// Decodes a membership from the log.
///
/// # Errors
/// The bytes are invalid.
pub(crate) fn membership_from_bytes(bytes: &Bytes) -> io::Result<ReplicaSet> {
    to_set(MembershipRecord::decode(bytes.clone()).map_err(io::Error::other)?)
}

fn to_set(record: MembershipRecord) -> io::Result<ReplicaSet> {
    let configs = record.configs.into_iter().map(|voters| voters.replicas.into_iter().collect());
    let members: BTreeMap<u64, Member> = record
        .replicas
        .into_iter()
        .map(|Replica { id, address, node_id, is_standby }| {
            (id, Member { address, node_id, is_standby })
        })
        .collect();
    Membership::new(configs.collect(), members).map_err(io::Error::other)
}

/// The replica that a log belongs to.
#[derive(Clone, Debug)]
pub(crate) struct OwnReplica {
    /// Its id.
    pub id: u64,
    /// Where it is.
    pub member: Member,
    /// Its cluster.
    pub cluster_id: [u8; 16],
}

impl OwnReplica {
    /// Returns the membership that a log says. One of another cluster came with a backup: the replica that has it
    /// is the only one of the new cluster.
    ///
    /// # Errors
    /// The bytes are invalid.
    pub(crate) fn membership(&self, bytes: &Bytes) -> io::Result<ReplicaSet> {
        let record = MembershipRecord::decode(bytes.clone()).map_err(io::Error::other)?;
        // Logs without a cluster's name have one replica, which is called 1.
        let is_own = if record.cluster_id.is_empty() {
            record.replicas.iter().any(|replica| replica.id == self.id)
        } else {
            record.cluster_id == self.cluster_id.as_slice()
        };
        if is_own {
            return to_set(record);
        }
        let alone = BTreeMap::from([(self.id, self.member.clone())]);
        Membership::new(vec![[self.id].into()], alone).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(voters: &[&[u64]], members: &[u64]) -> ReplicaSet {
        let voters = voters.iter().map(|ids| ids.iter().copied().collect()).collect();
        let member = |id: &u64| {
            (*id, Member { address: format!("host{id}:1"), node_id: *id, is_standby: *id == 4 })
        };
        Membership::new(voters, members.iter().map(member).collect::<BTreeMap<_, _>>()).unwrap()
    }

    fn own(id: u64) -> OwnReplica {
        OwnReplica { id, member: Member::default(), cluster_id: [7; 16] }
    }

    #[test]
    fn a_membership_reads_back_as_written() {
        let joint = set(&[&[1, 2], &[2, 3]], &[1, 2, 3, 4]);
        let bytes = membership_to_bytes(&joint, [7; 16]);
        assert_eq!(membership_from_bytes(&bytes).unwrap(), joint);
        assert_eq!(own(2).membership(&bytes).unwrap(), joint);
        let members = prkdb_proto::membership::Members::decode(&bytes).unwrap();
        assert_eq!((members.voters, members.learners), (vec![1, 2, 3], vec![4]));
    }

    #[test]
    fn a_restored_replica_is_alone_whatever_its_log_says() {
        let three = membership_to_bytes(&set(&[&[11, 12, 13]], &[11, 12, 13]), [8; 16]);
        assert_eq!(own(40).membership(&three).unwrap().voter_ids().collect::<Vec<_>>(), [40]);
        // As the first format has it.
        let record = MembershipRecord {
            configs: vec![Voters { replicas: vec![1] }],
            replicas: vec![Replica { id: 1, address: "a:1".to_owned(), ..Default::default() }],
            cluster_id: Bytes::new(),
        };
        let first = Bytes::from(record.encode_to_vec());
        for id in [1, 40] {
            let voters: Vec<u64> = own(id).membership(&first).unwrap().voter_ids().collect();
            assert_eq!(voters, [id]);
        }
    }
}
