//! The first start of a cluster: nodes meet before any of them has a directory.
//!
//! The node with the smallest id creates the cluster, once every peer has answered that it has none, unless a member
//! of some cluster [calls](crate::cluster::join::callers). It may also need [`prkdb init`](super::init).
//! The others wait for it and take its cluster's id. If a peer already belongs to a
//! cluster, the node joins that one, whatever list of peers either was given.

use std::{collections::BTreeSet, sync::atomic::Ordering::Relaxed, time::Duration};

use prkdb_proto::v1;
use prkdb_storage::{
    bug::bug,
    dir::{ClusterId, Identity, ReplicaDir},
};
use prkdb_types::ErrorCode;

use crate::{
    Node, NodeError,
    cluster::{
        introduction::{PROTOCOL, data_shards_everywhere},
        join::{
            duplicates::replacement_hint,
            init::InitGate,
            joining::{find_cluster, wait_for_adoption},
            twins::Claim,
        },
    },
};

/// How often peers are asked.
const PAUSE: Duration = Duration::from_millis(100);

/// Hint for nodes with directories of different clusters.
const ONE_DIRECTORY: &str = "keep the data directory of one node, and start the other nodes with empty directories, so that they join it";

/// The role of a node at its first start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The node creates the cluster.
    Begin,
    /// The node joins the cluster of its peers.
    Join {
        /// That cluster.
        cluster_id: ClusterId,
        /// Its data shards that every node has: none if it has a layout.
        data_shards: u32,
        /// The id that this node has there.
        node_id: u64,
        /// The cluster has counted on replicas of this node, so an empty log is one that was lost.
        needs_entries: bool,
    },
}

/// A peer with its introduction, or the error.
type Met = (u64, String, Result<v1::IntroduceReply, String>);

/// The decision from the peers' introductions.
#[derive(Debug)]
enum Decision {
    Go(Role),
    /// Wait, for this reason.
    Wait(String),
}

pub(in crate::cluster) fn refuse(code: ErrorCode, reason: String, hint: String) -> NodeError {
    NodeError::Cluster { code, reason, hint }
}

/// Returns the replies of the peers that have answered.
fn replies(peers: &[Met]) -> impl Iterator<Item = &v1::IntroduceReply> {
    peers.iter().filter_map(|(_, _, reply)| reply.as_ref().ok())
}

/// As [`ask`], for all peers and members.
async fn ask_all(node: &Node) -> Vec<Met> {
    let mut peers: Vec<(u64, String)> = node.config().other_peers().cloned().collect();
    // Those that joined later.
    let mut members = node.other_replicas();
    members.retain(|it| peers.iter().all(|(id, _)| *id != it.member.node_id));
    peers.extend(members.into_iter().map(|it| (it.member.node_id, it.member.address)));
    ask(node, peers).await
}

/// Asks nodes for their identity, and compares their clocks with the local one.
async fn ask(node: &Node, peers: Vec<(u64, String)>) -> Vec<Met> {
    let asked = peers.iter().map(async |(id, address)| {
        let reply = match node.cluster().introduce(address).await {
            // It may be this peer with a new disk, which gets its ID when it joins.
            Ok(v1::IntroduceReply { from: Some(v1::Introduction { node_id: 0, .. }), .. }) => {
                Err("the node there has not joined a cluster yet".to_owned())
            }
            reply => reply.map_err(|it| it.to_string()),
        };
        // Both are kept for messages.
        (*id, address.clone(), reply)
    });
    let met: Vec<Met> = futures_util::future::join_all(asked).await;
    let said = replies(&met).filter_map(|reply| reply.from.as_ref()).filter(|it| !it.doubts_time);
    let now_ms = node.clock().wall_ms();
    let mut ahead: Vec<i64> = said.map(|peer| now_ms.saturating_sub(peer.wall_ms)).collect();
    if !ahead.is_empty() && !node.doubts_time.load(Relaxed) {
        // Use the median of all clocks, including this node's. Of two clocks, trust the earlier.
        ahead.push(0);
        ahead.sort_unstable();
        let _first = ahead.get(ahead.len() / 2).map(|middle| node.clock_ahead_ms.set(*middle));
    }
    met
}

