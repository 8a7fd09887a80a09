//! Shards as rows.

use prkdb_client::wire::ClusterShard;

use super::{
    Listing,
    cell::{Cell, Column, Kind},
};

pub const SHARDS: Listing = Listing {
    schema: "prkdb.shard-list/1",
    columns: &[
        Column::new("SHARD", "shard", Kind::Number),
        Column::new("LEADER", "leader", Kind::Number),
        Column::new("REPLICAS", "replicas", Kind::Number),
        Column::new("TERM", "term", Kind::Number),
        Column::new("COMMITTED", "committed", Kind::Number),
        Column::new("APPLIED", "applied", Kind::Number),
        Column::new("PARTITIONS", "partitions", Kind::Number),
        Column::new("SIZE", "size", Kind::Size),
        Column::new("NODES", "nodes", Kind::Text),
        Column::new("STATE", "state", Kind::Text),
        Column::new("FAULTS", "faults", Kind::Text).minor(),
    ],
    empty: "(no shards)",
};

/// Returns the nodes that vote in a shard, in ascending order.
pub fn voters(shard: &ClusterShard) -> Vec<u64> {
    let voters = shard.replicas.iter().filter(|replica| replica.is_voter);
    let mut nodes: Vec<u64> = voters.map(|replica| replica.node).collect();
    nodes.sort_unstable();
    nodes
}

pub fn row(shard: &ClusterShard) -> Vec<Cell> {
    vec![
        Cell::Number(shard.shard.into()),
        if shard.leader == 0 { Cell::Absent } else { Cell::Number(shard.leader) },
        Cell::Number(shard.replicas.len() as u64),
        Cell::Number(shard.term),
        Cell::Number(shard.committed),
        Cell::Number(shard.applied),
        Cell::Number(shard.partitions.into()),
        Cell::Size(shard.log_bytes),
        Cell::Numbers(voters(shard)),
        if shard.state.is_empty() { Cell::Absent } else { Cell::from(shard.state.as_str()) },
        Cell::List(shard.faults.clone()),
    ]
}
