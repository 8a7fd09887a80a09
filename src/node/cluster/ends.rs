//! Tracks the log ends of replicas, to refuse an outdated copy of a data directory.

use prkdb_proto::v1;
#[cfg(doc)]
use prkdb_types::ErrorCode;

use super::{Cluster, admission::mismatch};
use crate::{outcome::Failure, raft::Replica};

impl Cluster<'_> {
    /// Refuses a replica whose log ends before an entry that it has acknowledged: it may have forgotten votes, too.
    ///
    /// # Errors
    /// [`ErrorCode::IdentityMismatch`].
    pub(super) fn check_is_whole(
        self,
        node_id: u64,
        replica: u64,
        last: &[u64],
    ) -> Result<(), Failure> {
        for (number, last) in (0..).zip(last) {
            let Some(handle) = self.node.shards().get(number) else { continue };
            let known = handle.replicas().into_iter().find(|known| known.id == replica);
            let Some(matched) = known.and_then(|known| known.matched) else { continue };
            if matched > *last {
                return Err(is_old_copy(node_id, handle.number, *last, matched));
            }
        }
        Ok(())
    }

    /// Refuses a starting node whose log is shorter than a leader reported.
    ///
    /// # Errors
    /// [`ErrorCode::IdentityMismatch`].
    pub(crate) fn check_remembered(self, asks: &v1::AdmitRequest) -> Result<(), Failure> {
        let node_id = asks.from.as_ref().map_or(0, |from| from.node_id);
        let known = self.candidates.known();
        for (shard, last) in (0..).zip(&asks.last) {
            if let Some(end) = known.ends.get(&(shard, asks.replica))
                && end > last
            {
                return Err(is_old_copy(node_id, shard, *last, *end));
            }
        }
        Ok(())
    }

    /// Returns the last entry that a replica is known to have in a shard, as its leader last reported.
    pub fn known_end(self, shard: u32, replica: u64) -> Option<u64> {
        self.candidates.known().ends.get(&(shard, replica)).copied()
    }

    /// Returns the last committed entry of each replica, for the shards that this node leads.
    pub(crate) fn replica_ends(self) -> Vec<v1::ReplicaEnd> {
        let led = self.node.shards().local().filter(|handle| handle.leads_group());
        let ends = led.flat_map(|handle| {
            let (shard, committed) = (handle.number, handle.shard.revision());
            let end = move |replica: Replica| {
                // Uncommitted entries may be replaced.
                let entry = replica.matched?.min(committed);
                Some(v1::ReplicaEnd { shard, replica: replica.id, entry })
            };
            handle.replicas().into_iter().filter_map(end)
        });
        ends.collect()
    }
}

pub(super) fn is_old_copy(node_id: u64, shard: u32, last: u64, acknowledged: u64) -> Failure {
    let message = format!(
        "the data directory of node {node_id} is an old copy: shard {shard} ends at entry {last}, and the node has \
         acknowledged entry {acknowledged}"
    );
    mismatch(message).with_hint(format!("prkdb member replace {node_id}"))
}
