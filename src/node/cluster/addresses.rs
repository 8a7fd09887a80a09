//! Tracks the addresses of the other members. A node that has moved announces its new address.
//!
//! A member is contacted at its last working address. If it does not answer there, the addresses
//! from the log, the command line and its own announcement are tried. `--peers` alone would be
//! wrong as soon as a machine is replaced.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::introduction::Unanswered;
use crate::{Node, raft::Replica};

/// How often the members are asked.
const PAUSE: Duration = Duration::from_secs(1);
/// Time until other addresses of a silent member are tried. A lossy network may recover, and the
/// operator's address may be a dedicated link.
const SILENCE_TIME_MAX: Duration = Duration::from_secs(30);

/// Whether a replica is at an address.
enum Found {
    Yes,
    /// The connection is refused, or another node answers.
    No,
    /// The address gives no answer.
    Silent,
}

async fn ask(node: &Node, replica: u64, place: &str) -> Found {
    match node.cluster().introduce(place).await {
        Err(Unanswered::Silent) => Found::Silent,
        Err(Unanswered::Failed(_)) => Found::No,
        Ok(reply) => {
            let is_it = reply.from.is_some_and(|from| {
                let runs = from.replicas.iter().any(|one| one.replica == replica);
                (runs || [from.replica, from.incarnation].contains(&replica))
                    && from.cluster_id == node.cluster_id().as_slice()
            });
            if is_it { Found::Yes } else { Found::No }
        }
    }
}

/// Returns the first of some addresses at which a replica of this cluster answers.
pub(super) async fn find_replica(node: &Node, replica: u64, places: &[String]) -> Option<String> {
    for (number, place) in places.iter().enumerate() {
        let is_new = places.iter().take(number).all(|before| before != place);
        if is_new && !place.is_empty() && matches!(ask(node, replica, place).await, Found::Yes) {
            return Some(place.clone());
        }
    }
    None
}

/// Searches for members that have moved, until the node stops.
pub(crate) async fn keep_addresses(node: Arc<Node>, stop: CancellationToken) {
    let mut silent_since = BTreeMap::new();
    loop {
        let own = [0, node.node_id()];
        let replicas = node.shards().get(0).map(|metadata| metadata.replicas());
        let others = replicas
            .unwrap_or_default()
            .into_iter()
            .filter(|replica| !own.contains(&replica.member.node_id));
        let searches =
            others.map(|replica| search_for(&node, silent_since.get(&replica.id), replica));
        let searches = futures_util::future::join_all(searches).await;
        silent_since = searches.into_iter().flatten().collect();
        tokio::select! {
            () = tokio::time::sleep(PAUSE) => {}
            () = node.cluster().call_absent() => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Tries other addresses if a member is not at its last one. Returns since when it has been silent there.
async fn search_for(
    node: &Node,
    silent_since: Option<&Instant>,
    replica: Replica,
) -> Option<(u64, Instant)> {
    let Replica { id, member, .. } = replica;
    let before = node.connections().address(&member);
    match ask(node, id, &before).await {
        Found::Yes => {
            node.peers().set_down(member.node_id, false);
            return None;
        }
        Found::Silent => {
            let since = silent_since.copied().unwrap_or_else(Instant::now);
            node.peers().set_down(member.node_id, since.elapsed() >= PAUSE);
            if since.elapsed() < SILENCE_TIME_MAX {
                return Some((id, since));
            }
        }
        Found::No => {}
    }
    let named = node.config().peers.iter().find(|(node_id, _)| *node_id == member.node_id);
    let mut places = vec![member.address.clone()];
    places.extend(node.peers().announced(member.node_id));
    places.extend(named.map(|(_, address)| address.clone()));
    let found = find_replica(node, id, &places).await;
    node.peers().set_down(member.node_id, found.is_none());
    if let Some(found) = found {
        info!(node = member.node_id, from = before, to = found, "a node has moved");
        node.peers().set_address(member.node_id, found);
    }
    None
}
