//! `prkdb partition`: splits a range of keys, and moves a partition to another shard.

use std::{ffi::OsString, fmt, time::Duration};

use clap::ArgGroup;
use prkdb_client::{
    Client, ErrorCode, ErrorKind,
    wire::{PartitionActivity, PartitionState},
};
use prkdb_documents::{
    failure::{Failure, Result},
    values,
};
use tokio::time::{Instant, sleep};

use crate::support::{
    input::{self, Encoding},
    output::Object,
    session::{self, Session},
};

/// Interval at which `--wait` checks the partition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node whose catalogue is behind may not show a move for a moment. After this time, the move counts as cancelled.
const UNSEEN_TIME_MAX: Duration = Duration::from_secs(15);

/// Arguments of `partition`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb partition split users:1 --auto --wait --yes\n  prkdb partition move users:3 --to-shard 2 --wait",
    arg_required_else_help = true
)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Split a partition's key range, creating a new partition for the upper part
    Split(SplitArgs),
    /// Move a partition to another shard, or cancel its move
    Move(MoveArgs),
}

#[derive(Debug, clap::Args)]
#[command(
    group = ArgGroup::new("key").args(["at", "auto"]).required(true),
    after_help = "Examples:\n  prkdb partition split users:1 --at m --yes\n  prkdb partition split users:1 --auto --wait --yes\n\nA split cannot be undone. The new partition then moves to a shard with fewer partitions of the collection, if there is one."
)]
struct SplitArgs {
    /// Collection and number of the partition
    #[arg(value_name = "COLLECTION:N", value_parser = Partition::parse)]
    partition: Partition,
    /// First key of the new partition
    #[arg(long, value_name = "KEY")]
    at: Option<OsString>,
    /// Split at the middle key
    #[arg(long)]
    auto: bool,
    /// Encoding of the key
    #[arg(long, value_enum, requires = "at")]
    key_encoding: Option<Encoding>,
    /// Wait up to this long until the split has finished and the new partition is in its target shard
    #[arg(long, value_name = "DUR", num_args = 0..=1, default_missing_value = "1h", value_parser = values::duration)]
    wait: Option<Duration>,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb partition move users:3 --to-shard 2 --wait\n\nTo cancel a move, move the partition to its current shard."
)]
struct MoveArgs {
    /// Collection and number of the partition
    #[arg(value_name = "COLLECTION:N", value_parser = Partition::parse)]
    partition: Partition,
    /// Destination shard
    #[arg(long, value_name = "SHARD")]
    to_shard: u32,
    /// Wait up to this long until the destination shard serves the partition
    #[arg(long, value_name = "DUR", num_args = 0..=1, default_missing_value = "1h", value_parser = values::duration)]
    wait: Option<Duration>,
}

#[derive(Clone, Debug)]
struct Partition {
    collection: String,
    number: u32,
}

impl Partition {
    fn parse(text: &str) -> std::result::Result<Self, &'static str> {
        let parts =
            text.rsplit_once(':').and_then(|(name, number)| Some((name, number.parse().ok()?)));
        let (name, number) =
            parts.ok_or("expected a collection and a partition number, such as users:1")?;
        Ok(Self { collection: name.to_owned(), number })
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.collection, self.number)
    }
}

/// Runs `partition`.
///
/// # Errors
/// 3 if the partition or the shard does not exist, 7 if the change is not possible, 9 if a split is not confirmed, 5 if
/// `--wait` runs out.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    match args.command {
        Command::Split(args) => split(session, args).await,
        Command::Move(args) => move_to(session, args).await,
    }
}

async fn split(session: &mut Session, args: SplitArgs) -> Result {
    let SplitArgs { partition: parent, at, key_encoding, wait, .. } = args;
    let at = at.map(|at| input::key(&at, key_encoding.unwrap_or_default())).transpose()?;
    session.confirmation.destructive(&format!("permanently split partition {parent}"))?;
    let client = session.client().await?;
    let number = session
        .writing(client.split_partition(&parent.collection, parent.number, at.as_deref()))
        .await;
    let child = Partition { number: number?, ..parent.clone() };
    if let Some(limit) = wait {
        await_state(session, &client, &child, limit, |state| {
            Ok(state.activity() == PartitionActivity::None)
        })
        .await?;
    }
    let mut document = Object::document("prkdb.partition-split/1");
    document.add("collection", parent.collection.as_str()).add("partition", parent.number);
    document.add("new_partition", child.number).add("ended", wait.is_some());
    let said = if wait.is_some() { "split" } else { "splitting" };
    session.output.done(&document, &format!("{said} {parent}, its upper part is {child}"))
}

async fn move_to(session: &mut Session, args: MoveArgs) -> Result {
    let MoveArgs { partition, to_shard, wait } = args;
    session.confirmation.routine(&format!("move partition {partition} to shard {to_shard}"))?;
    let client = session.client().await?;
    let is_changed = session
        .writing(client.move_partition(&partition.collection, partition.number, to_shard))
        .await?;
    if let Some(limit) = wait {
        let mut seen = Instant::now();
        let has_arrived = |state: &PartitionState| {
            let shard = state.place.as_ref().map_or(0, |place| place.shard);
            if state.to_shard == to_shard {
                seen = Instant::now();
            }
            if (shard, state.to_shard) == (to_shard, 0) || seen.elapsed() < UNSEEN_TIME_MAX {
                return Ok((shard, state.to_shard) == (to_shard, 0));
            }
            let message = format!(
                "the move of {partition} to shard {to_shard} was cancelled: it is in shard {shard}"
            );
            Err(Failure::of(ErrorCode::AlterRefused, message).into())
        };
        await_state(session, &client, &partition, limit, has_arrived).await?;
    }
    let mut document = Object::document("prkdb.partition-move/1");
    document.add("collection", partition.collection.as_str()).add("partition", partition.number);
    document.add("to_shard", to_shard).add("changed", is_changed).add("ended", wait.is_some());
    let said = if wait.is_some() { "is in" } else { "is to be in" };
    session.output.done(&document, &format!("{partition} {said} shard {to_shard}"))
}

/// Waits until the state of a partition meets a condition. It outlasts elections, as the split or the move does.
async fn await_state(
    session: &Session,
    client: &Client,
    partition: &Partition,
    limit: Duration,
    mut is_done: impl FnMut(&PartitionState) -> Result<bool>,
) -> Result {
    let began = Instant::now();
    loop {
        let client = client.with_deadline(session.deadline());
        match client.describe_collection(&partition.collection).await {
            Ok(described) => {
                if described
                    .partitions
                    .get(partition.number as usize)
                    .map_or(Ok(false), &mut is_done)?
                {
                    return Ok(());
                }
            }
            Err(error)
                if matches!(error.code().kind(), ErrorKind::Retry | ErrorKind::Unavailable) => {}
            Err(error) => return Err(session::failure(&error).into()),
        }
        if began.elapsed() >= limit {
            let failure = Failure::of(
                ErrorCode::Deadline,
                format!("the cluster is still working on {partition}"),
            );
            return Err(failure
                .hint(format!(
                    "the operation continues in the background; to see its progress, run: prkdb collection describe {}",
                    partition.collection
                ))
                .into());
        }
        sleep(POLL_INTERVAL).await;
    }
}
