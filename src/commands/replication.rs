//! `prkdb replication`: adds, lists and removes standbys.

use std::time::Duration;

use prkdb_client::{Client, Endpoint, ErrorCode, wire::ClusterMember};
use prkdb_documents::{
    failure::{Failure, Result, Stop},
    values,
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    member::lags,
    support::{
        output::{Cell, Column, Kind, Listing, Object},
        session::{self, Session},
    },
};

/// Interval at which the lag of a standby is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A standby without an answer for this long is shown as unreachable.
const SILENCE_MAX_MS: u64 = 2000;

const EXAMPLES: &str = "\
Examples:
  prkdb replication add 127.0.0.1:50054
  prkdb replication list
  prkdb replication wait 4 --timeout 5m
  prkdb replication remove 4";

const STANDBYS: Listing = Listing {
    schema: "prkdb.replication-list/1",
    columns: &[
        Column::new("ID", "id", Kind::Number),
        Column::new("TARGET", "target", Kind::Text),
        Column::new("STATE", "state", Kind::Text),
        Column::new("LAG", "lag", Kind::Number),
        Column::new("LAST-ACK", "last_ack", Kind::Duration),
    ],
    empty: "(no standbys)",
};

/// Arguments of `replication`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Add a node that was started with --standby as a standby
    Add(AddArgs),
    /// Remove a standby
    Remove(RemoveArgs),
    /// List the standbys and their lag
    List(ListArgs),
    /// Wait until the standbys have caught up
    Wait(WaitArgs),
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb replication add 127.0.0.1:50054\n  prkdb replication add 127.0.0.1:50054 --wait"
)]
struct AddArgs {
    /// Address of the standby
    #[arg(value_name = "ADDR")]
    target: String,
    /// Wait up to this long until the standby has caught up
    #[arg(long, value_name = "DUR", num_args = 0..=1, default_missing_value = "1h", value_parser = values::duration)]
    wait: Option<Duration>,
    /// Run all checks without changing anything
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb replication remove 4\n  prkdb replication remove 127.0.0.1:50054"
)]
struct RemoveArgs {
    /// ID or address of the standby
    #[arg(value_name = "ID|ADDR")]
    target: String,
    /// Succeed if there is no such standby
    #[arg(long)]
    if_exists: bool,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb replication list")]
struct ListArgs {}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb replication wait\n  prkdb replication wait 4 --lag 100 --timeout 5m"
)]
struct WaitArgs {
    /// ID of the standby [default: all of them]
    #[arg(value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    id: Option<u64>,
    /// Maximum lag, in log entries, that counts as caught up
    #[arg(long, value_name = "N", default_value_t = 0)]
    lag: u64,
}

/// Runs `replication`.
///
/// # Errors
/// 3 if there is no such standby, 4 if it does not answer, 7 if the node is not a standby, 5 if it does not catch up
/// in time.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    match args.command {
        Command::Add(args) => add(session, args).await,
        Command::Remove(RemoveArgs { target, if_exists }) => {
            let target = normal(&target)?;
            session.confirmation.reversible(&format!("remove standby {target}"))?;
            let client = session.client().await?;
            let (id, text) = match session.writing(client.stop_replication(&target)).await {
                Ok(id) => (Some(id), format!("removed standby {id}")),
                Err(error) if if_exists && error.code() == ErrorCode::NodeNotFound => {
                    warn_of_other_names(session, &client, &target).await?;
                    (None, format!("{target} is not a standby"))
                }
                Err(error) => return Err(session::failure(&error).into()),
            };
            let mut document = Object::document("prkdb.replication-remove/1");
            document.add("node", id).add("changed", id.is_some());
            session.output.done(&document, &text)
        }
        Command::List(ListArgs {}) => list(session).await,
        Command::Wait(WaitArgs { id, lag }) => {
            let client = session.client().await?;
            let limit = session.timeout;
            wait(&client, id, lag, limit).await?;
            let mut document = Object::document("prkdb.replication-wait/1");
            document.add("node", id).add("lag_limit", lag);
            let text = match lag {
                0 => "the standbys have all entries".to_owned(),
                _ => format!("the lag of the standbys is at most {lag}"),
            };
            session.output.done(&document, &text)
        }
    }
}

/// Lists the standbys after an address has matched none, because a stopped standby cannot be found by another name.
async fn warn_of_other_names(session: &Session, client: &Client, target: &str) -> Result {
    let members = client.list_members().await?;
    let standbys = members.iter().filter(|member| member.is_standby);
    let standbys: Vec<String> =
        standbys.map(|it| format!("{} ({})", it.node, it.address)).collect();
    if !standbys.is_empty() && target.parse::<u64>().is_err() {
        session.stderr.warning(&format!(
            "no standby responds at {target}; these standbys remain: {}",
            standbys.join(", ")
        ));
    }
    Ok(())
}

/// Adds the default port to an address; leaves an id unchanged.
fn normal(target: &str) -> Result<String> {
    if target.parse::<u64>().is_ok() {
        return Ok(target.to_owned());
    }
    Ok(Endpoint::parse(target)?.to_string())
}

