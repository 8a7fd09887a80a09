//! What the leader of the metadata shard does with the layout by itself: it opens new shards for partitions, replaces nodes
//! that stay down, removes those that are leaving, and begins the partition moves of a rebalance.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use prkdb_proto::v1::Introduction;
use prkdb_types::ErrorCode;
use tokio::time::Instant;
use tracing::{info, warn};

use super::{Cluster, Removal, founding::Examined, plan::Picture};
use crate::{
    Node, catalog,
    layout::{Founder, Layout, Row},
    outcome::Failure,
    tasks::{Next, Step, Task, Tasks},
};

/// Interval of the checks while the layout changes, or a node is down.
const PAUSE: Duration = Duration::from_millis(200);

/// What this node has seen as the leader. Nothing earlier counts: it may have been cut off itself.
#[derive(Debug, Default)]
struct Seen {
    down_since: BTreeMap<u64, Instant>,
    examined: Examined,
}

/// Keeps the layout while this node leads the metadata shard.
pub(crate) fn keep_layout(tasks: &mut Tasks) {
    let task = Task::new("keep the layout", PAUSE).delayed().cancellable();
    tasks.repeat(task, Seen::default(), |node, seen| Box::pin(step(node, seen)));
}

async fn step(node: &Arc<Node>, seen: &mut Seen) -> Step {
    let leads = node.shard(0).is_ok_and(|it| it.is_leading() && !it.group.is_cut_off());
    let Some(layout) = node.shards().layout().filter(|_| leads) else {
        *seen = Seen::default();
        return Ok(Next::Change);
    };
    // A part that fails must not hold up the others.
    let cluster = node.cluster();
    let mut result = Box::pin(cluster.begin_again(&layout, &mut seen.examined)).await;
    let dead = cluster.dead_nodes(&layout, &mut seen.down_since);
    if !dead.is_empty() {
        result = result.and(cluster.replace_dead_voter(&dead, &cluster.picture(&layout)).await);
    }
    result.and(Box::pin(keep(node, &layout, &dead)).await)?;
    Ok(Next::pause_if(!is_quiet(cluster, &layout) || layout.spreads || !seen.down_since.is_empty()))
}

/// Returns whether each shard has begun and has its number of nodes, and no node is leaving or is a standby.
fn is_quiet(cluster: Cluster<'_>, layout: &Layout) -> bool {
    // A recovery leaves rows short if too few nodes are left.
    let is_whole = |row: &Row| row.founder.is_none() && row.nodes.len() >= layout.replicas as usize;
    let nodes: BTreeSet<&u64> = layout.rows.values().flat_map(|row| &row.nodes).collect();
    !nodes.into_iter().any(|node| cluster.is_standby(*node))
        && layout.rows.values().all(is_whole)
        && layout.leaving.is_empty()
}

async fn keep(node: &Arc<Node>, layout: &Layout, dead: &BTreeSet<u64>) -> Result<(), Failure> {
    let cluster = node.cluster();
    if cluster.next_layout(layout, dead).is_some() {
        let turn = cluster.layout_turn().await?;
        let layout = node.shards().layout().unwrap_or_default();
        let Some((next, picture)) = cluster.next_layout(&layout, dead) else { return Ok(()) };
        let has_replicas = |node: &&u64| layout.rows.values().any(|row| row.nodes.contains(node));
        for node in dead.iter().filter(has_replicas) {
            warn!(node, "a node stays down: other nodes get its replicas");
        }
        return cluster.store_layout(&turn, next, &picture).await;
    }
    if layout.leaving.is_empty() && !layout.spreads {
        return Ok(());
    }
    let mut has_stuck_shard = false;
    for (shard, row) in &layout.rows {
        let view = cluster.shard_view(*shard);
        if row.founder.is_some() && view.leader == 0 {
            has_stuck_shard = true;
        } else if row.founder.is_some() || !Cluster::is_in_place(&view, row) {
            return Ok(());
        }
    }
    for leaving in &layout.leaving {
        // A new shard without a leader begins again only when no member is down, so such a member must not wait for it.
        let waits = has_stuck_shard && cluster.is_up(*leaving);
        if !waits && layout.rows.values().all(|row| !row.nodes.contains(leaving)) {
            cluster.remove_member(*leaving, Removal::AfterMoves, false).await?;
            info!(node = leaving, "a node is removed: its replicas have moved");
        }
    }
    if layout.spreads && !has_stuck_shard { spread(node, layout).await } else { Ok(()) }
}

