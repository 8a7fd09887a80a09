//! `prkdb status`: shows all nodes and the problems of the cluster.

use prkdb_client::{Client, ClientError, ClientOptions, ErrorCode, wire};
use prkdb_documents::{
    exit,
    failure::{Failure, Result, Stop},
    status::{
        NODES, archive, ask_all, ask_others, check_safe_to_stop, cluster, document,
        failure_tolerance, node_list, row, warnings,
    },
};

use crate::support::{
    moment::time_text,
    output::{Cell, Format, Object, readable_duration},
    repeat::{WatchArgs, repeat},
    session::{self, Session},
};
pub(super) use prkdb_documents::status::{Asked, State, reasons, says_no_leader, summary};

const EXAMPLES: &str = "\
Examples:
  prkdb status
  prkdb status -o json
  prkdb status --fail-on critical
  prkdb status --node 1
  prkdb status --safe-to-stop 2,3
  prkdb status --watch 5s";

/// Arguments of `status`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Lowest severity that causes a non-zero exit code
    #[arg(long, value_name = "STATE", value_enum, default_value = "degraded")]
    fail_on: FailOn,
    /// Show only this node, given as an ID or HOST:PORT
    #[arg(long, value_name = "NODE")]
    node: Option<crate::support::node_arg::NodeArg>,
    /// Only check that every shard keeps a quorum without these nodes, and exit with code 7 if one does not
    #[arg(
        long,
        value_name = "NODES",
        value_delimiter = ',',
        value_parser = clap::value_parser!(u64).range(1..),
        conflicts_with_all = ["fail_on", "node", "watch"]
    )]
    safe_to_stop: Vec<u64>,
    #[command(flatten)]
    watch: WatchArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum FailOn {
    /// Exit with code 11 if degraded, and with code 10 if critical.
    Degraded,
    /// Exit with code 10 if critical.
    Critical,
    /// Never.
    Never,
}

/// Runs `status`.
///
/// # Errors
/// 10 if the cluster is critical, 11 if it is degraded, 4 if no node answers. 7 if some nodes are not safe to stop.
pub async fn run(session: &mut Session, args: Args) -> Result {
    if !args.safe_to_stop.is_empty() {
        return safe_to_stop(session, args.safe_to_stop).await;
    }
    repeat(session, args.watch, async |session| show(session, &args).await).await
}

async fn safe_to_stop(session: &mut Session, mut nodes: Vec<u64>) -> Result {
    session.output.refuse_special_formats()?;
    nodes.sort_unstable();
    nodes.dedup();
    let client = session.client().await?;
    let shards = client.list_voters().await.map_err(|it| session::failure(&it))?;
    // The client now talks to the leader, which knows the current members.
    let first = client.status().await?;
    let asked = ask_others(&session.options, &client, first).await;
    if let Some(node) = nodes.iter().find(|node| asked.iter().all(|it| it.id != **node)) {
        let message = format!("node {node} is not a member of the cluster");
        return Err(Failure::of(ErrorCode::NodeNotFound, message).hint("prkdb member list").into());
    }
    check_safe_to_stop(&shards, &reasons(&asked), &nodes)?;
    let text = format!("every shard keeps a quorum without {}", node_list(&nodes));
    let mut document = Object::document("prkdb.safe_to_stop/1");
    document.add("nodes", nodes).add("safe_to_stop", true);
    session.output.done(&document, &text)
}

async fn show(session: &mut Session, args: &Args) -> Result {
    session.output.begin(NODES)?;
    let client = session.client().await?;
    let mut asked = Box::pin(ask_all(&session.options, &client)).await?;
    let mut reasons = reasons(&asked);
    let tolerance = failure_tolerance(&asked, &reasons);
    if let Some(node) = &args.node {
        asked.retain(|asked| node.is(asked.id, &asked.address));
        if asked.is_empty() {
            return Err(Failure::usage(format!("--node: no node '{node}' in the cluster")).into());
        }
        let is_shown = |id| asked.iter().any(|asked| asked.id == id);
        reasons.retain(|reason| reason.node.is_none_or(is_shown));
    }
    let state = State::worst(&reasons);
    print(session, &asked, &reasons, tolerance)?;
    warn(session, &asked)?;
    let code = match (state, args.fail_on) {
        (State::Critical, FailOn::Degraded | FailOn::Critical) => exit::UNHEALTHY,
        (State::Degraded, FailOn::Degraded) => exit::DEGRADED,
        _ => return Ok(()),
    };
    session.output.flush()?;
    Err(Stop::Quiet(code))
}

