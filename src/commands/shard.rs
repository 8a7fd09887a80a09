//! `prkdb shard`: lists shards and their replicas.

use prkdb_client::{
    ErrorCode,
    wire::{ClusterShard, ShardReplica},
};
use prkdb_documents::failure::{Failure, Result};

use crate::support::{
    output::{Cell, Column, Kind, Listing},
    session::{self, Session},
};

const EXAMPLES: &str = "\
Examples:
  prkdb shard list
  prkdb shard describe 1";

const SHARDS: Listing = Listing {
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
    ],
    empty: "(no shards)",
};

const REPLICAS: Listing = Listing {
    schema: "prkdb.shard/1",
    columns: &[
        Column::new("NODE", "node", Kind::Number),
        Column::new("ROLE", "role", Kind::Text),
        Column::new("LAG", "lag", Kind::Number),
        Column::new("REPLICA", "replica", Kind::Number),
    ],
    empty: "(no replicas)",
};

/// Arguments of `shard`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the shards
    List(ListArgs),
    /// Print the replicas of a shard
    Describe(DescribeArgs),
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb shard list")]
struct ListArgs {}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb shard describe 1")]
struct DescribeArgs {
    /// Number of the shard
    #[arg(value_name = "SHARD")]
    shard: u32,
}

/// Runs `shard`.
///
/// # Errors
/// 3 if there is no such shard.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    let listing = match args.command {
        Command::List(_) => SHARDS,
        Command::Describe(_) => REPLICAS,
    };
    session.output.begin(listing)?;
    let client = session.client().await?;
    let shards = client.list_shards().await.map_err(|error| session::failure(&error))?;
    let rows = match args.command {
        Command::List(ListArgs {}) => shards.iter().map(shard_row).collect(),
        Command::Describe(DescribeArgs { shard: number }) => {
            let shard = shards.into_iter().find(|shard| shard.shard == number);
            let mut shard = shard.ok_or_else(|| {
                let failure = Failure::of(
                    ErrorCode::PartitionNotFound,
                    format!("no shard {number} in the cluster"),
                );
                failure.hint("prkdb shard list")
            })?;
            shard.replicas.sort_by_key(|replica| replica.node);
            shard.replicas.iter().map(replica_row).collect()
        }
    };
    session.output.list(listing, rows, &session.stderr)
}

fn shard_row(shard: &ClusterShard) -> Vec<Cell> {
    vec![
        Cell::Number(shard.shard.into()),
        if shard.leader == 0 { Cell::Absent } else { Cell::Number(shard.leader) },
        Cell::Number(shard.replicas.len() as u64),
        Cell::Number(shard.term),
        Cell::Number(shard.committed),
        Cell::Number(shard.applied),
        Cell::Number(shard.partitions.into()),
        Cell::Size(shard.log_bytes),
    ]
}

fn replica_row(replica: &ShardReplica) -> Vec<Cell> {
    let role = match (replica.is_leader, replica.is_voter) {
        (true, _) => "leader",
        (false, true) => "follower",
        (false, false) => "learner",
    };
    vec![
        Cell::Number(replica.node),
        Cell::from(role),
        replica.lag.map_or(Cell::Absent, Cell::Number),
        Cell::Number(replica.replica),
    ]
}
