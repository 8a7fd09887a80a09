//! The leader of a data shard makes its members match its row: a learner that has caught up gets the vote of a node that
//! the row no longer names, in one joint change. The nodes themselves ask to be learners, in `replacing`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use prkdb_storage::bug::bug;
use tokio::time::timeout;
use tracing::info;

use super::{
    Cluster,
    admission::node_of,
    leaders::{hand_over, next_leader},
    replacing::STEP_TIME_MAX,
};
use crate::{
    raft::{Member, Replica},
    shards::ShardHandle,
    tasks::Next,
};

/// A replica, and what the leader knows about its node.
#[derive(Clone, Debug, Default)]
struct Seen {
    id: u64,
    node: u64,
    rack: String,
    is_voter: bool,
    is_standby: bool,
    is_up: bool,
    has_caught_up: bool,
}

/// The next change of a membership. The numbers are ids of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Promote { new: u64, old: Option<u64> },
    Remove(u64),
    HandOver,
}

/// Returns the next change that brings the voters closer to the nodes of a row. `own` is the leader's replica.
fn next_change(replicas: &[Seen], own: u64, row: &BTreeSet<u64>) -> Option<Change> {
    let votes = |node: u64| replicas.iter().any(|it| it.node == node && it.is_voter);
    // A learner beside a voter of its node is a repair.
    let mut learners = replicas.iter().filter(|it| !votes(it.node));
    if let Some(unwanted) = learners.clone().find(|it| !row.contains(&it.node) && !it.is_standby) {
        return Some(Change::Remove(unwanted.id));
    }
    let voters = replicas.iter().filter(|it| it.is_voter);
    let leaving = voters.clone().filter(|it| !row.contains(&it.node));
    if let Some(new) = learners.find(|it| row.contains(&it.node) && it.has_caught_up) {
        let others = leaving.filter(|it| it.id != own && voters.clone().count() >= row.len());
        let old = others.min_by_key(|it| (it.is_up, it.rack != new.rack));
        return Some(Change::Promote { new: new.id, old: old.map(|it| it.id) });
    }
    // A shard never has fewer voters than its row.
    if !row.iter().all(|node| votes(*node)) {
        return None;
    }
    let old = leaving.min_by_key(|it| (it.id == own, it.is_up))?;
    let rest = voters.filter(|it| it.id != old.id);
    let keeps_majority = rest.clone().filter(|it| it.is_up).count() > rest.count() / 2;
    keeps_majority.then_some(if old.id == own { Change::HandOver } else { Change::Remove(old.id) })
}

