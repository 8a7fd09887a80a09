//! What other nodes say about their replicas and disks, which shards they lead, and which of them are fit to.

use std::{future::ready, sync::Arc, time::Duration};

use futures_util::future::join_all;
use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use tokio::task::JoinSet;

use super::{
    Cluster,
    introduction::member_of,
    lead::eligibility,
    voters::{Fault, Fitness, faults_of},
};
use crate::{
    Node,
    health::Standing,
    placement::Leader,
    raft::{Member, Replica},
    shards::{Cause, ShardHandle},
    tasks::{Next, Task, Tasks},
};

/// Shortest time between two announcements.
const PAUSE: Duration = Duration::from_millis(50);

/// Returns the id of the replica that serves a shard on a node.
pub(super) fn serving(replicas: &[v1::ReplicaReport], shard: u32) -> Option<u64> {
    replicas.iter().find(|replica| replica.shard == shard).map(|replica| replica.replica)
}

/// Tells the other nodes at once when this one begins or ceases to lead a shard that not all of them have, and when one of
/// its replicas becomes damaged or full, or recovers from that. The same applies when it steps aside.
pub(crate) fn announce_changes(tasks: &mut Tasks) {
    let task = Task::new("announce changes", PAUSE).delayed();
    tasks.repeat(task, Announced::default(), |node, last| Box::pin(ready(Ok(last.renew(node)))));
}

#[derive(Debug, Default)]
struct Announced {
    /// The led shards with their terms, the damaged shards, whether the disk is full, and the node's standing.
    news: (Vec<(u32, u64)>, Vec<u32>, bool, Standing),
    /// A node that does not answer must not delay the next announcement.
    calls: JoinSet<()>,
}

impl Announced {
    fn renew(&mut self, node: &Arc<Node>) -> Next {
        let led =
            node.shards().local().filter(|it| it.is_leading() && node.shards().has_row(it.number));
        let led = led.map(|handle| (handle.number, handle.term())).collect();
        let damaged = node.shards().local().filter(|handle| handle.group.is_damaged());
        let is_full = node.shards().local().any(|handle| handle.shard.disk_is_full());
        let news =
            (led, damaged.map(|handle| handle.number).collect(), is_full, node.health.standing());
        if news != self.news {
            self.news = news;
            let node = Arc::clone(node);
            self.calls.spawn(async move { node.cluster().refresh_reports().await });
        }
        while self.calls.try_join_next().is_some() {}
        Next::Change
    }
}

