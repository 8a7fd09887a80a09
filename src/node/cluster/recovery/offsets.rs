//! Keeps the offsets of lost records from being used again, and with them the versions of lost values.
//!
//! Nobody knows how many records are lost. So each partition that may have lost some continues after a gap that is larger than
//! any loss. A position from before the loss then lies in the gap, and its reader gets every new record.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prkdb_storage::{
    bug::bug,
    kv::catalog::Catalog,
    sequencer::{RECOVERY_GAP, Reshape, WriteRequest},
};
use prkdb_types::command::PartitionPlace;

use crate::{Node, fence::offset_after, outcome::Failure};

/// The gaps of this many partitions are written at once.
const PARTITIONS_AT_ONCE: usize = 256;

/// Returns the offset at which a partition continues under a fence. It follows from the number of the fence, because the
/// surviving replica may be empty, or may lack the gap of an earlier recovery. A partition that ends beyond it continues later.
fn next_offset(log_end: u64, fence: u64) -> u64 {
    let usual = offset_after(fence);
    if log_end <= usual { usual } else { (log_end / RECOVERY_GAP + 2) * RECOVERY_GAP }
}

/// Returns the partitions in the forced shards that get a gap.
pub(super) fn at_risk<'a>(
    catalog: &'a Catalog,
    forced: &'a BTreeSet<u32>,
) -> impl Iterator<Item = PartitionPlace> + 'a {
    let rows = catalog.live().filter(|row| row.gets_gaps());
    rows.flat_map(|row| &row.partitions).filter(|place| forced.contains(&place.shard)).copied()
}

/// Writes the gaps of some partitions in a shard that this node leads. The step can be repeated.
pub(super) async fn skip(node: &Node, shard: u32, partitions: Vec<u32>) -> Result<(), Failure> {
    node.check_leads(shard)?;
    let handle = node.shard(shard)?;
    handle.read_barrier().await?;
    if bug!(LostOffsetsReused) {
        return Ok(());
    }
    let write = |partition| {
        let to = next_offset(handle.shard.log_end(partition), node.fencing().number());
        let request = WriteRequest::Reshape(Arc::new(Reshape::Skip { partition, to }));
        async move { node.write(shard, request, None).await.map(drop) }
    };
    stream::iter(partitions).map(Ok).try_for_each_concurrent(PARTITIONS_AT_ONCE, write).await
}

#[cfg(test)]
mod tests {
    use super::*;

    const FENCE: u64 = 31_536_000_000_123;

    #[test]
    fn a_partition_continues_at_the_number_of_the_fence_also_if_the_step_is_repeated() {
        for log_end in [0, 50, 2 * RECOVERY_GAP, FENCE - 1_000_000, FENCE] {
            assert_eq!(next_offset(log_end, FENCE), FENCE);
        }
    }

    #[test]
    fn a_partition_beyond_that_number_continues_a_whole_gap_after_its_end() {
        for log_end in [FENCE + 1, 2 * FENCE] {
            assert!(next_offset(log_end, FENCE) > log_end + RECOVERY_GAP);
        }
    }
}
