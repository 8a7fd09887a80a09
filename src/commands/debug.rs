//! `prkdb debug`: collects what explains an incident, and changes the log level. Both work without a leader.

mod bundle;
mod nodes;

use std::{path::PathBuf, time::Duration};

use futures_util::future::join_all;
use prkdb_client::{ErrorCode, wire};
use prkdb_documents::{
    failure::{Failure, Result, Stop},
    values,
};

use self::nodes::Nodes;
use crate::support::{
    output::{Cell, Column, Kind, Listing},
    session::{self, Session},
};

const LEVELS: Listing = Listing {
    schema: "prkdb.debug-log-level/1",
    columns: &[
        Column::new("NODE", "node", Kind::Number),
        Column::new("LEVEL", "level", Kind::Text),
        Column::new("FOR", "for", Kind::Duration),
    ],
    empty: "(no nodes)",
};

/// The level that ends another one.
const DEFAULT: &str = "default";
/// Longest time for which a node takes another level.
const LEVEL_TIME_MAX: Duration = Duration::from_hours(24);

/// Arguments of `debug`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb debug log-level debug --for 10m\n  prkdb debug bundle incident.tar.gz",
    arg_required_else_help = true
)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Write the state, logs, metrics and options of all nodes to one file
    ///
    /// The bundle has the output of status, and the lists of shards, collections, groups, transactions and clients. For
    /// each node, it has the last 4 MiB of the log since its start, its metrics, its rates and latencies of the last
    /// hour, its options in effect, and the names and sizes of its files. The file is created with mode 0600. If it
    /// already exists, the exit code is 7.
    ///
    /// Log messages put keys in double quotes, so the bundle replaces all quoted text with an ellipsis. From
    /// third-party libraries, it includes only warnings and errors, because their other messages can contain records.
    /// For the complete log, including messages from before a restart, see the node's stderr.
    ///
    /// The command does not write to any shard. All nodes must be reachable at their advertised addresses. While a
    /// shard does not have a leader, lists may be missing, and nodes accept the admins that they knew before. A node
    /// that is still starting accepts only the cluster key, because it may not know about revoked tokens.
    #[command(
        after_help = "Examples:\n  prkdb debug bundle incident.tar.gz\n  prkdb debug bundle - | tar -tz\n\nThe file contains names and addresses, but no records, keys, tokens or passwords. All nodes are contacted in parallel, with a timeout of five seconds per request. If parts are missing, the file is still written, its errors.txt lists them, and the exit code is 8."
    )]
    Bundle {
        /// File to create (tar and gzip), or - for standard output
        file: PathBuf,
    },
    /// Temporarily change the log level of the nodes
    LogLevel(LevelArgs),
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb debug log-level debug --for 10m\n  prkdb debug log-level default --node 1\n\nA node returns to its configured level after that time, and when it restarts or reloads its configuration. If some nodes do not respond, the exit code is 8."
)]
struct LevelArgs {
    /// Log level of PrkDB's own messages, or default to restore the configured level; trace logs every disk sync
    #[arg(value_parser = ["info", "debug", "trace", DEFAULT])]
    level: String,
    /// How long the level applies, up to 24h
    #[arg(long = "for", value_name = "DUR", default_value = "10m", value_parser = level_time)]
    duration: Duration,
    /// Only this node, given as an ID or HOST:PORT [default: all nodes]
    #[arg(long, value_name = "NODE")]
    node: Option<crate::support::node_arg::NodeArg>,
}

fn level_time(text: &str) -> std::result::Result<Duration, String> {
    values::duration(text).and_then(|time| {
        let is_allowed = (Duration::from_millis(1)..=LEVEL_TIME_MAX).contains(&time);
        is_allowed.then_some(time).ok_or_else(|| "the duration must be from 1ms to 24h".to_owned())
    })
}

/// Runs `debug`.
///
/// # Errors
/// 4 if no node answers, 6 unless the caller is an admin, 8 if only some answer.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    match args.command {
        Command::Bundle { file } => bundle::run(session, &file).await,
        Command::LogLevel(args) => set_level(session, &args).await,
    }
}

async fn set_level(session: &mut Session, args: &LevelArgs) -> Result {
    session.output.begin(LEVELS)?;
    let nodes = Nodes::find(session).await?;
    let chosen: Vec<_> = nodes
        .all()
        .iter()
        .filter(|it| args.node.as_ref().is_none_or(|node| node.is(it.id, &it.address)))
        .collect();
    if let (Some(id), []) = (&args.node, chosen.as_slice()) {
        let failure = Failure::of(ErrorCode::NodeNotFound, format!("no node {id} in the cluster"));
        return Err(failure.hint("prkdb member list").into());
    }
    let is_default = args.level == DEFAULT;
    let duration_ms = u64::try_from(args.duration.as_millis()).unwrap_or(u64::MAX);
    let setting = chosen.iter().map(async |node| {
        let level = if is_default { String::new() } else { args.level.clone() };
        let client = nodes.connect(node).await?;
        let set = client.set_log_level(wire::SetLogLevelRequest { level, duration_ms });
        set.await.map_err(|error| session::failure(&error))
    });
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    for (node, set) in chosen.iter().zip(join_all(setting).await) {
        let time = if is_default { Cell::Absent } else { Cell::Duration(duration_ms) };
        match set {
            Ok(()) => rows.push(vec![Cell::Number(node.id), Cell::from(args.level.as_str()), time]),
            Err(failure) => failures.push(failure.context(format_args!("node {}", node.id))),
        }
    }
    let count = rows.len();
    let printed =
        if count > 0 { session.output.list(LEVELS, rows, &session.stderr) } else { Ok(()) };
    let Some(last) = failures.pop() else { return printed };
    failures.iter().for_each(|failure| session.stderr.item_failed(&failure.message()));
    let done = format!("the level is set on {count} of {} nodes", chosen.len());
    Err(Stop::from(if count > 0 { last.into_partial(done) } else { last }))
}
