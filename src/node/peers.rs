//! The one table of what a node knows about other nodes: where they are, whether they answer, and what they have said.
//!
//! Does not know: who is a member, and how peers are asked.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use prkdb_driver::signal::lock;
use prkdb_proto::v1::{Introduction, ReplicaReport};
use tokio::time::Instant;

use crate::{health::LINK_BROKEN_AFTER, wake::Wake};

/// A node's announced address is dropped if the table has this many other nodes.
const ANNOUNCED_MAX: usize = 1024;
/// A node that is silent for this long is no longer advertised to Kafka clients.
const BROKER_SILENCE_MAX: Duration = Duration::from_secs(5);

/// The other nodes, by id.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    table: Mutex<BTreeMap<u64, Peer>>,
    wake: Wake,
}

#[derive(Debug, Default)]
struct Peer {
    /// The address that overrides the one in the membership.
    address: Option<String>,
    /// The address that it announced; not verified.
    announced: Option<String>,
    /// It answers nowhere.
    is_down: bool,
    /// Its last introduction, in a call or in an answer.
    report: Option<Arc<Introduction>>,
    /// The level in its last answer.
    level: u32,
    /// The members that it does not reach, by its last answer.
    misses: Option<BTreeSet<u64>>,
    /// Since when it can lead, and reaches every member that this node does and more.
    better_since: Option<Instant>,
    /// When it last called this node, or responded to it.
    heard_at: Option<Instant>,
    /// Since when its responses say that it cannot reach this node.
    misses_own_since: Option<Instant>,
    /// It runs, but does not receive the large messages of this node.
    loses_large: bool,
    /// One large message has not reached it.
    is_suspected: bool,
    /// Its Kafka addresses, and when it last answered at its advertised address.
    broker: Option<(Vec<String>, Instant)>,
}

impl Peer {
    /// Returns the facts that tasks act on. Clocks, sizes and log ends are left out: they differ in each report.
    fn gist(&self) -> impl PartialEq + use<> {
        let report = self.report.as_ref().map(|said| {
            let replicas = said.replicas.iter();
            let replicas =
                replicas.map(|it| (it.shard, it.replica, it.is_damaged, it.is_filling, it.is_full));
            let led = said.led.iter().flat_map(|led| {
                led.replicas.iter().map(|it| (led.shard, led.term, it.replica, it.is_voter))
            });
            let (replicas, led): (Vec<_>, Vec<_>) = (replicas.collect(), led.collect());
            let health = said.health.map(|it| (it.is_stalled, it.avoids_leading));
            (health, said.incarnation, said.ready_ms > 0, said.is_drained, replicas, led)
        });
        (self.is_down, self.level, self.misses.clone(), report)
    }
}

/// Returns whether a node has listed all its replicas, and none of them matches.
pub(crate) fn lacks_replica(node: &Introduction, matches: impl Fn(&ReplicaReport) -> bool) -> bool {
    // A node that starts lists no replicas, and neither does one before level 2.
    !node.is_opening && !node.replicas.is_empty() && !node.replicas.iter().any(matches)
}

impl Peers {
    /// Returns a table with the addresses that the operator has named.
    pub(crate) fn new(addresses: impl Iterator<Item = (u64, String)>, wake: Wake) -> Self {
        let peer = |(node, address)| (node, Peer { address: Some(address), ..Peer::default() });
        Self { table: Mutex::new(addresses.map(peer).collect()), wake }
    }

    fn read<T>(&self, node: u64, read: impl FnOnce(&Peer) -> Option<T>) -> Option<T> {
        lock(&self.table).get(&node).and_then(read)
    }

    fn update(&self, node: u64, update: impl FnOnce(&mut Peer)) {
        let mut peers = lock(&self.table);
        let peer = peers.entry(node).or_default();
        let before = peer.gist();
        update(peer);
        if peer.gist() != before {
            self.wake.all();
        }
    }

    /// Returns the address of a node, if it overrides the one in the membership.
    pub(crate) fn address(&self, node: u64) -> Option<String> {
        self.read(node, |peer| peer.address.clone())
    }

    pub(crate) fn set_address(&self, node: u64, address: String) {
        self.update(node, |peer| peer.address = Some(address));
    }

    /// Returns the address that a node announced.
    pub(crate) fn announced(&self, node: u64) -> Option<String> {
        self.read(node, |peer| peer.announced.clone())
    }

