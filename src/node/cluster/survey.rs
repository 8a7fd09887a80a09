//! Finds the best replica of each shard among the nodes that answer. It needs no leader.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use prkdb_proto::v1::{self, peer_client::PeerClient};
use tokio::time::{Instant, sleep};

use super::{Cluster, links::Connection, voters};
use crate::{
    Leader,
    forward::replica_address,
    health::{LAG_TIME_MAX, PROBES_POLL_INTERVAL, PROBES_TIME_MAX},
    outcome::Failure,
    timeouts::PeerTimeout,
};

/// How long a node may take to prove that it leads.
const PROOF_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(1);
const LAG_PAUSE: Duration = Duration::from_millis(50);

/// An entry that the replica of a node should have.
#[derive(Clone, Copy, Debug)]
pub(super) struct Goal {
    pub(super) node: u64,
    pub(super) shard: u32,
    pub(super) index: u64,
}

impl Goal {
    /// Older releases report no index.
    fn is_missed_by(self, answer: &v1::Introduction) -> bool {
        let mut own = answer.replicas.iter().filter(|it| it.shard == self.shard && !it.is_filling);
        own.any(|it| (1..self.index).contains(&it.last_index))
    }
}

/// What this node and the others that answer have just said about their replicas.
#[derive(Debug)]
pub struct Survey<'a> {
    cluster: Cluster<'a>,
    /// This node is the last one.
    nodes: Vec<v1::Introduction>,
    /// The responding nodes that a large message has not reached.
    losing_large: Vec<u64>,
    /// The goals that replicas have not reached in time.
    missed: Vec<Goal>,
}

/// Where the best replica of a shard is.
#[derive(Debug)]
pub enum Best {
    /// On this node.
    Here,
    /// On another node.
    At(Leader),
    /// No node that answers has one.
    Lost,
}

impl<'a> Cluster<'a> {
    /// Asks all nodes for their replicas.
    pub async fn survey(self) -> Survey<'a> {
        let node = self.node;
        let members = node.member_replicas().into_iter().map(|replica| replica.member);
        let others = members.chain(self.reporting_nodes()).filter(|it| node.is_other(it));
        let others: BTreeMap<_, _> = others.map(|it| (it.node_id, it)).collect();
        let asked = others.values().map(|member| self.ask_member(member));
        let nodes =
            join_all(asked).await.into_iter().flatten().chain([self.introduction()]).collect();
        Survey { cluster: self, nodes, losing_large: Vec::new(), missed: Vec::new() }
    }
}

/// Returns whether a replica has a log of its own.
pub(super) fn has_log(replica: &v1::ReplicaReport) -> bool {
    !replica.is_filling && replica.last_index > 0
}