/// Begins the partition moves of a rebalance.
async fn spread(node: &Arc<Node>, layout: &Layout) -> Result<(), Failure> {
    let cluster = node.cluster();
    let mut begun = Ok(());
    for step in cluster.picture(layout).spread(&cluster.movables().await) {
        let (name, number) = (catalog::parse_name(&step.collection)?, step.part.number);
        match crate::reshape::move_partition(node, name, number, step.to).await {
            Ok(_) => {}
            // The next rebalance plans it again.
            Err(failure)
                if [ErrorCode::DiskFull, ErrorCode::IndexMemory].contains(&failure.code) =>
            {
                warn!(collection = step.collection, number, %failure, "a partition cannot move");
            }
            // A leader is changing, or the partition is being split.
            Err(failure) => begun = Err(failure),
        }
    }
    begun?;
    let turn = cluster.layout_turn().await?;
    match node.shards().layout().filter(|now| **now == *layout) {
        Some(_) => turn.write(vec![Layout { spreads: false, ..layout.clone() }.to_record()]).await,
        None => Ok(()),
    }
}

impl Cluster<'_> {
    /// Returns the voters of any shard that have been down for longer than `--replace-after`.
    fn dead_nodes(self, layout: &Layout, down_since: &mut BTreeMap<u64, Instant>) -> BTreeSet<u64> {
        let mut nodes = self.node.voters_of_shard(0);
        nodes.extend(layout.rows.values().flat_map(|row| &row.nodes));
        let down = nodes.into_iter().filter(|node| !self.is_up(*node));
        let since = |node| (node, down_since.get(&node).copied().unwrap_or_else(Instant::now));
        *down_since = down.map(since).collect();
        let limit = self.node.config().replace_after;
        let dead =
            down_since.iter().filter(|(_, since)| !limit.is_zero() && since.elapsed() >= limit);
        dead.map(|(node, _)| *node).collect()
    }

    /// Returns the layout and its picture if they have to change.
    fn next_layout(self, layout: &Layout, dead: &BTreeSet<u64>) -> Option<(Layout, Picture)> {
        if is_quiet(self, layout) && dead.is_empty() {
            return None;
        }
        let (mut next, before) = (layout.clone(), self.picture(layout));
        next.leaving.retain(|node| self.replicas_of(*node).is_ok());
        let mut after =
            self.without(before.clone(), &dead.union(&layout.leaving).copied().collect());
        for ((shard, row), placed) in next.rows.iter_mut().zip(after.shards.values_mut()) {
            let view = self.shard_view(*shard);
            match row.founder {
                Some(Founder::NOBODY) => {}
                Some(_) if self.has_all_voters(*shard, row) => row.founder = None,
                // A directory that is gone for good cannot return with another beginning of the log.
                Some(founder) if view.leader == 0 && !self.is_reported(*shard) => {
                    let is_other = |said: Arc<Introduction>| {
                        said.replica != 0 && said.incarnation != founder.incarnation
                    };
                    let is_gone = self.replicas_of(founder.node).is_err()
                        || self.introduction_of(founder.node).is_some_and(is_other);
                    if is_gone && self.node.shards().both(*shard).next().is_none() {
                        row.founder = self.founder(placed).or(row.founder);
                    }
                }
                // Only the nodes that it has can bring back a shard without a majority.
                _ if view.leader == 0 => placed.clone_from(before.shards.get(shard)?),
                _ => {}
            }
        }
        let has_moves = !before.moves_to(&after).is_empty();
        (has_moves || next != *layout).then_some((next, after))
    }
}