impl Cluster<'_> {
    /// Takes the next step with the members of a shard, if it has a row and this node leads it.
    pub(super) async fn arrange(self, shard: u32) {
        let is_due = |handle: &Arc<ShardHandle>| {
            handle.is_leading()
                && self.node.shards().has_row(shard)
                && !self.node.is_recovering()
                && (self.change_of(handle).is_some() || !self.renamed(handle).is_empty())
        };
        let mut result = Ok(());
        if let Some(handle) = self.node.shards().get(shard).filter(is_due) {
            let changed = timeout(STEP_TIME_MAX, self.change_members(&handle)).await;
            result = changed.unwrap_or_else(|_| Err("no majority answered".to_owned()));
        }
        let result = result.map(|()| Next::Pause).map_err(Into::into);
        self.node.failing_tasks.note("move replicas", Some(shard), &result);
    }

    async fn change_members(self, handle: &ShardHandle) -> Result<(), String> {
        // With an outdated row, this leader would undo the work of the one before it.
        self.node.catch_up_catalog().await.map_err(|failure| failure.to_string())?;
        let _alone = handle.group.begin_change().await?;
        let (shard, renamed) = (handle.number, self.renamed(handle));
        if !renamed.is_empty() {
            return handle.group.rename(renamed).await;
        }
        let replicas = handle.group.replicas();
        let find =
            |id: u64| replicas.iter().find(|it| it.id == id).ok_or("the members have changed");
        match self.change_of(handle) {
            None => Ok(()),
            Some(Change::Promote { .. }) if bug!(LearnersGetNoVote) => Ok(()),
            Some(Change::Promote { new, old }) => {
                let (new, old) = (find(new)?, old.map(find).transpose()?);
                if !handle.group.catches_up(new).await {
                    return Ok(());
                }
                let from = old.map(|old| old.member.node_id);
                info!(shard, from, to = new.member.node_id, "a replica gets a vote");
                handle.group.pass_vote(old, new.id).await
            }
            Some(Change::Remove(id)) => {
                info!(shard, node = find(id)?.member.node_id, "a replica is removed");
                handle.group.remove(find(id)?).await
            }
            Some(Change::HandOver) => {
                let preferred = self.node.catalog().leaders.get(&shard).copied();
                let is_ready = |node: &u64| {
                    *node != self.node.node_id()
                        && self.introduction_of(*node).is_some_and(|said| said.ready_ms > 0)
                        && self.is_up(*node)
                };
                if let Some(next) =
                    preferred.filter(is_ready).or_else(|| next_leader(self.node, handle))
                {
                    hand_over(self.node, handle, next).await;
                }
                Ok(())
            }
        }
    }

    fn change_of(self, handle: &ShardHandle) -> Option<Change> {
        let layout = self.node.shards().layout()?;
        let row = &layout.rows.get(&handle.number)?.nodes;
        let replicas = handle.group.replicas();
        let is_in_place = |it: &Replica| it.is_voter && row.contains(&node_of(self.node, it));
        if replicas.iter().all(is_in_place) {
            return None;
        }
        let members = self.members();
        let seen = replicas.iter().map(|replica| {
            let node = node_of(self.node, replica);
            Seen {
                id: replica.id,
                node,
                rack: self.rack_of(node).unwrap_or_default(),
                is_voter: replica.is_voter,
                is_standby: members
                    .iter()
                    .any(|member| member.node_id == node && member.is_standby),
                is_up: self.is_up(node),
                has_caught_up: self.is_up(node) && handle.is_near(replica),
            }
        });
        next_change(&seen.collect::<Vec<_>>(), handle.group.replica(), row)
    }

    /// Returns the replicas whose node the metadata shard names differently.
    fn renamed(self, handle: &ShardHandle) -> BTreeMap<u64, Member> {
        let members = self.node.shards().get(0).map(|it| it.replicas()).unwrap_or_default();
        let renamed = handle.group.replicas().into_iter().filter_map(|replica| {
            let node = node_of(self.node, &replica);
            let known = members.iter().find(|known| known.member.node_id == node)?;
            (known.member != replica.member).then(|| (replica.id, known.member.clone()))
        });
        renamed.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each replica has the id of its node, and node 1 leads.
    fn next(voters: &[u64], learners: &[u64], down: &[u64], row: &[u64]) -> Option<Change> {
        let seen = |id: &u64| Seen {
            id: *id,
            node: *id,
            is_voter: voters.contains(id),
            is_up: !down.contains(id),
            has_caught_up: !down.contains(id),
            ..Seen::default()
        };
        let replicas: Vec<Seen> = voters.iter().chain(learners).map(seen).collect();
        next_change(&replicas, 1, &row.iter().copied().collect())
    }

    #[test]
    fn a_vote_moves_only_to_a_replica_that_has_caught_up() {
        let swap = |old| Some(Change::Promote { new: 4, old });
        assert_eq!(next(&[1, 2, 3], &[], &[], &[1, 2, 4]), None);
        assert_eq!(next(&[1, 2, 3], &[4], &[4], &[1, 2, 4]), None);
        assert_eq!(next(&[1, 2, 3], &[4], &[], &[1, 2, 4]), swap(Some(3)));
        assert_eq!(next(&[1, 2, 3], &[4], &[3], &[1, 4, 5]), swap(Some(3)), "the dead one first");
        assert_eq!(next(&[1, 2], &[4], &[], &[1, 4, 5]), swap(None), "the shard grows first");
        assert_eq!(next(&[1, 2, 3], &[4], &[], &[1, 2, 3]), Some(Change::Remove(4)), "cancelled");
    }

    #[test]
    fn a_leader_leaves_last_and_no_removal_costs_the_majority() {
        assert_eq!(
            next(&[1, 2, 3], &[4], &[], &[2, 3, 4]),
            Some(Change::Promote { new: 4, old: None })
        );
        assert_eq!(next(&[1, 2, 3, 4, 5], &[], &[], &[2, 3, 4]), Some(Change::Remove(5)));
        assert_eq!(next(&[1, 2, 3, 4], &[], &[], &[2, 3, 4]), Some(Change::HandOver));
        assert_eq!(next(&[1, 2, 3, 4, 5], &[], &[2, 3], &[1, 2, 3]), None);
    }
}