    pub(crate) fn announce(&self, node: u64, address: &str) {
        let mut peers = lock(&self.table);
        if peers.len() < ANNOUNCED_MAX || peers.contains_key(&node) {
            peers.entry(node).or_default().announced = Some(address.to_owned());
        }
    }

    /// Returns whether a node answers nowhere.
    pub(crate) fn is_down(&self, node: u64) -> bool {
        lock(&self.table).get(&node).is_some_and(|peer| peer.is_down)
    }

    pub(crate) fn set_down(&self, node: u64, is_down: bool) {
        self.update(node, |peer| {
            peer.is_down = is_down;
            peer.misses_own_since.take_if(|_| is_down);
        });
    }

    /// Keeps the introduction of a member that calls this node.
    pub(crate) fn note_call(&self, said: Introduction) {
        self.update(said.node_id, |peer| {
            (peer.report, peer.heard_at) = (Some(Arc::new(said)), Some(Instant::now()));
        });
    }

    /// Keeps the answer of a node of this cluster. `down` has the members that this node does not reach.
    pub(crate) fn note_answer(&self, said: Introduction, down: &BTreeSet<u64>) {
        self.update(said.node_id, |peer| {
            peer.misses = said.links.as_ref().map(|links| links.down.iter().copied().collect());
            let misses_fewer = |misses: &BTreeSet<u64>| misses.is_subset(down) && misses != down;
            let is_better = said.ready_ms > 0 && peer.misses.as_ref().is_some_and(misses_fewer);
            peer.better_since = is_better.then(|| peer.better_since.unwrap_or_else(Instant::now));
            peer.level = said.level;
            (peer.report, peer.heard_at) = (Some(Arc::new(said)), Some(Instant::now()));
        });
    }

    /// Records whether a node has just responded that it cannot reach this node.
    pub(crate) fn note_misses_own(&self, node: u64, misses: bool) {
        self.update(node, |peer| {
            peer.misses_own_since =
                misses.then(|| peer.misses_own_since.unwrap_or_else(Instant::now));
        });
    }

    /// Returns whether a node responds to this one, but has been unable to reach it for some time.
    pub(crate) fn misses_own_for(&self, node: u64, time: Duration) -> bool {
        self.read(node, |peer| peer.misses_own_since).is_some_and(|since| since.elapsed() >= time)
    }

    /// Returns whether a node has recently called this one, or responded to it.
    pub(crate) fn is_heard_within(&self, node: u64, time: Duration) -> bool {
        self.read(node, |peer| peer.heard_at).is_some_and(|at| at.elapsed() <= time)
    }

    pub(crate) fn set_loses_large(&self, node: u64, loses_large: bool) {
        self.update(node, |peer| peer.loses_large = loses_large);
    }

    /// Returns the running nodes that do not receive the large messages of this node.
    pub(crate) fn losing_large(&self) -> Vec<u64> {
        lock(&self.table).iter().filter(|(_, peer)| peer.loses_large).map(|(id, _)| *id).collect()
    }

    /// Sets whether the link to a node should be tested, and returns the previous value.
    pub(crate) fn replace_suspicion(&self, node: u64, is_suspected: bool) -> bool {
        let mut peers = lock(&self.table);
        peers.get_mut(&node).is_some_and(|it| std::mem::replace(&mut it.is_suspected, is_suspected))
    }

    /// Returns the report of the node that is up and accepts writes of a shard, in the highest term, with that replica. Unlike
    /// [`Peers::leader_of`], it covers every shard, but no node before version 0.1.9.
    pub(crate) fn writer_of(&self, shard: u32) -> Option<(Arc<Introduction>, ReplicaReport)> {
        let peers = lock(&self.table);
        let up = peers.values().filter(|peer| !peer.is_down).filter_map(|it| it.report.as_ref());
        let claims = up.filter_map(|said| {
            Some((said, *said.replicas.iter().find(|it| it.shard == shard && it.led_term > 0)?))
        });
        claims.max_by_key(|(_, replica)| replica.led_term).map(|(said, it)| (Arc::clone(said), it))
    }

    /// Forgets the report of a lost node, such as which shards it leads.
    pub(crate) fn forget(&self, node: u64) {
        self.update(node, |peer| (peer.report, peer.is_down) = (None, true));
    }

    /// Returns the last introduction of a node.
    pub(crate) fn report(&self, node: u64) -> Option<Arc<Introduction>> {
        self.read(node, |peer| peer.report.clone())
    }

