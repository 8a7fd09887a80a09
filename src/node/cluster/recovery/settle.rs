//! The last step of a recovery, at the leader of shard 0. Each shard has gone back to another moment, so catalogue, shards
//! and groups are made to agree before the forced shards take records again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::future::try_join_all;
use prkdb_proto::v1::{
    RecoveryStepReply,
    recovery_step_request::{Plain, Skip, Step},
};
use prkdb_storage::kv::catalog::CollectionEntry;
use prkdb_types::command::PartitionPlace;
use tracing::{info, warn};

use super::{
    contents::Contents,
    offsets,
    rows::{Agreement, Hosted},
    steps::ask,
    waiting,
};
use crate::{
    Node,
    catalog::{Turn, levels::required_level},
    cluster::{Cluster, levels},
    fence, groups,
    layout::{Layout, Row},
    outcome::Failure,
    raft::Member,
    rows::cluster_record,
};

/// Returns what was changed, for the operator.
pub(super) async fn settle(node: &Arc<Node>) -> Result<Vec<String>, Failure> {
    let (mut turn, cluster) = (Turn::unchecked(node).await?, node.cluster());
    // No write of an earlier holder is pending afterwards.
    node.catch_up_catalog().await?;
    let (number, forced) = (node.fencing().number(), BTreeSet::from_iter(node.forced_shards()));
    if !node.is_recovering() {
        return Ok(Vec::new());
    }
    // The recovery has compared the versions of the remaining nodes.
    levels::store(node, &turn, required_level()).await?;
    let survey = cluster.survey().await;
    let shards = 1..survey.shards();
    let lists =
        try_join_all(shards.clone().map(|shard| at_leader(node, shard, Step::List(Plain {}))))
            .await?;
    let mut contents = Contents::default();
    shards.clone().zip(lists).try_for_each(|(shard, list)| contents.add(shard, list))?;
    if survey.nodes().any(|it| it.is_placed) {
        cluster.settle_layout(&turn, shards.end, &forced, &contents.hosted).await?;
    }
    let Agreement { rows, strays, mut outdated, mut changes, .. } =
        contents.agree(node, &node.catalog(), &forced);
    // A shard that was not forced takes records for such a copy as soon as its row is written.
    outdated.retain(|place| !forced.contains(&place.shard));
    let catalog = node.catalog();
    let unchanged = catalog.live().filter(|known| rows.iter().all(|row| row.id != known.id));
    for mirror in rows.iter().chain(unchanged).filter(|row| row.is_mirror()) {
        outdated.retain(|place| !mirror.partitions.contains(place));
    }
    let (hosted, new): (Vec<_>, Vec<_>) = outdated
        .into_iter()
        .partition(|place| contents.hosted.iter().any(|it| it.place() == *place));
    skip_offsets(node, hosted).await?;
    for (shard, keys) in strays {
        at_leader(node, shard, Step::Disown(keys)).await?;
    }
    for row in &rows {
        turn.write(vec![row.record()]).await?;
    }
    for row in node.catalog().live() {
        turn.write(Vec::from_iter(raised(row, number, forced.contains(&0)).map(|it| it.record())))
            .await?;
    }
    changes.iter().for_each(|change| warn!("recovery: {change}"));
    info!(rows = rows.len(), "recovery: the catalogue follows the shards");
    // The catalogue does not store the row of a dropped collection that it has forgotten.
    for row in rows.iter().filter(|row| row.is_dropped) {
        turn.update_shards(row).await?;
    }
    turn.finish_changes().await?;
    let catalog = node.catalog();
    // A partition that inherits its keys again is in the shard of its parent.
    let is_placed =
        |place: &PartitionPlace| catalog.live().any(|row| row.partitions.contains(place));
    let new = new.into_iter().filter(is_placed);
    skip_offsets(node, offsets::at_risk(&catalog, &forced).chain(new).collect()).await?;
    // After a restore, the node's start lowers the offsets, and only warns of a damaged group.
    let groups = node.route(groups::COLLECTION).ok().filter(|_| !node.fencing().is_initial());
    for shard in groups.map_or_default(|route| route.shards()) {
        changes.extend(at_leader(node, shard, Step::LowerOffsets(Plain {})).await?.changes);
    }
    turn.write(vec![cluster_record(&node.catalog(), fence::SETTLED, number.to_string())]).await?;
    warn!(number, "recovery: it has ended");
    Ok(changes)
}

/// Returns the row of a user's collection with the leader epochs and the first offset of new partitions that a fence
/// requires, or `None` if the row has them.
fn raised(row: &CollectionEntry, fence: u64, is_catalog_forced: bool) -> Option<CollectionEntry> {
    let mut layout = row.layout.clone();
    layout.min_epoch = layout.min_epoch.max(fence::min_epoch(fence));
    if is_catalog_forced {
        layout.floor = layout.floor.max(fence::offset_after(fence));
    }
    (!row.name.is_system() && layout != row.layout).then(|| CollectionEntry {
        version: row.version + 1,
        layout,
        ..row.clone()
    })
}

async fn skip_offsets(node: &Arc<Node>, places: Vec<PartitionPlace>) -> Result<(), Failure> {
    let mut by_shard = BTreeMap::<u32, Skip>::new();
    for place in places {
        by_shard.entry(place.shard).or_default().partitions.push(place.partition);
    }
    let steps = by_shard.into_iter().map(|(shard, skip)| at_leader(node, shard, Step::Skip(skip)));
    try_join_all(steps).await.map(drop)
}

async fn at_leader(node: &Arc<Node>, shard: u32, step: Step) -> Result<RecoveryStepReply, Failure> {
    let leader = match node.leader_elsewhere(shard) {
        Some(leader) => {
            Member { address: leader.address, node_id: leader.node_id, is_standby: false }
        }
        None => node.cluster().own_member(),
    };
    ask(node, &leader, (node.fencing().number(), shard), step).await
}

impl Cluster<'_> {
    /// Stores a layout that has only members, and gives each shard its number of replicas as far as nodes are left.
    async fn settle_layout(
        self,
        turn: &Turn<'_>,
        shards: u32,
        forced: &BTreeSet<u32>,
        hosted: &[Hosted],
    ) -> Result<(), Failure> {
        let stored = self.node.shards().layout();
        let mut layout = stored
            .as_deref()
            .cloned()
            .unwrap_or_else(|| Layout { replicas: 1, ..self.first_layout() });
        let is_member = |node: &u64| self.replicas_of(*node).is_ok();
        layout.leaving.retain(is_member);
        for shard in 1..shards {
            let Row { nodes, founder } = layout.rows.entry(shard).or_default();
            nodes.retain(is_member);
            if nodes.is_empty() || forced.contains(&shard) {
                let voters = self.shard_view(shard).replicas.into_iter().filter(|it| it.is_voter);
                nodes.extend(voters.map(|it| it.node).filter(is_member));
            }
            if nodes.is_empty() {
                return Err(waiting(format!("the leader of shard {shard} has not reported yet")));
            }
            if forced.contains(&shard) || hosted.iter().any(|it| it.shard == shard) {
                *founder = None;
            }
            if stored.is_none() {
                layout.replicas = layout.replicas.max(u32::try_from(nodes.len()).unwrap_or(0));
            }
        }
        let picture = self.without(self.picture(&layout), &layout.leaving);
        self.store_layout(turn, layout, &picture).await
    }
}
