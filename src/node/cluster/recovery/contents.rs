//! The partitions that the data shards have, as the preview and the last step of a recovery collect them.

use std::{collections::BTreeSet, sync::Arc};

use prkdb_proto::v1::{RecoveryStepReply as Reply, recovery_step_reply::Partition};
use prkdb_storage::{
    Projection,
    kv::{catalog::Catalog, role::Role},
};
use prkdb_types::ErrorCode;
use prost::Message;

use super::{
    rows::{self, Agreement, Hosted},
    waiting,
};
use crate::{Node, groups, outcome::Failure, shards::ShardHandle, threads::off_runtime};

/// The partitions of all data shards.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) hosted: Vec<Hosted>,
    /// The highest number in frames that any shard has had.
    last_partition: u32,
}

impl Contents {
    /// Adds the partitions that a node has reported for a shard.
    pub(super) fn add(&mut self, shard: u32, list: Reply) -> Result<(), Failure> {
        let unreadable = |error| {
            Failure::new(ErrorCode::Internal, format!("a partition of shard {shard}: {error}"))
        };
        self.last_partition = self.last_partition.max(list.last_partition);
        for Partition { put, role, version, log_end, has_offsets } in list.partitions {
            let put = Message::decode(put).map_err(unreadable)?;
            let role = Role::decode(role).map_err(unreadable)?;
            self.hosted.push(Hosted { shard, put, role, version, log_end, has_offsets });
        }
        Ok(())
    }

    /// Returns what makes a catalogue agree with these partitions.
    pub(super) fn agree(
        &self,
        node: &Node,
        catalog: &Catalog,
        forced: &BTreeSet<u32>,
    ) -> Agreement {
        rows::agree(catalog, &self.hosted, forced, (self.last_partition, node.clock().wall_ms()))
    }
}

/// Returns the partitions of a shard that this node leads.
pub(super) async fn list(node: &Node, shard: u32) -> Result<Reply, Failure> {
    node.check_leads(shard)?;
    let handle = node.shard(shard)?;
    handle.read_barrier().await?;
    Ok(report(&handle, handle.shard.project_applied()))
}

/// Returns the partitions that this node's best replica of a shard will have if the recovery continues from it.
pub(super) async fn inspect(node: &Node, shard: u32) -> Result<Reply, Failure> {
    let (handle, projection) = project(node, shard).await?;
    Ok(report(&handle, projection))
}

/// Returns this node's replica with the newest log of a shard, and the state at the end of that log.
pub(super) async fn project(
    node: &Node,
    shard: u32,
) -> Result<(Arc<ShardHandle>, Projection), Failure> {
    let best = node.shards().both(shard).max_by_key(|it| it.shard.log_state().last);
    let best = best.ok_or_else(|| waiting(format!("it has no replica of shard {shard}")))?;
    let replica = Arc::clone(&best.shard);
    let projection = off_runtime("recovery", move || replica.project_log()).await??;
    Ok((best, projection))
}

fn report(handle: &ShardHandle, projection: Projection) -> Reply {
    let (Projection { catalog, log_ends, transactions, .. }, keys) =
        (projection, handle.shard.snapshot());
    let partitions = catalog.partitions.values().map(|put| Partition {
        put: put.encode_to_vec().into(),
        role: catalog.role(put.partition).map_or_default(Message::encode_to_vec).into(),
        version: catalog.partition_version(put.partition),
        log_end: log_ends.get(&put.partition).copied().unwrap_or(0),
        has_offsets: put.compact && groups::has_commits(&keys, put.collection),
    });
    Reply {
        partitions: partitions.collect(),
        last_partition: catalog.last_hosted(),
        transactions: transactions.into_values().collect(),
        ..Reply::default()
    }
}