    /// Returns whether a node has reported that the replica that serves a shard has no disk space for its next entry.
    pub(crate) fn is_blocked(&self, node: u64, shard: u32) -> bool {
        let serving = |peer: &Peer| {
            peer.report.as_ref()?.replicas.iter().find(|it| it.shard == shard).copied()
        };
        self.read(node, serving).is_some_and(|replica| replica.is_blocked)
    }

    /// Returns whether a node responds, and has reported that a replica runs on it.
    pub(crate) fn runs(&self, node: u64, shard: u32, replica: u64) -> bool {
        let matches = |it: &ReplicaReport| it.shard == shard && it.replica == replica;
        !self.is_down(node)
            && self.report(node).is_some_and(|said| said.replicas.iter().any(matches))
    }

    /// Returns whether a node has reported that it does not have a replica.
    pub(crate) fn has_lost(&self, node: u64, shard: u32, replica: u64) -> bool {
        let matches = |it: &ReplicaReport| it.shard == shard && it.replica == replica;
        self.report(node).is_some_and(|report| lacks_replica(&report, matches))
    }

    /// Returns the last introduction of each node that has made one.
    pub(crate) fn reports(&self) -> Vec<Arc<Introduction>> {
        lock(&self.table).values().filter_map(|peer| peer.report.clone()).collect()
    }

    /// Returns the report of the node that is up and claims to lead a shard, in the highest term.
    pub(crate) fn leader_of(&self, shard: u32) -> Option<Arc<Introduction>> {
        let peers = lock(&self.table);
        let up = peers.values().filter(|peer| !peer.is_down).filter_map(|it| it.report.as_ref());
        let claims =
            up.filter_map(|said| Some((said.led.iter().find(|it| it.shard == shard)?.term, said)));
        claims.max_by_key(|(term, _)| *term).map(|(_, said)| Arc::clone(said))
    }

    /// Returns the level of a node; 0 if it has not answered.
    pub(crate) fn level(&self, node: u64) -> u32 {
        lock(&self.table).get(&node).map_or(0, |peer| peer.level)
    }

    /// Returns one of the voters that has reached some of the members in `down` for a while, and those members.
    pub(crate) fn better_connected(
        &self,
        down: &BTreeSet<u64>,
        voters: &BTreeSet<u64>,
    ) -> Option<(u64, Vec<u64>)> {
        let peers = lock(&self.table);
        voters.difference(down).find_map(|node| {
            let peer = peers.get(node)?;
            let only_there: Vec<u64> = down.difference(peer.misses.as_ref()?).copied().collect();
            let has_lasted = peer.better_since?.elapsed() >= LINK_BROKEN_AFTER;
            (has_lasted && !only_there.is_empty()).then_some((*node, only_there))
        })
    }

    /// Returns whether a node misses a member that is not in `down`.
    pub(crate) fn is_worse_connected(&self, node: u64, down: &BTreeSet<u64>) -> bool {
        self.read(node, |peer| Some(!peer.misses.as_ref()?.is_subset(down))).unwrap_or(false)
    }

    /// Keeps the Kafka addresses of a node that has answered at its advertised address.
    pub(crate) fn note_broker(&self, node: u64, addresses: Vec<String>) {
        self.update(node, |peer| peer.broker = Some((addresses, Instant::now())));
    }

    /// Forgets the Kafka addresses of the nodes that have been silent for long, and have not answered the last probe.
    pub(crate) fn expire_brokers(&self, answering: &BTreeSet<u64>) {
        for (_, peer) in lock(&self.table).iter_mut().filter(|(id, _)| !answering.contains(id)) {
            peer.broker.take_if(|(_, answered)| answered.elapsed() >= BROKER_SILENCE_MAX);
        }
    }

    /// Returns the address of one Kafka listener of each node that has it, and has not stepped aside.
    pub(crate) fn brokers(&self, listener: usize) -> BTreeMap<u64, String> {
        let address = |peer: &Peer| {
            let is_aside =
                peer.report.as_ref().and_then(|it| it.health).is_some_and(|it| it.is_aside);
            peer.broker.as_ref().filter(|_| !is_aside)?.0.get(listener).cloned()
        };
        lock(&self.table).iter().filter_map(|(node, peer)| Some((*node, address(peer)?))).collect()
    }
}
