//! The leader decides whether a node may delete its old replica before the new one votes.

use futures_util::future::join_all;
use prkdb_proto::v1;

use crate::{
    cluster::{
        Cluster,
        join::admission::node_of,
        voters::{Evidence, Fault, Faults, matters},
    },
    raft::Replica,
    shards::ShardHandle,
};

/// With fewer other voters, one more fault would lose the shard.
const OTHER_VOTERS_MIN: usize = 2;

/// Returns why a shard cannot do without one more replica. `others` has the node and the faults of each other replica.
pub(in crate::cluster) fn objection(others: &[(u64, Faults)]) -> Option<String> {
    if others.iter().filter(|(_, faults)| !faults.has(Fault::NoVote)).count() < OTHER_VOTERS_MIN {
        return Some(format!("the shard has fewer than {OTHER_VOTERS_MIN} other voters"));
    }
    others.iter().find_map(|(node, faults)| {
        let has_successor = others.iter().filter(|(other, _)| other == node).count() > 1;
        let faults = faults.with(Fault::Rebuilding, has_successor || faults.has(Fault::Rebuilding));
        let matters =
            if faults.has(Fault::NoVote) { &[Fault::Rebuilding] } else { matters::FOR_A_DELETION };
        Some(format!("node {node} {}", faults.first(matters)?.predicate()))
    })
}

impl Cluster<'_> {
    /// Confirms that a shard can do without the old replica of a node until the replica `new` is filled.
    ///
    /// # Errors
    /// Why it cannot, or why that is not known.
    pub(super) async fn check_others_sound(
        self,
        handle: &ShardHandle,
        from: &v1::Introduction,
        new: u64,
    ) -> Result<(), String> {
        // The leader must be able to fill the new replica afterwards.
        if !handle.shard.has_room_for_checkpoint() {
            return Err(format!(
                "the leader, node {}, does not have enough disk space for a checkpoint",
                self.node.node_id()
            ));
        }
        self.check_asker(handle, from, new).await.map_err(|refusal| refusal.reason)?;
        let _alone = handle.group.begin_change().await?;
        let mut others = handle.group.replicas();
        others.retain(|replica| node_of(self.node, replica) != from.node_id);
        if others.iter().all(|it| it.id != handle.group.replica()) {
            return Err("no other node leads the shard".to_owned());
        }
        if !handle.group.is_membership_applied() {
            return Err("the members of the shard are changing".to_owned());
        }
        let witnesses = join_all(others.iter().map(|replica| self.witness(handle, replica))).await;
        objection(&witnesses).map_or(Ok(()), Err)
    }

    /// Returns the node of a replica and its faults. A voter must receive the entry that is the leader's last one now.
    async fn witness(self, handle: &ShardHandle, replica: &Replica) -> (u64, Faults) {
        let (has_all, report) = if replica.id == handle.group.replica() {
            (true, Some(self.introduction()))
        } else {
            let has_all = replica.is_voter && handle.group.catches_up(replica).await;
            (has_all, self.ask_member(&replica.member).await)
        };
        let observed = Faults::default()
            .with(Fault::NoVote, !replica.is_voter)
            .with(Fault::Silent, report.is_none())
            .with(Fault::Lagging, !has_all);
        let (shard, report) = (handle.number, report.as_ref());
        let evidence =
            Evidence { shard, report, replica: Some(replica.id), committed: 0, observed };
        (node_of(self.node, replica), evidence.faults(self.node.timeouts()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sound(node: u64) -> (u64, Faults) {
        (node, Faults::default())
    }

    fn learner(node: u64, fault: Fault) -> (u64, Faults) {
        (node, Faults::default().with(Fault::NoVote, true).with(fault, true))
    }

    #[test]
    fn old_files_go_only_beside_two_other_voters() {
        let standby = learner(3, Fault::Silent);
        assert_eq!(objection(&[sound(1), sound(2)]), None);
        assert_eq!(objection(&[sound(1), sound(2), standby]), None);
        assert!(objection(&[sound(1), standby]).unwrap().contains("fewer than 2"));
    }

    #[test]
    fn every_other_voter_must_be_sound_and_a_majority_is_not_enough() {
        let found = |fourth| objection(&[sound(1), sound(2), sound(3), fourth]).unwrap();
        assert_eq!(
            found((4, Faults::default().with(Fault::Silent, true))),
            "node 4 does not respond"
        );
        assert_eq!(found(learner(4, Fault::Rebuilding)), "node 4 is rebuilding its replica");
        assert_eq!(found(learner(2, Fault::Silent)), "node 2 is rebuilding its replica");
    }
}