/// Returns the nodes of a cluster, and its problems.
///
/// # Errors
/// Those of the first node that is asked.
pub(super) async fn examine(
    options: &ClientOptions,
) -> std::result::Result<(Vec<Asked>, Vec<wire::Reason>), ClientError> {
    let client = Client::connect(options.clone()).await?;
    let first = client.status().await?;
    let asked = ask_others(options, &client, first).await;
    let reasons = reasons(&asked);
    Ok((asked, reasons))
}

fn print(
    session: &mut Session,
    asked: &[Asked],
    reasons: &[wire::Reason],
    tolerance: Option<u64>,
) -> Result {
    let mut rows: Vec<Vec<Cell>> = asked.iter().map(|node| row(node, reasons)).collect();
    if !session.output.options.format.is_json() {
        // Only a standby has this role, whose name the JSON documents keep.
        let roles = rows.iter_mut().flatten().filter(|cell| **cell == Cell::from("learner"));
        roles.for_each(|role| *role = Cell::from("standby"));
    }
    let (id, shards, version) = cluster(asked);
    let has_kafka = rows.iter().any(|row| row.last() != Some(&Cell::Absent));
    let columns = NODES.columns.len() - usize::from(!has_kafka);
    match session.output.options.format {
        Format::Json => {
            let time = session.output.options.time;
            session.output.document(&document(asked, reasons, tolerance, time))
        }
        Format::Table => {
            let head = format!(
                "CLUSTER   id {id}   STATE {}   SHARDS {shards}   VERSION {version}   TOLERATES {}",
                State::worst(reasons).name(),
                tolerance.map_or("-".to_owned(), |nodes| nodes.to_string())
            );
            session.output.line(&head)?;
            if let Some(state) = archive(asked) {
                let time = |ms: Option<i64>| ms.map_or("-".to_owned(), |ms| time_text(session, ms));
                let (url, from, to) = (&state.url, time(state.from_ms), time(state.to_ms));
                let lag = readable_duration(state.lag_ms);
                session
                    .output
                    .line(&format!("ARCHIVE   {url}   FROM {from}   TO {to}   LAG {lag}"))?;
            }
            session.output.list_first(NODES, columns, rows, &session.stderr)?;
            if !reasons.is_empty() {
                session.output.line("REASONS")?;
            }
            for reason in reasons {
                let severity = State::of(reason.severity()).name();
                let hint = if reason.hint.is_empty() {
                    String::new()
                } else {
                    format!("   hint: {}", session.settings.selection.in_hint(&reason.hint))
                };
                let line = format!(
                    "{severity:<9} {:<17} {}{hint}",
                    reason.code,
                    message(reason, asked.len())
                );
                session.output.line(&crate::support::output::one_line(&line))?;
            }
            Ok(())
        }
        _ => {
            session.output.list_first(NODES, columns, rows, &session.stderr)?;
            for reason in reasons {
                let severity = State::of(reason.severity()).name();
                session.stderr.notice(&format!(
                    "{severity}: {}: {}",
                    reason.code,
                    message(reason, asked.len())
                ));
                if !reason.hint.is_empty() {
                    session.stderr.hint(&session.settings.selection.in_hint(&reason.hint));
                }
            }
            Ok(())
        }
    }
}

/// Prints the warnings of the nodes, unless the document has them.
fn warn(session: &mut Session, asked: &[Asked]) -> Result {
    if session.output.options.format == Format::Json {
        return Ok(());
    }
    for warning in warnings(asked) {
        // On a terminal, the warning follows the table.
        session.output.flush()?;
        session.stderr.warning(&format!("{}: {}", warning.code, message(warning, asked.len())));
        session.stderr.hint(&warning.hint);
    }
    Ok(())
}

/// Returns the message of a reason. Among several nodes it also names the one that is affected.
fn message(reason: &wire::Reason, nodes: usize) -> String {
    match reason.node {
        Some(node) if nodes > 1 && !reason.message.starts_with(&format!("node {node} ")) => {
            format!("{} (on node {node})", reason.message)
        }
        _ => reason.message.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_names_its_node_once_and_only_in_a_cluster() {
        for (text, nodes, expected) in [
            ("the disk is full", 3, "the disk is full (on node 2)"),
            ("the disk is full", 1, "the disk is full"),
            ("node 2 is drained", 3, "node 2 is drained"),
        ] {
            let reason = wire::Reason { node: Some(2), message: text.into(), ..Default::default() };
            assert_eq!(message(&reason, nodes), expected);
        }
    }
}