/// Takes the time from a member whose shards run, for a node that doubts its own clock. Returns whether one has responded.
pub(crate) async fn adopt_time_of_member(node: &Node, members: &[String]) -> bool {
    let asked = members.iter().map(|address| node.cluster().node_at(address));
    let said = futures_util::future::join_all(asked).await.into_iter().flatten();
    let running =
        said.filter(|it| it.replica != 0 && !it.doubts_time && *it.cluster_id == node.cluster_id());
    let Some(earliest_ms) = running.map(|it| it.wall_ms).min() else { return false };
    let _first = node.clock_ahead_ms.set(node.clock().wall_ms().saturating_sub(earliest_ms));
    true
}

/// Asks the peers for their time, if none reported it at the start.
pub(in crate::cluster) async fn ask_peers_for_time(node: &Node) {
    if node.clock_ahead_ms().is_some() {
        return;
    }
    ask_all(node).await;
    if let Some(ahead_ms) = node.clock_ahead_ms() {
        set_log_times(node, ahead_ms);
    }
}

/// Sets the time of the logs during a recovery: from the other survivors, or else from this node's own clock.
pub(in crate::cluster) async fn settle_time(node: &Node, survivors: &[v1::fence::Survivor]) {
    if node.clock_ahead_ms().is_some() {
        return;
    }
    let others = survivors.iter().filter(|it| it.node != node.node_id());
    ask(node, others.map(|it| (it.node, it.address.clone())).collect()).await;
    set_log_times(node, *node.clock_ahead_ms.get_or_init(|| 0));
}

fn set_log_times(node: &Node, ahead_ms: i64) {
    for handle in node.shards().numbers().flat_map(|shard| node.shards().both(shard)) {
        handle.log_time.set_clock_ahead(ahead_ms);
    }
}