impl Cluster<'_> {
    /// Returns the replicas that run on this node.
    pub(super) fn own_reports(self) -> Vec<v1::ReplicaReport> {
        let shards = self.node.shards();
        let replicas = shards.numbers().flat_map(|number| shards.both(number));
        let reports =
            replicas.map(|handle| (handle.shard.log_state().last, handle)).map(|(last, handle)| {
                v1::ReplicaReport {
                    last_term: last.map_or(0, |last| last.term),
                    last_index: last.map_or(0, |last| last.index),
                    shard: handle.number,
                    replica: handle.group.replica(),
                    is_damaged: handle.group.is_damaged(),
                    is_full: handle.shard.disk_is_full(),
                    is_blocked: handle.is_blocked(),
                    is_truncated: handle.group.is_truncated(),
                    led_term: handle.term(),
                    applied_index: handle.shard.revision(),
                    lacks_room: self.repairs.of(handle.number).is_some_and(|repair| {
                        repair.finding.cause == Cause::NoRoom && repair.obstacle.is_some()
                    }),
                    log_bytes: if handle.is_leading() { handle.shard.written_bytes() } else { 0 },
                    is_filling: self.repairs.is_filling(&handle)
                        && self.repairs.of(handle.number).is_some(),
                }
            });
        reports.collect()
    }

    /// Returns the voters that do not count for a quorum of the shards that this node leads.
    pub(super) fn stalled_voters(self) -> Vec<v1::StalledVoter> {
        let of_shards = self.node.shards().local().flat_map(|handle| {
            let (shard, nodes) = (handle.number, lock(&handle.stalls).unavailable());
            nodes.into_iter().map(move |node| v1::StalledVoter { shard, node })
        });
        of_shards.collect()
    }

    /// Returns the shards that this node leads, as far as other nodes may lack them.
    pub(super) fn led_shards(self) -> Vec<v1::ClusterShard> {
        let shards = self.node.shards();
        let led =
            shards.local().filter(|handle| handle.is_leading() && shards.has_row(handle.number));
        led.map(|handle| self.view_of(&handle)).collect()
    }

    /// Exchanges introductions with every member that is up.
    pub(super) async fn refresh_reports(self) {
        let others = self.node.other_replicas();
        let up = others.iter().filter(|it| !self.node.peers().is_down(it.member.node_id));
        join_all(up.map(|it| self.ask_member(&it.member))).await;
    }

    /// Returns the nodes that have introduced themselves, members by this node's log or not.
    pub(super) fn reporting_nodes(self) -> Vec<Member> {
        self.node.peers().reports().iter().map(|peer| member_of(peer)).collect()
    }

    /// Returns what a node has last said about itself.
    pub(super) fn introduction_of(self, node_id: u64) -> Option<Arc<v1::Introduction>> {
        if node_id == self.node.node_id() {
            return Some(Arc::new(self.introduction()));
        }
        self.node.peers().report(node_id)
    }

    /// Returns the last report of another node that is up and leads a shard.
    pub(crate) fn reported_shard<T>(
        self,
        shard: u32,
        read: impl FnOnce(&v1::Introduction, &v1::ClusterShard) -> T,
    ) -> Option<T> {
        let peer = self.node.peers().leader_of(shard)?;
        Some(read(&peer, peer.led.iter().find(|led| led.shard == shard)?))
    }

    /// Returns the size of a shard's log, as another node that is up and leads it has reported.
    pub(super) fn reported_log_bytes(self, shard: u32) -> Option<u64> {
        let reports = self.node.peers().reports();
        let up = reports.iter().filter(|peer| !self.node.peers().is_down(peer.node_id));
        let replicas = up.flat_map(|peer| &peer.replicas);
        let leading = replicas.filter(|replica| replica.shard == shard && replica.log_bytes > 0);
        leading.max_by_key(|replica| replica.last_term).map(|it| it.log_bytes)
    }

    /// Returns the other node that leads a shard, by the reports.
    pub(crate) fn reported_leader(self, shard: u32) -> Option<Leader> {
        self.reported_shard(shard, |peer, _| self.holder(peer, shard))?
    }

    /// As [`Cluster::reported_leader`], for a shard that runs here too.
    pub(crate) fn reported_writer(self, shard: u32) -> Option<Leader> {
        let (peer, replica) = self.node.peers().writer_of(shard)?;
        Some(self.node.leader_at(replica.replica, member_of(&peer)))
    }

    /// Returns some other node that is up and serves a shard, by the reports.
    pub(crate) fn reported_holder(self, shard: u32) -> Option<Leader> {
        let nodes = self.node.nodes_of_shard(shard);
        let up = nodes.iter().filter(|node| !self.node.peers().is_down(**node));
        up.filter_map(|node| self.node.peers().report(*node)).find_map(|it| self.holder(&it, shard))
    }

    pub(super) fn holder(self, peer: &v1::Introduction, shard: u32) -> Option<Leader> {
        Some(self.node.leader_at(serving(&peer.replicas, shard)?, member_of(peer)))
    }

    /// Returns whether another node has reported a replica of a shard.
    pub(super) fn is_reported(self, shard: u32) -> bool {
        let reports = self.node.peers().reports();
        let mut up = reports.iter().filter(|peer| self.is_up(peer.node_id));
        up.any(|peer| serving(&peer.replicas, shard).is_some())
    }

    /// Returns whether an operator has truncated a replica of a shard, on this node or on another that is up.
    pub(crate) fn has_truncated_replica(self, shard: u32) -> bool {
        let reports = self.node.peers().reports();
        let up = reports.iter().filter(|peer| self.is_up(peer.node_id));
        let mut replicas = up.flat_map(|peer| peer.replicas.clone()).chain(self.own_reports());
        replicas.any(|replica| replica.shard == shard && replica.is_truncated)
    }

    /// Returns whether a node has reported that a new copy of a shard does not fit on its disk.
    pub fn lacks_room(self, node_id: u64) -> bool {
        self.introduction_of(node_id).is_some_and(|it| it.replicas.iter().any(|it| it.lacks_room))
    }

    /// Returns whether a node is a member, and answers this one.
    pub fn is_up(self, node_id: u64) -> bool {
        node_id == self.node.node_id()
            || (!self.node.peers().is_down(node_id)
                && self.members().iter().any(|member| member.node_id == node_id))
    }

    /// Returns how well a node can lead a shard, as it has last reported.
    pub(super) fn fitness(self, node_id: u64, shard: u32) -> Fitness {
        faults_of(self.node, node_id, shard).fitness()
    }

    /// Returns a voter on another node that is ready, and fitter to lead a shard than this node.
    pub(super) fn fitter_voter(self, handle: &ShardHandle) -> Option<Replica> {
        let own = self.fitness(self.node.node_id(), handle.number);
        if own == Fitness::Sound {
            return None;
        }
        let ranked = handle.replicas().into_iter().filter_map(|replica| {
            let faults = faults_of(self.node, replica.member.node_id, handle.number);
            let fitness = faults.fitness();
            let checked = eligibility::check(self.node, handle, &replica);
            let can_lead =
                !faults.has(Fault::NotReady) && matches!(checked, Ok(()) | Err(Fault::Behind));
            (can_lead && fitness > own)
                .then_some(((handle.is_near(&replica), fitness, replica.matched), replica))
        });
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, replica)| replica)
    }
}
