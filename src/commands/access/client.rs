//! `prkdb client`: lists who is connected.

use prkdb_documents::{
    failure::{Failure, Result},
    quotas::{CLIENTS, client_row},
};

use crate::support::session::Session;

const EXAMPLES: &str = "\
Examples:
  prkdb client list
  prkdb client list --sort in:desc --limit 10

IN and OUT are the bytes of keys and records per second, over the last 5 to 10 seconds. THROTTLED is how long a rate \
limit has delayed the client's requests. Without the monitor role, you see only your own clients.

NAME is Kafka's client.id or the user agent, up to 128 characters. STALLED is how long a response to a fetch, scan \
or watch has been waiting to be read. Concurrent delays add up in THROTTLED. --columns and JSON also have IN-TOTAL, \
OUT-TOTAL and ID. An HTTP client is listed for a minute after its last request.

The command also works without a cluster key or a leader. If a node does not respond, the clients of the other nodes \
are printed, and the exit code is 8.";

/// The columns that are printed unless --columns names others.
const USUAL_COLUMNS: usize = 9;

/// Arguments of `client`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb client list", arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the clients of all nodes, with their write and read rates
    #[command(after_help = EXAMPLES)]
    List,
}

/// Runs `client`.
///
/// # Errors
/// 8 if a node does not answer.
pub async fn run(session: &mut Session, args: Args) -> Result {
    let Command::List = args.command;
    session.output.begin(CLIENTS)?;
    let client = session.client().await?;
    let listed = client.list_clients().await?;
    let rows = listed.clients.into_iter().map(client_row).collect();
    let shown =
        if session.output.options.format.is_json() { CLIENTS.columns.len() } else { USUAL_COLUMNS };
    session.output.list_first(CLIENTS, shown, rows, &session.stderr)?;
    for (node, count) in &listed.unlisted_connections {
        session.stderr.warning(&format!(
            "node {node} is at its limit of connections, and {count} of them are not listed, because they have not sent a request as a user; find them with ss -tn on its machine"
        ));
    }
    check_answered(&listed.silent_nodes, "clients")
}

/// Fails with exit code 8 if a list lacks the part of some nodes.
pub(super) fn check_answered(silent_nodes: &[u64], lacking: &str) -> Result {
    let ids = silent_nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let message = match silent_nodes {
        [] => return Ok(()),
        [_] => format!("the list is missing the {lacking} of node {ids}, which did not respond"),
        _ => format!("the list is missing the {lacking} of nodes {ids}, which did not respond"),
    };
    Err(Failure::partial(message).hint("prkdb status").into())
}
