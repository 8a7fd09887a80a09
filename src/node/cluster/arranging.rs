//! The leader of a data shard makes its members match its row: a learner that has caught up gets the vote of a node that
//! the row no longer names, in one joint change. The nodes themselves ask to be learners, in `replacing`.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_storage::bug::bug;
use tracing::info;

use super::{
    Cluster,
    admission::node_of,
    leaders::{hand_over, next_leader},
    next_change::{Arrangement, Seen, for_row},
};
use crate::{
    raft::{Change, Member, Replica},
    shards::ShardHandle,
    tasks::{Next, Step},
};

impl Cluster<'_> {
    /// Takes the next step with the members of a shard, if it has a row and this node leads it.
    pub(super) async fn arrange(self, shard: u32) -> Next {
        let result = self.change_members(shard).await;
        self.node.failing_tasks.note("move replicas", Some(shard), &result);
        result.unwrap_or(Next::Pause)
    }

    async fn change_members(self, shard: u32) -> Step {
        let is_led = |handle: &Arc<ShardHandle>| {
            handle.is_leading() && self.node.shards().has_row(shard) && !self.node.is_recovering()
        };
        let Some(handle) = &self.node.shards().get(shard).filter(is_led) else {
            return Ok(Next::Change);
        };
        let replicas = handle.group.replicas();
        if self.next_arrangement(handle, &replicas).is_none() {
            // No wake-up tells when a learner has caught up.
            return Ok(Next::pause_if(
                replicas.iter().any(|it| !it.is_voter && !it.member.is_standby),
            ));
        }
        // With an outdated row, this leader would undo the work of the one before it.
        self.node.catch_up_catalog().await?;
        let guard = handle.group.begin_change().await?;
        match self.next_arrangement(handle, &guard.replicas) {
            None => {}
            Some(Arrangement::Change(Change::Move { .. })) if bug!(LearnersGetNoVote) => {}
            Some(Arrangement::Change(change)) => {
                if let Some(gone) = guard.replicas.iter().find(|it| change == Change::Remove(it.id))
                {
                    info!(shard, node = gone.member.node_id, "a replica is removed");
                }
                guard.apply(change).await?;
            }
            Some(Arrangement::HandOver) => {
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
            }
        }
        Ok(Next::Pause)
    }

    fn next_arrangement(self, handle: &ShardHandle, replicas: &[Replica]) -> Option<Arrangement> {
        let renamed = self.renamed(replicas);
        if !renamed.is_empty() {
            return Some(Arrangement::Change(Change::Rename(renamed)));
        }
        let layout = self.node.shards().layout()?;
        let row = &layout.rows.get(&handle.number)?.nodes;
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
                is_near: self.is_up(node) && handle.is_near(replica),
            }
        });
        for_row(&seen.collect::<Vec<_>>(), handle.group.replica(), row)
    }

    /// Returns the replicas whose node the metadata shard names differently.
    fn renamed(self, replicas: &[Replica]) -> BTreeMap<u64, Member> {
        let members = self.node.member_replicas();
        let renamed = replicas.iter().filter_map(|replica| {
            let node = node_of(self.node, replica);
            let known = members.iter().find(|known| known.member.node_id == node)?;
            (known.member != replica.member).then(|| (replica.id, known.member.clone()))
        });
        renamed.collect()
    }
}
