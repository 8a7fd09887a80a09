//! A new shard that loses a node before it has all its voters begins again. It has no partitions yet, so nothing is lost.
//!
//! Two logs of one shard must never run side by side. So the leader of the metadata shard first stores that the shard has no
//! founder, then each node deletes its replica, and only when every member has said so is another founder chosen.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use prkdb_proto::v1;
use prkdb_storage::bug::bug;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::{
    Node, NodeError,
    cluster::{Cluster, Survey, place::moving, reports::serving},
    layout::{Founder, Layout},
    outcome::Failure,
};

/// Interval at which a new shard is examined that does not have all its voters.
const EXAMINE_EVERY: Duration = Duration::from_secs(5);

/// When each new shard was first seen, or last examined.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Examined(BTreeMap<u32, Instant>);

impl Examined {
    /// Returns the new shards whose turn it is. One whose beginning is given up does not wait.
    fn due(&mut self, layout: &Layout) -> Vec<u32> {
        let founder = |shard: &u32| layout.rows.get(shard)?.founder;
        self.0.retain(|shard, _| founder(shard).is_some());
        let new = layout.rows.keys().filter_map(|shard| Some((*shard, founder(shard)?)));
        let due = new.filter_map(|(shard, founder)| {
            let last = self.0.entry(shard).or_insert_with(Instant::now);
            (founder == Founder::NOBODY || last.elapsed() >= EXAMINE_EVERY).then(|| {
                *last = Instant::now();
                shard
            })
        });
        due.collect()
    }
}

/// Returns whether a shard has a leader, and each of its voters still has the replica that got the vote.
fn is_intact(survey: &Survey<'_>, shard: u32) -> bool {
    let runs = |voter: &v1::ShardReplica| {
        let mut own = survey.of(voter.node).into_iter().flat_map(|node| &node.replicas);
        own.any(|it| it.shard == shard && it.replica == voter.replica)
    };
    survey.led(shard).is_some_and(|led| led.replicas.iter().filter(|it| it.is_voter).all(runs))
}

/// Deletes this node's replicas of a new shard whose beginning is given up; returns whether it is.
pub(in crate::cluster) async fn abandon(node: &Arc<Node>, shard: u32) -> Result<bool, NodeError> {
    let is_given_up = || {
        let founder = node.shards().layout().and_then(|layout| layout.rows.get(&shard)?.founder);
        founder == Some(Founder::NOBODY) && !node.is_recovering()
    };
    if !is_given_up() {
        return Ok(false);
    }
    let has_begun = node.shards().both(shard).next().is_some()
        || node.cluster().repairs.finding(shard).is_some();
    // A node that starts may see a row of long ago, beside a replica that has partitions by now.
    if has_begun && node.catch_up_catalog().await.is_ok() && is_given_up() {
        moving::delete(node, shard).await?;
    }
    Ok(true)
}

impl Cluster<'_> {
    /// Takes the next step with each new shard that cannot get its voters. This node must lead the metadata shard.
    pub(in crate::cluster) async fn begin_again(
        self,
        layout: &Layout,
        examined: &mut Examined,
    ) -> Result<(), Failure> {
        let due = examined.due(layout);
        if due.is_empty() || !self.down().is_empty() {
            return Ok(());
        }
        let turn = self.layout_turn().await?;
        let stored = self.node.shards().layout().unwrap_or_default();
        let survey = self.survey().await;
        // A member that is silent may have a replica with a vote.
        if self.members().iter().any(|it| it.node_id != 0 && survey.of(it.node_id).is_none()) {
            return Ok(());
        }
        let (mut next, picture) = (Layout::clone(&stored), self.picture(&stored));
        for (shard, row) in next.rows.iter_mut().filter(|(shard, _)| due.contains(shard)) {
            let has_replicas = survey.nodes().any(|it| serving(&it.replicas, *shard).is_some());
            match row.founder {
                Some(Founder::NOBODY) if has_replicas => {}
                Some(Founder::NOBODY) => {
                    if let Some(founder) = picture.shards.get(shard).and_then(|it| self.founder(it))
                    {
                        info!(shard, node = founder.node, "a new shard begins again");
                        row.founder = Some(founder);
                    }
                }
                Some(_) if bug!(NoNewBeginning) => {}
                Some(_) if has_replicas && !is_intact(&survey, *shard) => {
                    let catalog = self.node.catalog();
                    let mut places = catalog.live().flat_map(|row| row.partitions.iter());
                    assert!(places.all(|it| it.shard != *shard), "a new shard has no partitions");
                    warn!(shard, "a new shard has lost a node: its replicas are given up");
                    row.founder = Some(Founder::NOBODY);
                }
                _ => {}
            }
        }
        if next == *stored { Ok(()) } else { turn.write(vec![next.to_record()]).await }
    }

    /// Returns a member that is down, and that a new shard without a leader waits for.
    pub(crate) fn awaited_by_new_shard(self, founder: Founder) -> Option<u64> {
        let down = self.down();
        down.get(&founder.node).or(down.first()).copied()
    }
}
