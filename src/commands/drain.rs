//! `prkdb drain`: moves all leaderships away from a node.

use prkdb_client::{
    Client, ErrorCode,
    wire::{DrainRequest, Node, StatusRequest},
};
use prkdb_documents::{
    failure::{Failure, Result},
    status::{ask, ask_with, check_sender},
};

use crate::support::{output::Object, session::Session};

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
/// 3 if the node is no member, 4 if neither the client nor another node reaches it, 7 if a shard needs it or no other node can lead.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    let Args { node, undo } = args;
    if !undo {
        session.confirmation.routine(&format!("drain node {node}"))?;
    }
    let client = session.client().await?;
    let known = client.status().await?.nodes;
    let address = known.iter().find(|known| known.id == node).map(|known| known.address.clone());
    let address = address.ok_or_else(|| {
        let failure = Failure::of(
            ErrorCode::NodeNotFound,
            format!("node {node} is not a member of the cluster"),
        );
        failure.hint("prkdb member list")
    })?;
    let receiver = match ask(&session.options, &address).await {
        Ok((own, status)) => {
            check_sender(node, &status).map_err(|failure| failure.hint("prkdb status"))?;
            own
        }
        Err(failure) => forwarder(session, &known, node).await.ok_or(failure)?,
    };
    let drained = receiver.drain_with(DrainRequest { undo, node });
    session.writing(drained).await?;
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

/// Returns a client of another member that reaches the node, and can forward a drain.
async fn forwarder(session: &Session, members: &[Node], node: u64) -> Option<Client> {
    let request = StatusRequest { probe: vec![node], even_if_starting: false };
    for other in members.iter().filter(|it| it.id != node) {
        if let Ok((client, status)) =
            ask_with(&session.options, &other.address, request.clone()).await
            && status.view.is_some_and(|view| !view.reached.is_empty())
        {
            return Some(client);
        }
    }
    None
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
