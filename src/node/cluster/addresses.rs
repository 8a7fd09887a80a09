//! Probes the other members: whether they answer, at which address, and where they serve Kafka clients.
//!
//! A member is contacted at its last working address. If it does not answer there, the addresses
//! from the log, the command line and its own announcement are tried. `--peers` alone would be
//! wrong as soon as a machine is replaced.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use futures_util::future::join_all;
use prkdb_proto::tally::is_quorum;
use prkdb_proto::v1;
use tokio::time::{Instant, timeout};
use tracing::info;

use super::introduction::Unanswered;
use crate::{
    Config, Node, NodeError,
    raft::Replica,
    tasks::{Next, Step, Task, Tasks},
};

/// How often the members are asked.
const PAUSE: Duration = Duration::from_secs(1);
/// The same on a node with a Kafka listener, whose clients learn of new brokers from it.
const PAUSE_OF_BROKERS: Duration = Duration::from_millis(500);
/// Time until other addresses of a silent member are tried. A lossy network may recover, and the
/// operator's address may be a dedicated link.
const SILENCE_TIME_MAX: Duration = Duration::from_secs(30);

/// Returns whether the node that has answered runs a replica of this cluster.
fn runs(node: &Node, from: &v1::Introduction, replica: u64) -> bool {
    let is_listed = from.replicas.iter().any(|one| one.replica == replica);
    (is_listed || [from.replica, from.incarnation].contains(&replica))
        && *from.cluster_id == node.cluster_id()
}

/// Returns the first of some addresses at which a replica of this cluster answers.
pub(super) async fn find_replica(node: &Node, replica: u64, places: &[String]) -> Option<String> {
    for (number, place) in places.iter().enumerate() {
        let is_new = places.iter().take(number).all(|before| before != place);
        if is_new
            && !place.is_empty()
            && node.cluster().node_at(place).await.is_some_and(|from| runs(node, &from, replica))
        {
            return Some(place.clone());
        }
    }
    None
}

/// Refuses to start a member of a cluster on several machines with a loopback address as its new advertised address. The other
/// nodes would keep reaching it at its old address, but would send clients to the new one.
///
/// # Errors
/// [`NodeError::Config`].
pub(crate) fn check_advertised(
    config: &Config,
    logged: &str,
    others: &[String],
) -> Result<(), NodeError> {
    let advertised = config.advertise.as_deref().unwrap_or_default();
    if config.listen.ip().is_loopback() || !is_hidden_by(advertised, logged, others) {
        return Ok(());
    }
    let problem = format!(
        "this node would advertise {advertised}, which other machines cannot reach, although its cluster knows it as {logged}"
    );
    let hint = "pass its address with --advertise, or set PRKDB_ADVERTISE";
    Err(NodeError::Config { problems: vec![problem], hint })
}

/// Returns whether only this machine reaches a `HOST:PORT`.
pub(super) fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:")
        || address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback())
}

fn is_hidden_by(advertised: &str, logged: &str, others: &[String]) -> bool {
    let is_remote = |address: &str| !address.is_empty() && !is_loopback(address);
    is_loopback(advertised) && is_remote(logged) && others.iter().any(|it| is_remote(it))
}

/// Probes the members again and again.
pub(crate) fn probe_members(tasks: &mut Tasks) {
    // The step has the pause, because it calls the absent members meanwhile.
    let task = Task::new("probe the members", Duration::ZERO).cancellable();
    tasks.repeat(task, BTreeMap::new(), |node, silent_since| {
        Box::pin(probe_all(node, silent_since))
    });
}