async fn add(session: &mut Session, args: AddArgs) -> Result {
    let AddArgs { target, wait: limit, dry_run } = args;
    let target = Endpoint::parse(&target)?.to_string();
    let client = session.client().await?;
    let started = session.writing(client.start_replication(&target, dry_run)).await?;
    let id = started.node;
    let text = match (started.is_changed, dry_run) {
        (false, _) => format!("already replicating to {target} (id {id})"),
        (true, true) => format!("{target} can be a standby (id {id})"),
        (true, false) => format!("added replication target {target} (id {id})"),
    };
    let mut document = Object::document("prkdb.replication-add/1");
    document.add("node", id).add("address", target);
    document.add("dry_run", dry_run).add("changed", started.is_changed && !dry_run);
    session.output.done(&document, &text)?;
    let Some(limit) = limit.filter(|_| !dry_run) else { return Ok(()) };
    session.output.flush()?;
    wait(&client, Some(id), 0, Some(limit)).await?;
    if session.output.options.format.is_json() {
        // The JSON document was printed already, and the exit code says the rest.
        return Ok(());
    }
    session.output.confirmation(&format!("standby {id} has everything"))
}

/// Waits until standbys lack at most `most` entries. Each must have responded since the wait began: a standby that is
/// silent may have lost what it had.
async fn wait(client: &Client, id: Option<u64>, most: u64, limit: Option<Duration>) -> Result {
    let client = client.with_deadline(None);
    let (began, mut silent, mut outage) = (Instant::now(), None, None);
    let caught_up = async {
        loop {
            let waited = began.elapsed();
            let standbys = match standbys(&client).await {
                // The only voter may be restarting.
                Err(Stop::Failed(failure)) if failure.is_transient() => {
                    outage = Some(failure);
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                standbys => standbys?,
            };
            outage = None;
            let mut asked =
                standbys.iter().filter(|(member, _)| id.is_none_or(|id| member.node == id));
            if asked.clone().next().is_none() {
                let message = id.map_or("there is no standby".to_owned(), |id| {
                    format!("node {id} is not a standby")
                });
                let failure = Failure::of(ErrorCode::NodeNotFound, message);
                return Err(failure.hint("prkdb replication list").into());
            }
            let is_silent = |member: &&ClusterMember| {
                member.silent_ms.is_none_or(|silent_ms| Duration::from_millis(silent_ms) > waited)
            };
            silent = asked.clone().map(|(member, _)| member).find(is_silent).map(|it| it.node);
            if silent.is_none() && asked.all(|(_, lag)| lag.is_some_and(|lag| lag <= most)) {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let Some(limit) = limit else { return caught_up.await };
    let ended = timeout(limit, caught_up).await;
    ended.unwrap_or_else(|_| {
        if let Some(failure) = outage {
            return Err(Stop::Failed(failure));
        }
        let message = match silent {
            Some(id) => format!("standby {id} has not responded within {limit:?}"),
            None => format!("the standbys are still behind after {limit:?}"),
        };
        Err(Failure::of(ErrorCode::Deadline, message).hint("prkdb replication list").into())
    })
}

/// Returns the standbys with their lag: the largest one over all shards.
async fn standbys(client: &Client) -> Result<Vec<(ClusterMember, Option<u64>)>> {
    let members = client.list_members().await?;
    let shards = client.list_shards().await?;
    let lags = lags(shards);
    let standbys = members.into_iter().filter(|member| member.is_standby);
    let lag = |member: &ClusterMember| lags.get(&member.node).copied().flatten();
    Ok(standbys
        .map(|member| {
            let lag = lag(&member);
            (member, lag)
        })
        .collect())
}

fn state(member: &ClusterMember) -> &str {
    match member.silent_ms {
        // After a recovery, a standby can lead until a voter has caught up.
        _ if member.is_leader => "leading",
        _ if member.disk_is_stalled => "disk_stalled",
        _ if member.lacks_room && !member.disk_is_full && !member.is_unavailable => "no_room",
        _ if member.is_getting_snapshot => "snapshot",
        None => "connecting",
        Some(silent_ms) if silent_ms > SILENCE_MAX_MS => "unreachable",
        Some(_) if member.disk_is_full => "disk_full",
        Some(_) if ["link_down", "stepped_aside"].contains(&member.fault.as_str()) => &member.fault,
        Some(_) => "streaming",
    }
}

async fn list(session: &mut Session) -> Result {
    session.output.begin(STANDBYS)?;
    let client = session.client().await?;
    let standbys = standbys(&client).await?;
    let rows = standbys.into_iter().map(|(member, lag)| {
        let state = Cell::from(state(&member));
        vec![
            Cell::Number(member.node),
            Cell::Text(member.address),
            state,
            lag.map_or(Cell::Absent, Cell::Number),
            member.silent_ms.map_or(Cell::Absent, Cell::Duration),
        ]
    });
    session.output.list(STANDBYS, rows.collect(), &session.stderr)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standby_without_space_for_a_copy_is_not_streaming() {
        let sound = ClusterMember { silent_ms: Some(0), ..ClusterMember::default() };
        let small = ClusterMember { lacks_room: true, ..sound.clone() };
        let offered = ClusterMember { is_getting_snapshot: true, ..small.clone() };
        let silent_ms = Some(SILENCE_MAX_MS + 1);
        let stopped = ClusterMember { is_unavailable: true, silent_ms, ..small.clone() };
        let states = [&sound, &small, &offered, &stopped].map(state);
        assert_eq!(states, ["streaming", "no_room", "no_room", "unreachable"]);
    }
}
