//! Finds out what a recovery will lose and change, before it changes anything.
//!
//! It runs at the node with the best replica of shard 0, and gives the logs that will survive to the function that the last
//! step uses.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::try_join_all;
use prkdb_proto::v1::{
    RecoveryStepReply as Reply,
    recovery_step_reply::Placed,
    recovery_step_request::{Plain, Preview, Step},
};
use prkdb_storage::kv::catalog::{Catalog, CollectionEntry};

use super::{
    contents::{self, Contents},
    steps::ask,
};
use crate::{Node, outcome::Failure, raft::Member};

pub(super) async fn preview(node: &Arc<Node>, request: Preview) -> Result<Reply, Failure> {
    let forced = BTreeSet::from_iter(request.forced);
    let sources = request.sources.into_iter().map(async |(shard, source)| {
        let member = Member { address: source.address, node_id: source.node_id, is_standby: false };
        Ok::<_, Failure>((shard, ask(node, &member, (0, shard), Step::Inspect(Plain {})).await?))
    });
    let mut lists = try_join_all(sources).await?;
    lists.sort_by_key(|(shard, _)| *shard);
    let (mut contents, mut transactions) = (Contents::default(), Vec::new());
    for (shard, list) in lists {
        let open = list.transactions.iter().filter(|_| forced.contains(&shard));
        transactions.extend(open.map(|id| {
            format!(
                "Kafka transaction '{}' is open in shard {shard}, and may be aborted there even if other shards have committed it",
                id.escape_debug()
            )
        }));
        contents.add(shard, list)?;
    }
    let catalog = contents::project(node, 0).await?.1.catalog;
    let agreement = contents.agree(node, &catalog, &forced);
    let incomplete = agreement.incomplete.into_iter().map(|(name, shard)| Placed { name, shard });
    let mut changes = agreement.changes;
    changes.extend(transactions);
    Ok(Reply {
        changes,
        incomplete: incomplete.collect(),
        placed: placed(&catalog, &agreement.rows, &forced),
        ..Reply::default()
    })
}

/// Returns the partitions that the forced data shards have, before the rows are changed or afterwards.
fn placed(catalog: &Catalog, changed: &[CollectionEntry], forced: &BTreeSet<u32>) -> Vec<Placed> {
    let (mut placed, mut seen) = (Vec::new(), BTreeSet::new());
    for row in catalog.live().chain(changed.iter().filter(|row| !row.is_dropped)) {
        for place in row.partitions.iter().filter(|it| it.shard != 0 && forced.contains(&it.shard))
        {
            let name = if row.name.is_hidden() {
                row.name.to_string()
            } else {
                format!("{}:{}", row.name, place.number)
            };
            if seen.insert((place.shard, name.clone())) {
                placed.push(Placed { name, shard: place.shard });
            }
        }
    }
    placed
}