/// Waits until it is clear whether this node creates the cluster or joins it.
///
/// # Errors
/// [`NodeError::Cluster`] if peers contradict each other or this node.
///
/// Cancel safety: nothing is lost; the others continue waiting.
pub(crate) async fn meet(node: &Node) -> Result<Role, NodeError> {
    let config = node.config();
    node.cluster().note_empty();
    if let Some(address) = &config.join {
        return find_cluster(node, address, node.node_id()).await;
    }
    if config.is_standby {
        return wait_for_adoption(node).await;
    }
    if !config.has_other_peers() && node.identity().is_some_and(|identity| identity.joins) {
        let reason = "the data directory is that of a node which has not joined its cluster yet";
        let hint = "specify a running member with --join HOST:PORT".to_owned();
        return Err(refuse(ErrorCode::IdentityMismatch, reason.to_owned(), hint));
    }
    let mut gate = InitGate::default();
    loop {
        let peers = ask_all(node).await;
        match decide(&Own::of(node), &peers)? {
            Decision::Go(Role::Begin) => {
                let obstacle = gate.obstacle(node).await;
                node.cluster().listen_for_members().await;
                let Some(reason) = node.cluster().expected_by_member().or(obstacle) else {
                    return Ok(Role::Begin);
                };
                node.cluster().note_no_member_peer();
                node.waits(reason);
            }
            Decision::Go(role) => {
                refuse_twin(node, replies(&peers)).await?;
                return Ok(role);
            }
            Decision::Wait(reason) => {
                if replies(&peers).all(|reply| reply.members.is_empty()) {
                    node.cluster().note_no_member_peer();
                }
                node.waits(node.cluster().expected_by_member().unwrap_or(reason));
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Refuses peers that answer now and belong to another cluster, or know this node with another directory.
///
/// # Errors
/// [`NodeError::Cluster`].
pub(crate) async fn check_peers(node: &Node) -> Result<(), NodeError> {
    loop {
        let (own, mut peers) = (Own::of(node), ask_all(node).await);
        // Addresses change hands. Another node at a peer's address means only that the peer is not there.
        peers.retain(|(id, _, reply)| {
            reply
                .as_ref()
                .is_ok_and(|reply| reply.from.as_ref().is_some_and(|peer| peer.node_id == *id))
        });
        peers.iter().try_for_each(|met| check(&own, met))?;
        refuse_twin(node, replies(&peers)).await?;
        let Some(other) = starts_another_cluster(&own, &peers)? else { return Ok(()) };
        node.waits(format!(
            "waiting for node {other} to exit: its data directory belongs to another cluster"
        ));
        tokio::time::sleep(PAUSE).await;
    }
}

/// Refuses to start as a member that runs elsewhere. `replies` say where its address is.
pub(in crate::cluster) async fn refuse_twin(
    node: &Node,
    replies: impl Iterator<Item = &v1::IntroduceReply>,
) -> Result<(), NodeError> {
    let (id, mut places) = (node.node_id(), BTreeSet::new());
    for reply in replies {
        let Some(peer) = &reply.from else { continue };
        let elsewhere = reply
            .members
            .iter()
            .filter(|it| id != 0 && it.node_id == id && it.address != node.advertised());
        places.extend(elsewhere.map(|member| (&peer.cluster_id, &member.address)));
    }
    for (cluster_id, address) in places {
        Claim { cluster_id, ..Claim::of(&node.cluster().introduction()) }
            .check_at_start(node, address)
            .await?;
    }
    Ok(())
}

/// Searches for peers that are starting with a directory of another cluster, as after one backup was restored on each
/// of them. Only the node with the smallest id may continue. It waits until the others have exited, since a node that
/// started to serve before it detected the conflict would keep serving. Returns the nodes that it waits for.
fn starts_another_cluster(own: &Own, peers: &[Met]) -> Result<Option<u64>, NodeError> {
    let said = replies(peers).filter_map(|reply| reply.from.as_ref());
    let own = &own.said;
    let mut others = said.filter(|peer| {
        peer.replica == 0 && !peer.cluster_id.is_empty() && peer.cluster_id != own.cluster_id
    });
    let Some(other) = others.next() else { return Ok(None) };
    let other = others.map(|peer| peer.node_id).fold(other.node_id, u64::min);
    if other > own.node_id {
        return Ok(Some(other));
    }
    let reason = format!(
        "the data directories of nodes {other} and {} belong to different clusters",
        own.node_id
    );
    Err(refuse(ErrorCode::IdentityMismatch, reason, ONE_DIRECTORY.to_owned()))
}

fn shown(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

/// The identity of this node.
pub(in crate::cluster) struct Own {
    said: v1::Introduction,
    /// The id that its data directory gives its first replicas; 0: there is no directory yet.
    replica: u64,
    /// A repair has given its replica of the metadata shard another id.
    was_repaired: bool,
    repairs: bool,
}

impl Own {
    pub(in crate::cluster) fn of(node: &Node) -> Self {
        let replica = node.identity().map_or(0, Identity::replica);
        let dirs = ReplicaDir::list(node.disk(), &node.config().data_dir).unwrap_or_default();
        let was_repaired =
            replica != 0 && dirs.iter().any(|dir| dir.shard() == 0 && dir.id().is_some());
        Self {
            said: node.cluster().introduction(),
            replica,
            was_repaired,
            repairs: node.config().repairs,
        }
    }

    /// Sets the ID that the cluster gives to a node which was started without one.
    pub(in crate::cluster) fn with_id(mut self, node_id: u64) -> Self {
        self.said.node_id = node_id;
        self
    }

    /// Returns whether a peer would rebuild the replicas of this node.
    fn is_repaired_by(&self, reply: &v1::IntroduceReply) -> bool {
        self.repairs && reply.from.is_some()
    }

    /// Returns whether a peer says that the cluster has counted on replicas of this node, and can rebuild them.
    pub(in crate::cluster) fn needs_entries(&self, reply: &v1::IntroduceReply) -> bool {
        let mut own = reply.members.iter().filter(|member| member.node_id == self.said.node_id);
        self.said.node_id != 0
            && self.is_repaired_by(reply)
            && own.any(|member| member.is_voter || member.replica != self.replica)
    }
}

/// Refuses a node that speaks another version of the messages between nodes.
pub(in crate::cluster) fn check_protocol(peer: &v1::Introduction) -> Result<(), NodeError> {
    if peer.protocol == PROTOCOL {
        return Ok(());
    }
    let reason = format!(
        "node {} ({}) uses version {} of the peer protocol, but this node uses version {PROTOCOL}",
        peer.node_id, peer.address, peer.protocol
    );
    Err(refuse(ErrorCode::NewerFormat, reason, "run the same release on all nodes".into()))
}

/// Compares a peer with this node's configuration, if it has answered.
fn check(this: &Own, (id, address, reply): &Met) -> Result<(), NodeError> {
    let Own { said: own, replica, .. } = this;
    let Ok(reply @ v1::IntroduceReply { from: Some(peer), .. }) = reply else { return Ok(()) };
    check_protocol(peer)?;
    // An empty node refuses before it is a member that the cluster would wait for.
    if *replica == 0 && peer.replica != 0 {
        crate::cluster::upgrade::check_peer(peer)?;
    }
    if peer.node_id != *id {
        let reason = format!(
            "--peers lists node {id} at {address}, but the node at that address is node {}",
            peer.node_id
        );
        return Err(refuse(ErrorCode::IdentityMismatch, reason, String::new()));
    }
    if peer.replica != 0 && !own.cluster_id.is_empty() && peer.cluster_id != own.cluster_id {
        let reason =
            format!("node {id} ({address}) belongs to another cluster than this data directory");
        return Err(refuse(ErrorCode::IdentityMismatch, reason, ONE_DIRECTORY.to_owned()));
    }
    let own_replica = |member: &&v1::Member| member.node_id == own.node_id;
    if let Some(member) = reply.members.iter().find(own_replica)
        && *replica != member.replica
        && !this.was_repaired
        && !this.is_repaired_by(reply)
    {
        let reason = format!("the cluster knows node {} with another data directory", own.node_id);
        let hint = replacement_hint(&reply.members, own.node_id);
        return Err(refuse(ErrorCode::IdentityMismatch, reason, hint));
    }
    Ok(())
}

/// Refuses a peer that was given other nodes. Each list could elect its own first node, which would begin its own cluster.
fn check_list(own: &v1::Introduction, peer: &v1::Introduction) -> Result<(), NodeError> {
    debug_assert_eq!(peer.replica, 0, "lists count only until a cluster exists");
    if peer.peers.is_empty() || peer.peers == own.peers {
        return Ok(());
    }
    let reason = format!(
        "this node was started with the list of nodes {}, but node {} ({}) with {}",
        shown(&own.peers),
        peer.node_id,
        peer.address,
        shown(&peer.peers)
    );
    let hint = "specify the same nodes everywhere with --node-id and --peers".to_owned();
    Err(refuse(ErrorCode::IdentityMismatch, reason, hint))
}

/// Chooses the role of a node that belongs to no cluster.
fn decide(own: &Own, peers: &[Met]) -> Result<Decision, NodeError> {
    peers.iter().try_for_each(|met| check(own, met))?;
    let said: Vec<&v1::Introduction> =
        replies(peers).filter_map(|reply| reply.from.as_ref()).collect();
    let members: Vec<&&v1::Introduction> = said.iter().filter(|peer| peer.replica != 0).collect();
    let clusters: BTreeSet<_> = members.iter().map(|peer| &peer.cluster_id).collect();
    if clusters.len() > 1 {
        let ids: Vec<u64> = members.iter().map(|peer| peer.node_id).collect();
        let reason = format!("nodes {} belong to different clusters", shown(&ids));
        return Err(refuse(ErrorCode::IdentityMismatch, reason, String::new()));
    }
    if let Some(member) = members.first() {
        let cluster_id = member.cluster_id.first_chunk().copied().map(ClusterId);
        return Ok(match cluster_id.filter(|_| member.data_shards > 0) {
            Some(cluster_id) => {
                let (data_shards, node_id) = (data_shards_everywhere(member), own.said.node_id);
                let needs_entries = replies(peers).any(|reply| own.needs_entries(reply));
                Decision::Go(Role::Join { cluster_id, data_shards, node_id, needs_entries })
            }
            None => Decision::Wait(format!("node {} is starting", member.node_id)),
        });
    }
    let may_have_data = |peer: &&&v1::Introduction| {
        peer.is_opening || (!peer.cluster_id.is_empty() && peer.cluster_id != own.said.cluster_id)
    };
    if let Some(v1::Introduction { node_id, address, .. }) = said.iter().find(may_have_data)
        && !bug!(OpeningTakenForEmpty)
    {
        return Ok(Decision::Wait(format!(
            "waiting for node {node_id} ({address}) to open its data directory; a new cluster is created only if all directories are empty"
        )));
    }
    said.iter().try_for_each(|peer| check_list(&own.said, peer))?;
    let missing: Vec<String> = peers
        .iter()
        .filter_map(|(id, address, reply)| {
            let reason = reply.as_ref().err()?;
            Some(format!("node {id} ({address}): {reason}"))
        })
        .collect();
    if !missing.is_empty() {
        return Ok(Decision::Wait(format!("waiting for {}", missing.join(", "))));
    }
    let said = &own.said;
    let first = said.peers.first().copied().unwrap_or(said.node_id);
    Ok(if first == said.node_id {
        Decision::Go(Role::Begin)
    } else {
        Decision::Wait(format!("waiting for node {first} to bootstrap the cluster"))
    })
}

#[cfg(test)]
mod tests;
