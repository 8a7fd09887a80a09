//! `prkdb rebalance`: spreads leaders, replicas and partitions over the nodes.

use std::time::Duration;

use prkdb_client::Client;
use prkdb_documents::{failure::Result, values};
use prkdb_proto::v1::{LeaderMove, ListShardsReply, PlanStep, RebalanceRequest};
use tokio::time::{sleep, timeout};

use crate::{
    shard::await_shards,
    status,
    support::{
        output::{Cell, Column, Kind, Listing},
        session::Session,
    },
};

/// How long `--wait` waits by default: for leaders, and for data that is copied.
const LEADERS_TIME: Duration = Duration::from_mins(1);
const COPIES_TIME: Duration = Duration::from_hours(1);
/// Interval at which `--wait` checks the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long `--wait` then waits for all nodes to know the new leaders.
const AGREEMENT_TIME_MAX: Duration = Duration::from_secs(5);

const MOVES: Listing = Listing {
    schema: "prkdb.rebalance/1",
    columns: &[
        Column::new("SHARD", "shard", Kind::Number),
        Column::new("FROM", "from", Kind::Number),
        Column::new("TO", "to", Kind::Number),
        Column::new("WHY", "why", Kind::Text),
        Column::new("WHAT", "what", Kind::Text),
        Column::new("SIZE", "size", Kind::Size),
    ],
    empty: "(the leaders are spread evenly)",
};

/// Arguments of `rebalance`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb rebalance --dry-run\n  prkdb rebalance --wait\n  prkdb rebalance --replicas 3 --wait\n\nTo make one node the leader of all shards again, run: prkdb leader transfer"
)]
pub struct Args {
    /// Set the replication factor of the shards, and distribute movable collections [default: the previous setting;
    /// initially a replica on every node]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    replicas: Option<u32>,
    /// Set the number of data shards, which cannot decrease [default: the previous setting; initially one per node]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    shards: Option<u32>,
    /// Print the plan without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Wait up to this long until the rebalance has finished [default: 1m, or 1h if it places replicas]
    #[arg(long, value_name = "DUR", num_args = 0..=1, value_parser = values::duration, conflicts_with = "dry_run")]
    #[expect(clippy::option_option, reason = "clap reads an option with an optional value so")]
    wait: Option<Option<Duration>>,
}

/// Runs `rebalance`.
///
/// # Errors
/// 7 if a node does not answer, or the replicas do not fit; 5 if `--wait` ends first.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    session.output.begin(MOVES)?;
    let Args { replicas, shards, dry_run, wait } = args;
    let client = session.client().await?;
    if let Some(replicas) = replicas {
        warn_of_few_replicas(session, &client, replicas).await;
    }
    if !dry_run {
        session.confirmation.routine("rebalance the cluster")?;
    }
    // The user may have taken some time to confirm.
    let client = client.with_deadline(session.deadline());
    let asks =
        RebalanceRequest { dry_run, replicas: replicas.unwrap_or(0), shards: shards.unwrap_or(0) };
    let plan = session.writing(client.rebalance_with(asks)).await?;
    plan.warnings.iter().for_each(|warning| session.stderr.warning(warning));
    if let Some(limit) = wait {
        let limit = limit.unwrap_or(if plan.replicas == 0 { LEADERS_TIME } else { COPIES_TIME });
        await_plan(&client, &plan.moves, limit).await?;
        await_agreement(session, &plan.moves).await;
    }
    let rows = plan.steps.iter().map(step_row).chain(plan.moves.iter().map(leader_row));
    session.output.list(MOVES, rows.collect(), &session.stderr)
}

/// Warns before a rebalance deletes so many copies that a shard no longer survives the loss of a node.
async fn warn_of_few_replicas(session: &Session, client: &Client, replicas: u32) {
    let (kept, effect) = match replicas {
        1 => ("one replica", "the loss of a disk loses data"),
        2 => ("two replicas", "a shard stops while one of its nodes is down"),
        _ => return,
    };
    // The rebalance reports the failure of this call.
    let shards = client.list_shards().await.unwrap_or_default();
    let data = shards.iter().filter(|shard| shard.shard != 0);
    let mut voters = data.map(|shard| shard.replicas.iter().filter(|it| it.is_voter).count());
    if voters.any(|count| count > replicas as usize) {
        session.stderr.warning(&format!(
            "--replicas {replicas} keeps only {kept} of each data shard, and deletes the other copies, so {effect}"
        ));
    }
}

/// Waits until replicas and partitions are in their places, and the new leaders have taken over.
pub(crate) async fn await_plan(client: &Client, moves: &[LeaderMove], limit: Duration) -> Result {
    let missing = |list: &ListShardsReply| {
        let mut data = list.shards.iter().filter(|shard| list.replicas > 0 && shard.shard != 0);
        if let Some(shard) = data.find(|shard| !["ok", "degraded"].contains(&shard.state.as_str()))
        {
            return Some(format!("shard {} is still {}", shard.shard, shard.state));
        }
        if list.replicas > 0 && list.is_spreading {
            return Some("partitions are still moving".to_owned());
        }
        let leads = |step: &&LeaderMove| {
            list.shards.iter().any(|it| (it.shard, it.leader) == (step.shard, step.to))
        };
        let LeaderMove { shard, to, .. } = moves.iter().find(|step| !leads(step))?;
        Some(format!("node {to} does not lead shard {shard} yet"))
    };
    await_shards(client, limit, missing).await
}

/// Waits until no node reports a moved shard as leaderless: the nodes learn of a new leader one after the other.
///
/// A node that is cut off never learns of it. That is no failure of the move, so this only waits for a limited time.
async fn await_agreement(session: &Session, moves: &[LeaderMove]) {
    let is_moved = |shard| moves.iter().any(|step| step.shard == shard);
    let agreed = async {
        while !moves.is_empty()
            && let Ok((_, reasons)) = status::examine(&session.options).await
            && reasons.iter().any(|it| status::says_no_leader(it) && it.shard.is_some_and(is_moved))
        {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _timed_out = timeout(AGREEMENT_TIME_MAX, agreed).await;
}

/// Returns a node or a shard; 0 is none.
fn place(number: u64) -> Cell {
    if number == 0 { Cell::Absent } else { Cell::Number(number) }
}

fn leader_row(step: &LeaderMove) -> Vec<Cell> {
    let (shard, why) = (Cell::Number(step.shard.into()), Cell::from(step.reason.as_str()));
    vec![shard, place(step.from), place(step.to), why, Cell::from("leader"), Cell::Absent]
}

fn step_row(step: &PlanStep) -> Vec<Cell> {
    let (shard, why) = (Cell::Number(step.shard.into()), Cell::from(step.reason.as_str()));
    vec![
        shard,
        place(step.from),
        place(step.to),
        why,
        Cell::from(step.what.as_str()),
        Cell::Size(step.bytes),
    ]
}
