//! `prkdb shard`: lists shards, and moves their replicas.

use std::time::Duration;

use prkdb_client::{Client, ErrorCode};
use prkdb_documents::{
    failure::{Failure, Result},
    shards::{self, SHARDS, voters},
    values,
};
use prkdb_proto::v1::{ClusterShard, ListShardsReply, MoveShardRequest, ShardReplica};
use tokio::time::{sleep, timeout};

use crate::support::{
    output::{Cell, Column, Kind, Listing, Object},
    session::{self, Session},
};

/// Interval at which `--wait` checks the shards.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const EXAMPLES: &str = "\
Examples:
  prkdb shard list
  prkdb shard describe 1
  prkdb shard move 1 --from 2 --to 5 --wait";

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
    /// Move a replica of a shard to another node
    Move(MoveArgs),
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

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb shard move 1 --from 2 --to 5 --wait\n\nTo cancel a move, move the replica back."
)]
struct MoveArgs {
    /// Number of the shard
    #[arg(value_name = "SHARD")]
    shard: u32,
    /// ID of the node that currently has the replica
    #[arg(long, value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
    from: u64,
    /// ID of the destination node
    #[arg(long, value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
    to: u64,
    /// Wait up to this long until the replica has moved [default: 1h]
    #[arg(long, value_name = "DUR", num_args = 0..=1, default_missing_value = "1h", value_parser = values::duration)]
    wait: Option<Duration>,
}

/// Runs `shard`.
///
/// # Errors
/// 3 if there is no such shard or node, 7 if a move is refused, 5 if it takes longer than `--wait`.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    let (listing, described) = match args.command {
        Command::List(ListArgs {}) => (SHARDS, None),
        Command::Describe(DescribeArgs { shard }) => (REPLICAS, Some(shard)),
        Command::Move(args) => return move_replica(session, args).await,
    };
    session.output.begin(listing)?;
    let client = session.client().await?;
    let shards = client.list_shards().await?;
    let rows = match described {
        None => shards.iter().map(shards::row).collect(),
        Some(number) => {
            let shard = shards.into_iter().find(|shard| shard.shard == number);
            let mut shard = shard.ok_or_else(|| {
                let failure = Failure::of(
                    ErrorCode::PartitionNotFound,
                    format!("no shard {number} in the cluster"),
                );
                failure.hint("prkdb shard list")
            })?;
            shard.replicas.sort_by_key(|replica| replica.node);
            let mut standbys = Vec::new();
            // The JSON documents call every replica without a vote a learner.
            if !session.output.options.format.is_json() {
                standbys = client.status().await?.standbys;
            }
            shard.replicas.iter().map(|replica| replica_row(replica, &standbys)).collect()
        }
    };
    session.output.list(listing, rows, &session.stderr)
}

async fn move_replica(session: &mut Session, args: MoveArgs) -> Result {
    let MoveArgs { shard, from, to, wait } = args;
    session.confirmation.routine(&format!("move shard {shard} from node {from} to node {to}"))?;
    let client = session.client().await?;
    let moved = session.writing(client.move_shard(MoveShardRequest { shard, from, to })).await;
    let is_changed = moved?;
    if let Some(limit) = wait {
        let missing = |list: &ListShardsReply| {
            let is_done = list.shards.iter().any(|it| it.shard == shard && has_moved(it, from, to));
            (!is_done).then(|| format!("shard {shard} has not moved to node {to} yet"))
        };
        await_shards(&client, limit, missing).await?;
    }
    if session.output.options.format.is_json() {
        let mut document = Object::document("prkdb.shard-move/1");
        document.add("shard", shard).add("from", from).add("to", to).add("changed", is_changed);
        return session.output.document(&document);
    }
    let verb = if wait.is_some() { "has moved" } else { "moves" };
    session.output.confirmation(&format!("shard {shard} {verb} from node {from} to node {to}"))
}

/// Returns whether the leader of a shard has taken the last step of a move: the old replica loses its vote before it leaves.
fn has_moved(shard: &ClusterShard, from: u64, to: u64) -> bool {
    let mut old = shard.replicas.iter().filter(|replica| replica.node == from && from != to);
    let stays = old.any(|replica| replica.is_voter || shard.state == "moving");
    shard.leader != 0 && voters(shard).contains(&to) && !stays
}

/// Lists the shards until `missing` names nothing. Leaders may change meanwhile.
///
/// # Errors
/// 5 with what was missing last, if the time ends first.
pub(crate) async fn await_shards(
    client: &Client,
    limit: Duration,
    missing: impl Fn(&ListShardsReply) -> Option<String>,
) -> Result {
    let (client, mut last) =
        (client.with_deadline(None), "the shards could not be listed".to_owned());
    let waiting = async {
        loop {
            match client.describe_shards().await.map(|list| missing(&list)) {
                Ok(None) => return Ok(()),
                Ok(Some(what)) => last = what,
                Err(error) if error.code().exit_code() == ErrorCode::NoLeader.exit_code() => {}
                Err(error) => return Err(session::failure(&error).into()),
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let waited = timeout(limit, waiting).await;
    let hint = "the operation continues in the background: prkdb shard list shows its progress, and prkdb status reports if it is stuck";
    waited.unwrap_or_else(|_| Err(Failure::of(ErrorCode::Deadline, last).hint(hint).into()))
}

fn replica_row(replica: &ShardReplica, standbys: &[u64]) -> Vec<Cell> {
    let role = match (replica.is_leader, replica.is_voter) {
        (true, _) => "leader",
        (false, true) => "follower",
        (false, false) if standbys.contains(&replica.node) => "standby",
        (false, false) => "learner",
    };
    vec![
        Cell::Number(replica.node),
        Cell::from(role),
        replica.lag.map_or(Cell::Absent, Cell::Number),
        if replica.replica == 0 { Cell::Absent } else { Cell::Number(replica.replica) },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_ends_when_the_old_replica_has_left() {
        let moved = |leader, state: &str, replicas: &[(u64, bool)]| {
            let replica = |&(node, is_voter)| ShardReplica { node, is_voter, ..Default::default() };
            let (state, replicas) = (state.to_owned(), replicas.iter().map(replica).collect());
            has_moved(&ClusterShard { leader, replicas, state, ..Default::default() }, 1, 2)
        };
        assert!(!moved(1, "moving", &[(1, true), (2, false)]));
        assert!(!moved(2, "moving", &[(1, false), (2, true)]), "it has only lost its vote");
        assert!(!moved(0, "under_replicated", &[(2, true)]), "without a leader, this is the plan");
        assert!(moved(2, "ok", &[(2, true)]));
    }
}