/// `silent_since` has, by replica, since when a member has been silent at its last address.
async fn probe_all(node: &Node, silent_since: &mut BTreeMap<u64, Instant>) -> Step {
    let cluster = node.cluster();
    let is_broker = !cluster.kafka_addresses().is_empty();
    let probes = node.other_replicas().into_iter().map(async |replica| {
        let (last, advertised) =
            (node.connections().address(&replica.member), &replica.member.address);
        let since = silent_since.get(&replica.id).copied();
        let at_last = async {
            let answer = cluster.probe(&replica.member).await.map(|reply| reply.from);
            let from = answer.as_ref().ok().and_then(Option::as_ref);
            let broker = from.filter(|_| is_broker && last == *advertised);
            let broker = broker.and_then(|from| cluster.note_broker(from));
            (search_for(node, &replica, &last, answer, since).await, broker)
        };
        // Kafka clients are sent to the advertised address, so only an answer there counts for them.
        let at_advertised = async {
            let other = (is_broker && last != *advertised).then_some(advertised)?;
            cluster.note_broker(&cluster.node_at(other).await?)
        };
        let ((since, here), there) = tokio::join!(at_last, at_advertised);
        (since.map(|since| (replica.id, since)), here.or(there))
    });
    let (silent, brokers): (Vec<_>, Vec<_>) = join_all(probes).await.into_iter().unzip();
    *silent_since = silent.into_iter().flatten().collect();
    let mut brokers: BTreeSet<u64> = brokers.into_iter().flatten().collect();
    brokers.insert(node.node_id());
    // A node that is cut off still names the others: its clients may reach them. Only these answers tell in time.
    let voters = node.voters_of_shard(0);
    if is_quorum(voters.intersection(&brokers).count(), voters.len()) {
        node.peers().expire_brokers(&brokers);
    }
    let pause = if is_broker { PAUSE_OF_BROKERS } else { PAUSE };
    let _paused = timeout(pause, cluster.call_absent()).await;
    Ok(Next::Pause)
}

/// Tries other addresses if a member has not answered at its last one. Returns since when it has been silent there.
async fn search_for(
    node: &Node,
    Replica { id, member, .. }: &Replica,
    last: &str,
    answer: Result<Option<v1::Introduction>, Unanswered>,
    silent_since: Option<Instant>,
) -> Option<Instant> {
    match answer {
        Ok(Some(from)) if runs(node, &from, *id) => {
            node.peers().set_down(member.node_id, false);
            return None;
        }
        Err(Unanswered::Silent) => {
            let since = silent_since.unwrap_or_else(Instant::now);
            // Only an answer ends the state "down". The silence is counted anew after each search.
            if since.elapsed() >= PAUSE {
                node.peers().set_down(member.node_id, true);
            }
            if since.elapsed() < SILENCE_TIME_MAX {
                return Some(since);
            }
        }
        // The connection is refused, or another node answers.
        Ok(_) | Err(Unanswered::Failed(_)) => {}
    }
    let named = node.config().peers.iter().find(|(node_id, _)| *node_id == member.node_id);
    let mut places = vec![member.address.clone()];
    places.extend(node.peers().announced(member.node_id));
    places.extend(named.map(|(_, address)| address.clone()));
    places.extend(node.config().join.clone());
    let found = find_replica(node, *id, &places).await;
    node.peers().set_down(member.node_id, found.is_none());
    if let Some(found) = found {
        info!(node = member.node_id, from = last, to = found, "a node has moved");
        node.peers().set_address(member.node_id, found);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_address_is_a_usage_error_unless_the_node_listens_only_on_loopback() {
        let exit_code = |listen: &str| {
            let (listen, advertise) = (listen.parse().unwrap(), Some("127.0.0.1:9090".to_owned()));
            let config = Config { listen, advertise, ..Config::new("unused".into(), 1 << 30) };
            check_advertised(&config, "n1:9090", &["n2:9090".to_owned()])
                .map_err(|it| it.exit_code())
        };
        assert_eq!(["0.0.0.0:9090", "127.0.0.1:9090"].map(exit_code), [Err(2), Ok(())]);
    }

    #[test]
    fn loopback_address_is_refused_only_in_place_of_a_remote_one_among_remote_members() {
        for (advertised, logged, other, is_refused) in [
            ("127.0.0.1:9090", "n1:9090", "n2:9090", true),
            ("localhost:9090", "10.0.0.1:9090", "10.0.0.2:9090", true),
            ("n9:9090", "n1:9090", "n2:9090", false),
            ("127.0.0.1:9091", "127.0.0.1:9090", "n2:9090", false),
            ("127.0.0.1:9090", "", "n2:9090", false),
            ("127.0.0.1:9090", "n1:9090", "[::1]:9091", false),
        ] {
            assert_eq!(
                is_hidden_by(advertised, logged, &[other.to_owned()]),
                is_refused,
                "{advertised} {logged}"
            );
        }
        assert!(!is_hidden_by("127.0.0.1:9090", "n1:9090", &[]), "a single node may move anywhere");
    }
}