impl Survey<'_> {
    /// Also sends a large message to each responding member, because the routine tests notice a bad link only after seconds. A node
    /// that has just restarted counts as down until the next probe of each other node, so this waits for those probes.
    pub(super) async fn with_links(self) -> Self {
        let cluster = self.cluster;
        let members = cluster.node.other_replicas().into_iter().map(|replica| replica.member);
        let tests = members.filter(|it| self.of(it.node_id).is_some()).map(|member| async move {
            (!cluster.send_large(&member, Connection::New).await).then_some(member.node_id)
        });
        let tests = join_all(tests);
        let probed = async {
            let until = Instant::now() + cluster.node.timeouts().of(PROBES_TIME_MAX);
            let mut survey = self;
            while survey.has_one_way_link() && Instant::now() < until {
                sleep(PROBES_POLL_INTERVAL).await;
                survey = cluster.survey().await;
            }
            survey
        };
        let (failed, mut survey) = tokio::join!(tests, probed);
        survey.losing_large = failed.into_iter().flatten().collect();
        for node in &survey.losing_large {
            cluster.node.peers().replace_suspicion(*node, true);
        }
        survey
    }

    /// Returns whether another node lists a responding member as down, although that member reaches it.
    fn has_one_way_link(&self) -> bool {
        let misses = |from: &v1::Introduction, to: &v1::Introduction| {
            from.links.iter().any(|links| links.down.contains(&to.node_id))
        };
        let members = self.nodes.iter().filter(|it| it.replica != 0);
        let mut others = members.clone().filter(|it| it.node_id != self.cluster.node.node_id());
        others.any(|one| members.clone().any(|other| misses(one, other) && !misses(other, one)))
    }

    /// Returns the responding nodes that a node cannot reach, or to which it cannot send large messages.
    pub(super) fn unlinked(&self, node: u64) -> Vec<u64> {
        let mut unlinked: Vec<u64> = if node == self.cluster.node.node_id() {
            // This node has just reached every responding node, whatever its last probes have found.
            [self.cluster.losing_large(), self.losing_large.clone()].concat()
        } else {
            self.of(node).into_iter().flat_map(voters::unlinked).collect()
        };
        unlinked.retain(|other| self.of(*other).is_some());
        unlinked
    }

    /// Also waits until replicas have reached some entries. Behind a slow link, a few large entries can take minutes.
    pub(super) async fn with_goals(mut self, goals: Vec<Goal>) -> Self {
        let (cluster, survey) = (self.cluster, &self);
        let until = Instant::now() + LAG_TIME_MAX;
        let members = cluster.node.other_replicas().into_iter().map(|replica| replica.member);
        let waits = members.map(|member| {
            let mut open: Vec<Goal> =
                goals.iter().copied().filter(|it| it.node == member.node_id).collect();
            async move {
                open.retain(|goal| survey.of(goal.node).is_some_and(|it| goal.is_missed_by(it)));
                while !open.is_empty() && Instant::now() < until {
                    sleep(LAG_PAUSE).await;
                    if let Some(answer) = cluster.ask_member(&member).await {
                        open.retain(|goal| goal.is_missed_by(&answer));
                    }
                }
                open
            }
        });
        self.missed = join_all(waits).await.into_iter().flatten().collect();
        self
    }

    pub(super) fn has_missed_goal(&self, shard: u32, node: u64) -> bool {
        self.missed.iter().any(|it| (it.shard, it.node) == (shard, node))
    }

    pub(super) fn loses_large(&self, node: u64) -> bool {
        self.losing_large.contains(&node)
    }

    /// Returns all answers.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &v1::Introduction> {
        self.nodes.iter()
    }

    /// Returns the answer of a node.
    pub(super) fn of(&self, node: u64) -> Option<&v1::Introduction> {
        self.nodes.iter().find(|answer| answer.node_id == node)
    }

    /// Returns a shard that is on some nodes only, as its leader knows it.
    pub(super) fn led(&self, shard: u32) -> Option<&v1::ClusterShard> {
        let claims = self.nodes.iter().flat_map(|node| &node.led);
        claims.filter(|led| led.shard == shard).max_by_key(|led| led.term)
    }

    /// Returns whether the leader of a shard reports that a voter does not accept its entries.
    pub(super) fn is_stalled(&self, shard: u32, node: u64) -> bool {
        self.nodes.iter().any(|leader| leader.stalled.contains(&v1::StalledVoter { shard, node }))
    }

    /// Returns the refusal that sends a client to another node, if that node proves that it leads a shard.
    pub async fn redirect_to_leader(&self, shard: u32) -> Option<Failure> {
        let (cluster, node) = (self.cluster, self.cluster.node);
        let others = self.nodes.iter().filter(|it| it.node_id != node.node_id());
        let asked = others.map(async |other| {
            let holder = cluster.holder(other, shard)?;
            let asks = v1::ReadIndexRequest { to: Some(replica_address(node, shard, &holder)) };
            let call = async |mut peer: PeerClient<_>| peer.read_index(asks).await;
            cluster.call(&holder.address, node.timeouts().of(PROOF_TIME_MAX), call).await.ok()?;
            Some(holder.redirect(shard))
        });
        join_all(asked).await.into_iter().flatten().next()
    }

    /// Returns the number of shards, with shard 0.
    pub fn shards(&self) -> u32 {
        let reported = self.nodes.iter().map(|node| node.data_shards + 1);
        reported.fold(self.cluster.node.shards().numbers().end, u32::max)
    }

    /// Returns the replica with the newest log, which has every acknowledged write that any of them has. Of equal ones
    /// it is a sound one.
    pub fn newest(&self, shard: u32) -> Best {
        self.best_by(shard, |it| (it.last_term, it.last_index, !it.is_damaged))
    }

    /// Returns the term and the index of the last entry in the newest log of a shard.
    pub fn log_end(&self, shard: u32) -> Option<(u64, u64)> {
        let replicas = self.nodes.iter().flat_map(|node| &node.replicas);
        replicas.filter(|it| it.shard == shard).map(|it| (it.last_term, it.last_index)).max()
    }

    /// Returns the newest of the sound replicas, if there is one.
    pub fn soundest(&self, shard: u32) -> Best {
        self.best_by(shard, |it| (!it.is_damaged, it.last_term, it.last_index))
    }

    fn best_by<R: Ord>(&self, shard: u32, rank: impl Fn(&v1::ReplicaReport) -> R) -> Best {
        let replicas = self.nodes.iter().filter_map(|node| {
            let serving = node.replicas.iter().find(|replica| replica.shard == shard)?;
            has_log(serving).then(|| (node, rank(serving)))
        });
        // Of equal ones, the last is taken.
        match replicas.max_by(|one, other| one.1.cmp(&other.1)) {
            Some((node, _)) if node.node_id == self.cluster.node.node_id() => Best::Here,
            best => best
                .and_then(|(node, _)| self.cluster.holder(node, shard))
                .map_or(Best::Lost, Best::At),
        }
    }
}
