//! The leader decides whether a node may delete its old replica before the new one votes.

use futures_util::future::join_all;
use prkdb_proto::v1;

use crate::{
    catalog::levels::LEVEL_OF_REPAIRS,
    cluster::{Cluster, join::admission::node_of},
    raft::Replica,
    shards::ShardHandle,
};

/// With fewer other voters, one more fault would lose the shard.
const OTHER_VOTERS_MIN: usize = 2;

/// A replica on another node, and what that node has said just now.
#[derive(Clone, Debug, Default)]
struct Witness {
    node: u64,
    id: u64,
    is_voter: bool,
    /// The replicas of the shard that run on the node; `None` if it has not answered.
    running: Option<Vec<v1::ReplicaReport>>,
    /// It has the entry that was the leader's last one when the question arrived.
    has_all: bool,
}

/// Returns why a shard with these other replicas cannot do without one more.
fn objection(others: &[Witness]) -> Option<String> {
    let voters = others.iter().filter(|it| it.is_voter);
    if voters.clone().count() < OTHER_VOTERS_MIN {
        return Some(format!("the shard has fewer than {OTHER_VOTERS_MIN} other voters"));
    }
    others.iter().find_map(|one| {
        let running = one.running.as_deref();
        let is_replaced = others.iter().any(|it| it.node == one.node && it.id != one.id)
            || running.is_some_and(|all| all.iter().any(|it| it.is_filling));
        let own = running.map(|all| all.iter().find(|it| it.replica == one.id));
        let fault = match own {
            _ if is_replaced => "is rebuilding its replica too",
            _ if !one.is_voter => return None,
            None => "does not respond",
            Some(None) => "has lost its replica",
            Some(Some(own)) if own.is_damaged => "has a damaged replica",
            Some(Some(own)) if own.is_full => "has a full disk",
            Some(Some(_)) if !one.has_all => "is behind",
            Some(Some(_)) => return None,
        };
        Some(format!("node {} {fault}", one.node))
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
        if !self.has_level(LEVEL_OF_REPAIRS) {
            return Err("a node runs an older release".to_owned());
        }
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

    async fn witness(self, handle: &ShardHandle, replica: &Replica) -> Witness {
        let node = node_of(self.node, replica);
        let (has_all, reports) = if replica.id == handle.group.replica() {
            (true, Some(self.own_reports()))
        } else {
            let has_all = replica.is_voter && handle.group.catches_up(replica).await;
            let said = self.ask_member(&replica.member).await;
            (has_all, said.map(|said| said.replicas))
        };
        let running =
            reports.map(|all| all.into_iter().filter(|it| it.shard == handle.number).collect());
        Witness { node, id: replica.id, is_voter: replica.is_voter, running, has_all }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(replica: u64) -> v1::ReplicaReport {
        v1::ReplicaReport { replica, ..Default::default() }
    }

    fn sound(id: u64) -> Witness {
        Witness { node: id, id, is_voter: true, running: Some(vec![report(id)]), has_all: true }
    }

    #[test]
    fn old_files_go_only_beside_two_other_voters() {
        let standby = Witness { node: 3, id: 3, ..Witness::default() };
        assert_eq!(objection(&[sound(1), sound(2)]), None);
        assert_eq!(objection(&[sound(1), sound(2), standby.clone()]), None);
        assert!(objection(&[sound(1), standby]).unwrap().contains("fewer than 2"));
    }

    #[test]
    fn every_other_voter_must_be_sound_and_a_majority_is_not_enough() {
        let runs =
            |running: &[v1::ReplicaReport]| Witness { running: Some(running.to_vec()), ..sound(4) };
        let filling = v1::ReplicaReport { is_filling: true, ..report(9) };
        for (fourth, fault) in [
            (Witness { running: None, ..sound(4) }, "does not respond"),
            (Witness { has_all: false, ..sound(4) }, "is behind"),
            (runs(&[]), "has lost its replica"),
            (runs(&[v1::ReplicaReport { is_damaged: true, ..report(4) }]), "has a damaged replica"),
            (runs(&[v1::ReplicaReport { is_full: true, ..report(4) }]), "has a full disk"),
            (runs(&[report(4), filling]), "is rebuilding its replica too"),
            (Witness { is_voter: false, ..runs(&[filling]) }, "is rebuilding its replica too"),
        ] {
            let found = objection(&[sound(1), sound(2), sound(3), fourth]);
            assert_eq!(found, Some(format!("node 4 {fault}")));
        }
        let successor = Witness { node: 2, id: 9, ..Witness::default() };
        assert!(
            objection(&[sound(1), sound(2), successor]).unwrap().contains("node 2 is rebuilding")
        );
    }
}
