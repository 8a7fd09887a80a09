//! `prkdb drain`: moves all leaderships away from a node.

use prkdb_client::{Client, ClientOptions, Endpoint, ErrorCode};
use prkdb_documents::{
    failure::{Failure, Result},
    status::check_sender,
};

use crate::support::{
    output::Object,
    session::{self, Session},
};

/// Arguments of `drain`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb drain 2\n  prkdb drain 2 --undo")]
pub struct Args {
    /// ID of the node
    #[arg(value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// Allow the node to become a leader again
    #[arg(long)]
    undo: bool,
}

/// Runs `drain`.
///
/// # Errors
/// 3 if the node is no member, 4 if it does not answer, 7 if a shard needs it or no other node can lead.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    let Args { node, undo } = args;
    if !undo {
        session.confirmation.routine(&format!("drain node {node}"))?;
    }
    let failed = |error| session::failure(&error);
    let client = session.client().await?;
    let known = client.status().await.map_err(failed)?.nodes;
    let address = known.into_iter().find(|known| known.id == node).map(|known| known.address);
    let address = address.ok_or_else(|| {
        let failure = Failure::of(
            ErrorCode::NodeNotFound,
            format!("node {node} is not a member of the cluster"),
        );
        failure.hint("prkdb member list")
    })?;
    let server = Endpoint::parse(&address).map_err(failed)?;
    // A retry could reach another node.
    let options = ClientOptions { retries: 0, ..session.options.for_server(&server) };
    let own = Client::connect(options).await.map_err(failed)?;
    let status = own.latest().status().await.map_err(failed)?;
    check_sender(node, &status).map_err(|failure| failure.hint("prkdb status"))?;
    session.writing(own.drain(undo)).await.map_err(failed)?;
    if !undo {
        warn_of_two_voters(session, &client, node).await;
    }
    let mut document = Object::document("prkdb.drain/1");
    document.add("node", node).add("drained", !undo);
    let text = if undo {
        format!("node {node} may lead again")
    } else {
        let undo = session.settings.command(format!("drain {node} --undo"));
        format!("node {node} leads no shard until it restarts, or until: {undo}")
    };
    session.output.done(&document, &text)
}

/// Warns of the shards that stop with the node. A drain is allowed there, because two voters never survive a stop.
async fn warn_of_two_voters(session: &Session, client: &Client, node: u64) {
    // The drain is done, also if this call fails.
    let mut shards = client.list_shards().await.unwrap_or_default();
    shards.retain(|shard| {
        let voters: Vec<u64> =
            shard.replicas.iter().filter(|it| it.is_voter).map(|it| it.node).collect();
        voters.len() == 2 && voters.contains(&node)
    });
    let numbers: Vec<String> = shards.iter().map(|shard| shard.shard.to_string()).collect();
    let subject = match numbers.as_slice() {
        [] => return,
        [one] => format!("shard {one} has"),
        _ => format!("shards {} have", numbers.join(", ")),
    };
    session.stderr.warning(&format!(
        "{subject} only two voters, so reads and writes there fail while node {node} is stopped"
    ));
}
