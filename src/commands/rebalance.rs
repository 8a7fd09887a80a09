//! `prkdb rebalance`: spreads the leaders of the shards over the nodes.

use std::{collections::BTreeMap, time::Duration};

use prkdb_client::{Client, ErrorCode, wire::LeaderMove};
use prkdb_documents::{
    failure::{Failure, Result},
    values,
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    status,
    support::{
        output::{Cell, Column, Kind, Listing},
        session::{self, Session},
    },
};

/// Interval at which `--wait` checks the leaders.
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
    ],
    empty: "(the leaders are spread evenly)",
};

/// Arguments of `rebalance`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb rebalance --dry-run\n  prkdb rebalance --wait\n\nTo let one node lead everything again: prkdb leader transfer"
)]
pub struct Args {
    /// Print which shards would get another leader, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Wait until the new leaders have taken over, at most for this time
    #[arg(long, value_name = "DUR", num_args = 0..=1, default_missing_value = "1m", value_parser = values::duration, conflicts_with = "dry_run")]
    wait: Option<Duration>,
}

/// Runs `rebalance`.
///
/// # Errors
/// 7 if a node does not answer or runs an older release, 5 if the shards do not get their leaders in time.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    session.output.begin(MOVES)?;
    let Args { dry_run, wait } = args;
    if !dry_run {
        session.confirmation.routine("rebalance the leaders")?;
    }
    let client = session.client().await?;
    let moves = session.writing(client.rebalance(dry_run)).await;
    let moves = moves.map_err(|error| session::failure(&error))?;
    if let Some(limit) = wait {
        await_leaders(&client.with_deadline(None), &moves, limit).await?;
        await_agreement(session, &moves).await;
    }
    session.output.list(MOVES, moves.iter().map(row).collect(), &session.stderr)
}

async fn await_leaders(client: &Client, moves: &[LeaderMove], limit: Duration) -> Result {
    let until = Instant::now() + limit;
    loop {
        let shards = client.list_shards().await.map_err(|error| session::failure(&error))?;
        let leaders: BTreeMap<u32, u64> =
            shards.into_iter().map(|shard| (shard.shard, shard.leader)).collect();
        let missing = moves.iter().find(|step| leaders.get(&step.shard) != Some(&step.to));
        let Some(LeaderMove { shard, to, .. }) = missing else { return Ok(()) };
        if Instant::now() >= until {
            let message = format!("node {to} does not lead shard {shard} yet");
            let failure = Failure::of(ErrorCode::Deadline, message);
            return Err(failure.hint("the node may still be catching up: prkdb shard list").into());
        }
        sleep(POLL_INTERVAL).await;
    }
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

fn row(step: &LeaderMove) -> Vec<Cell> {
    vec![
        Cell::Number(step.shard.into()),
        if step.from == 0 { Cell::Absent } else { Cell::Number(step.from) },
        Cell::Number(step.to),
        Cell::from(step.reason.as_str()),
    ]
}
