//! Lowers the committed offsets that a restored backup has beyond the end of their partitions. The group would
//! otherwise skip the next records. That happens if a shard was lost, or its last writes were.

use std::sync::Arc;

use tracing::warn;

use super::{Change, Edit, ResetOffset, ResetRow, commits, store};
use crate::{Node, outcome::Failure};

/// Lowers them in every group, and names each in the log and in the group's history of resets.
///
/// # Errors
/// The errors of reading and writing groups.
pub(crate) async fn lower_offsets(node: &Arc<Node>) -> Result<(), Failure> {
    let catalog = node.catalog();
    for name in store::names(node).await? {
        let group = store::read(node, &name).await?;
        let (mut commits, mut offsets) = (Vec::new(), Vec::new());
        for (key, commit) in &group.commits {
            let row = catalog.collections.get(&key.collection).filter(|row| !row.is_dropped);
            let Some((row, place)) = row.and_then(|row| Some((row, row.place(key.partition)?)))
            else {
                continue;
            };
            let (offset, end) =
                (commit.offset, node.shard(place.shard)?.shard.log_end(place.partition));
            if offset > end {
                warn!(group = name, collection = %row.name, partition = key.partition, offset, end, "the backup has a committed offset beyond the end of its partition: it is set to the end");
                commits.push(Change { key: *key, offset: Some(end) });
                let (collection, partition) = (key.collection, key.partition);
                offsets.push(ResetOffset {
                    collection,
                    partition,
                    before: Some(offset),
                    after: Some(end),
                });
            }
        }
        if !commits.is_empty() {
            let reason = "beyond the end after a restore".to_owned();
            let reset = Some(ResetRow { time_ms: node.clock().wall_ms(), reason, offsets });
            commits::write(node, &name, (&group, &[]), Edit { commits, reset, ..Edit::default() })
                .await?;
        }
    }
    Ok(())
}
