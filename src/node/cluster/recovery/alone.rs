//! The recovery that the only voter of a cluster runs at its start, after an operator has truncated some of its logs.
//!
//! Those shards have gone back in time like shards that were recovered without a quorum, but they do not need an election.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use prkdb_proto::v1::{
    Fence,
    fence::{Forced, Lost, Survivor},
    recovery_step_request::{Step, Tidy},
};
use prkdb_storage::kv::catalog::Catalog;
use tracing::warn;

use super::{settle::settle, steps::ask};
use crate::{
    Node, NodeError,
    fence::{next_number, settled_in},
    outcome::Failure,
};

/// Stores the fence, before the shards start. The standbys are declared lost, because their logs have the removed entries.
pub(crate) async fn begin(
    node: &Arc<Node>,
    catalog: &Catalog,
    shards: &BTreeSet<u32>,
    standbys: BTreeMap<u64, BTreeSet<u64>>,
) -> Result<(), NodeError> {
    let earlier = node.fencing().get();
    let number = next_number(earlier.number.max(settled_in(catalog)), node.clock().wall_ms());
    let mut forced = earlier.forced.clone();
    forced.retain(|it| !shards.contains(&it.shard));
    forced.extend(shards.iter().map(|&shard| Forced { shard, number }));
    let own = Survivor {
        node: node.node_id(),
        address: node.cluster().own_member().address,
        incarnation: node.identity().map_or(0, |identity| identity.incarnation),
    };
    let lost = standbys.into_iter().map(|(node, ids)| Lost { node, replicas: Vec::from_iter(ids) });
    warn!(
        number,
        ?shards,
        "recovery: logs were truncated, so their partitions continue after a gap"
    );
    node.set_fence(Fence { number, survivors: vec![own], lost: lost.collect(), forced }).await
}

/// Removes the standbys, and makes the catalogue, the shards and the groups agree. It can be repeated after a failure.
pub(crate) async fn finish(node: &Arc<Node>) -> Result<(), Failure> {
    if !node.is_recovering() {
        return Ok(());
    }
    let (fence, own) = (node.fencing().get(), node.cluster().own_member());
    let tidy = Tidy { lost: fence.lost.iter().map(|it| it.node).collect(), promoted: Vec::new() };
    for shard in node.shards().numbers() {
        ask(node, &own, (fence.number, shard), Step::Tidy(tidy.clone())).await?;
    }
    settle(node).await.map(drop)
}
