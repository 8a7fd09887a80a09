//! Moves leaderships to their intended nodes: one node for all shards, or each shard's preferred leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use prkdb_storage::kv::catalog::Catalog;
use prkdb_types::{ErrorCode, command::PreferredLeader};
use tokio::time::{Instant, timeout};
use tracing::{debug, info};

use crate::{
    Node,
    catalog::Turn,
    cluster::{
        Cluster,
        changes::refused,
        join::{bootstrap::ask_peers_for_time, intake::has_joining_nodes},
        lead::eligibility::{self, refusal},
        next_change::of_node,
        spare::Absence,
        voters::Fault,
    },
    forward,
    outcome::{Failure, from_status},
    raft::{Member, Replica, of_peer},
    shards::ShardHandle,
    tasks::{Next, Step, Task, Tasks},
    timeouts::PeerTimeout,
};

/// Interval at which the leaders are checked while one may have to change.
const PAUSE: Duration = Duration::from_millis(250);
/// A drained or damaged replica leads after this many consecutive checks without a leader.
const CHECKS_WITHOUT_LEADER: u32 = 3;
/// How long a stop waits for others to take over, and the polling interval.
const LEAVING_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(2);
const LEAVING_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Pause between handovers of a node whose disk is full: the other disks may be no better.
const BAD_DISK_PAUSE: Duration = Duration::from_secs(10);
/// Time limit of a transfer that an operator requests, and the polling interval.
const TRANSFER_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(5);
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a transfer waits for a membership change.
const TURN_TIME_MAX: Duration = Duration::from_millis(500);
/// A preferred leader gets its shard back when it has been ready for this long.
const READY_MS: u64 = 30_000;
/// Pause before a preferred leader is asked again to lead a shard.
const ASKED_AGAIN: Duration = Duration::from_mins(10);

/// The leaderships that this node has given away.
#[derive(Debug, Default)]
struct Returns {
    /// The preferred leaders at the last check.
    known: Option<Arc<Catalog>>,
    /// Shards that an operator gave to another node since: they move at once.
    ordered: BTreeSet<u32>,
    /// When a preferred leader was last asked to lead a shard, or was seen to get it back from any node.
    asked: BTreeMap<u32, Instant>,
    /// The shards whose preferred leader has led them since it was chosen, and whether it has lost them since.
    is_lost: BTreeMap<u32, bool>,
    /// When this node last gave its leaderships up because of its disk.
    left_at: Option<Instant>,
}

/// The nodes that may be better leaders of a shard than this one.
#[derive(Clone, Copy, Debug, Default)]
struct Options {
    fitter: Option<u64>,
    better_connected: Option<u64>,
    preferred: Option<u64>,
    /// The leader of the metadata shard, if every node has this shard.
    of_metadata: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    AtOnce(u64),
    Preferred(u64),
    OfMetadata(u64),
}

impl Options {
    /// Decides which node is to lead. `is_fit` says whether a node is at least as fit for it as this one.
    fn wanted(self, is_fit: impl Fn(u64) -> bool) -> Option<Wanted> {
        let fit = |node: Option<u64>| node.filter(|node| is_fit(*node));
        match self.fitter.or_else(|| fit(self.better_connected)) {
            Some(node) => Some(Wanted::AtOnce(node)),
            None if self.preferred.is_some() => fit(self.preferred).map(Wanted::Preferred),
            None => fit(self.of_metadata).map(Wanted::OfMetadata),
        }
    }
}

/// Moves leaderships to their intended nodes, and lets unfit replicas lead where no other can.
pub(crate) fn keep_leaderships(tasks: &mut Tasks) {
    tasks.repeat(Task::new("move leaderships", PAUSE), Returns::default(), |node, returns| {
        Box::pin(move_leaderships(node, returns))
    });
    // A step waits for a read barrier of each drained shard, and these time out in turn once the node stops.
    let task = Task::new("lead as the last resort", PAUSE).cancellable();
    tasks.repeat(task, BTreeMap::new(), |node, checks| Box::pin(lead_as_last_resort(node, checks)));
}

/// Transfers shards that this node leads to their intended leaders: the preferred leader, or else the node that leads the
/// metadata shard. A node whose disk is full leads no shard if others can, and neither does one with a broken
/// link, with a replica under repair, or without a vote.
async fn move_leaderships(node: &Node, returns: &mut Returns) -> Step {
    ask_peers_for_time(node).await;
    let cannot_write = node.shards().local().any(|handle| handle.shard.disk_is_full());
    let has_successor = |it: Arc<ShardHandle>| it.leads_group() && next_leader(node, &it).is_some();
    if cannot_write
        && node.shards().local().any(has_successor)
        && returns.left_at.is_none_or(|at| at.elapsed() > BAD_DISK_PAUSE)
    {
        leave(node).await;
        returns.left_at = Some(Instant::now());
    }
    returns.note_changes(node.catalog());
    returns.ordered.retain(|shard| node.shard(*shard).is_ok_and(|handle| handle.leads_group()));
    let catalog = node.catalog();
    for handle in node.shards().local() {
        if let Some(preferred) = catalog.leaders.get(&handle.number)
            && let Some((_, leader)) = handle.group.leader()
        {
            returns.note_leader(handle.number, leader.node_id == *preferred);
        }
    }
    let better = node.cluster().better_connected();
    let leader = node
        .leader_elsewhere(0)
        .filter(|leader| !node.cluster().is_worse_connected(leader.node_id));
    // No wake-up tells of the clock of a peer, the age of a broken link, or the progress of a repair.
    let has_peers = node.config().has_other_peers() || !node.other_replicas().is_empty();
    let mut has_work = cannot_write
        || (node.clock_ahead_ms().is_none() && has_peers)
        || !node.cluster().down().is_empty()
        || node.cluster().repairs.is_any_open();
    for handle in node.shards().local().filter(|handle| handle.leads_group()) {
        let cluster = node.cluster();
        let own = cluster.fitness(node.node_id(), handle.number);
        let has_lost_vote = has_lost_vote(&handle);
        let successor = has_lost_vote.then(|| next_leader(node, &handle)).flatten();
        let options = Options {
            fitter: successor.or_else(|| Some(cluster.fitter_voter(&handle)?.member.node_id)),
            better_connected: better.as_ref().map(|(node, _)| *node),
            preferred: catalog.leaders.get(&handle.number).copied(),
            of_metadata: leader
                .as_ref()
                .map(|it| it.node_id)
                .filter(|_| !node.shards().has_row(handle.number)),
        };
        let wanted = options.wanted(|other| {
            eligibility::check_last_report(node, other, handle.number).is_ok()
                && cluster.fitness(other, handle.number) >= own
        });
        has_work |= has_lost_vote
            || wanted.is_some_and(|wanted| wanted != Wanted::Preferred(node.node_id()));
        match wanted {
            None => {}
            Some(Wanted::AtOnce(next) | Wanted::OfMetadata(next)) => {
                hand_over(node, &handle, next).await;
            }
            Some(Wanted::Preferred(next)) => returns.give_back(node, &handle, next).await,
        }
    }
    Ok(Next::pause_if(has_work))
}

/// Returns whether a leader's own replica is no longer a voter. A replica that is elected while its vote is being moved
/// finishes that change, and Raft lets it keep leading.
fn has_lost_vote(handle: &ShardHandle) -> bool {
    handle.replicas().iter().any(|it| it.id == handle.group.replica() && !it.is_voter)
}

impl Returns {
    /// Records changes of the preferred leaders.
    fn note_changes(&mut self, catalog: Arc<Catalog>) {
        let Some(known) = &self.known else {
            self.known = Some(catalog);
            return;
        };
        if Arc::ptr_eq(known, &catalog) {
            return;
        }
        let is_other = |(shard, node): &(&u32, &u64)| known.leaders.get(shard) != Some(node);
        for (shard, _) in catalog.leaders.iter().filter(is_other) {
            self.ordered.insert(*shard);
            self.is_lost.remove(shard);
        }
        self.known = Some(catalog);
    }

    /// Records who leads a shard. Followers note returns too, or each of them would repeat one after it is elected.
    fn note_leader(&mut self, shard: u32, is_preferred: bool) {
        if !is_preferred {
            self.is_lost.entry(shard).and_modify(|is_lost| *is_lost = true);
        } else if self.is_lost.insert(shard, false) == Some(true) {
            self.asked.insert(shard, Instant::now());
        }
    }

    /// Transfers a shard to its preferred leader, if it has been ready for a while.
    async fn give_back(&mut self, node: &Node, handle: &ShardHandle, preferred: u64) {
        let is_ordered = self.ordered.contains(&handle.number);
        let asked = self.asked.get(&handle.number);
        if preferred == node.node_id() {
            self.ordered.remove(&handle.number);
            return;
        }
        if !is_ordered && asked.is_some_and(|at| at.elapsed() < ASKED_AGAIN) {
            return;
        }
        // While members change, one node leads everything.
        let Ok(_turn) = timeout(TURN_TIME_MAX, node.cluster().member_changes.lock()).await else {
            return;
        };
        if has_joining_nodes(node) || node.cluster().is_worse_connected(preferred) {
            return;
        }
        let replicas = handle.replicas();
        let target = replicas.iter().find(|replica| replica.member.node_id == preferred);
        let Some(target) = target.filter(|target| eligibility::check(node, handle, target).is_ok())
        else {
            return;
        };
        let ready_ms =
            node.cluster().ask_member(&target.member).await.map_or(0, |from| from.ready_ms);
        if ready_ms >= if is_ordered { 1 } else { READY_MS } {
            hand_over(node, handle, preferred).await;
            if !self.ordered.remove(&handle.number) {
                self.asked.insert(handle.number, Instant::now());
            }
        }
    }
}

/// Transfers every shard that this node leads to its most up-to-date replica, before the node stops or while it cannot
/// write. Clients then need not wait for an election.
pub(crate) async fn leave(node: &Node) {
    let transfer = async |handle: Arc<ShardHandle>| {
        let Some(next) = next_leader(node, &handle) else { return };
        while handle.leads_group() && next_leader(node, &handle).is_some() {
            hand_over(node, &handle, next).await;
            tokio::time::sleep(LEAVING_POLL_INTERVAL).await;
        }
    };
    let leaving = async {
        // Transfer the metadata shard first: the other shards follow its leader, and would return here.
        join_all(node.shards().get(0).map(&transfer)).await;
        join_all(node.shards().local().map(&transfer)).await;
    };
    if timeout(node.timeouts().of(LEAVING_TIME_MAX), leaving).await.is_err() {
        info!("leaderships are left to an election");
    }
}

/// Lets a drained or damaged replica lead a shard that no other can lead, until another replica has caught up. Its
/// node may be the only one that runs and has the last writes.
async fn lead_as_last_resort(node: &Node, without_leader: &mut BTreeMap<u32, u32>) -> Step {
    let mut next = Next::Change;
    for handle in node.shards().local().filter(|it| it.is_drained() || it.is_damaged()) {
        next = Next::Pause;
        let checks = without_leader.entry(handle.number).or_default();
        if handle.leads_group() {
            if let Some(next) = next_leader(node, &handle).filter(|_| handle.is_drained()) {
                hand_over(node, &handle, next).await;
            }
        } else if handle.group.read_barrier().await.is_ok() {
            *checks = 0;
            handle.group.set_stands_in(false);
        } else {
            *checks += 1;
            handle.group.set_stands_in(*checks >= CHECKS_WITHOUT_LEADER);
        }
    }
    Ok(next)
}

/// Returns the other node that is best placed to lead a shard, among those that may lead it once they have caught up.
pub(in crate::cluster) fn next_leader(node: &Node, handle: &ShardHandle) -> Option<u64> {
    let others = handle.replicas().into_iter().filter(|replica| node.is_other(&replica.member));
    let ranked = others.filter_map(|replica| {
        let (id, checked) = (replica.member.node_id, eligibility::check(node, handle, &replica));
        let is_best = checked.is_ok() && !node.peers().is_down(id);
        let has_space = !node.cluster().has_full_disk(id);
        let rank = (has_space, is_best, node.cluster().fitness(id, handle.number), replica.matched);
        matches!(checked, Ok(()) | Err(Fault::Behind)).then_some((rank, id))
    });
    ranked.max_by_key(|(rank, _)| *rank).map(|(_, id)| id)
}

/// Asks a node's replica to lead a shard, if it is [eligible](eligibility). Every transfer goes through this function.
pub(crate) async fn hand_over(node: &Node, handle: &ShardHandle, node_id: u64) {
    let replicas = handle.replicas();
    let Some(target) = of_node(&replicas, node_id) else { return };
    if let Err(reason) = eligibility::check(node, handle, target) {
        let reason = reason.clause();
        return debug!(
            shard = handle.number,
            to = node_id,
            reason,
            "cannot transfer the leadership"
        );
    }
    // Callers ask again until the target leads, which ends the term.
    let handover = (handle.current_term(), node_id);
    if lock(&handle.last_handover).replace(handover) != Some(handover) {
        info!(shard = handle.number, to = node_id, "leadership is handed over");
    }
    if let Err(error) = handle.group.hand_over(target.id).await {
        debug!(shard = handle.number, error, "cannot transfer the leadership");
    }
}

impl Cluster<'_> {
    /// Gives up all leaderships, until the drain is undone or the node restarts.
    ///
    /// # Errors
    /// [`ErrorCode::MemberRefused`] if a shard would have no majority while this node is stopped, or if no other node
    /// takes over: this one keeps leading.
    async fn drain(self) -> Result<(), Failure> {
        if self.node.shard(0)?.group.is_alone() {
            return Err(refused("no other node can lead".to_owned()));
        }
        self.check_drain().await?;
        let was_drained = self.node.shards().local().any(|handle| handle.is_drained());
        self.node.shards().local().for_each(|handle| handle.group.set_drained(true));
        let drained = self.give_up_leaderships().await;
        if drained.is_err() && !was_drained {
            self.undrain().await;
        }
        drained
    }

    /// Drains a member, or undoes that. The request is forwarded unless `node` is this node or 0.
    ///
    /// # Errors
    /// Those of [`Cluster::drain`]; [`ErrorCode::NodeNotFound`], [`ErrorCode::NodeUnreachable`].
    pub async fn drain_member(self, request: v1::DrainRequest) -> Result<(), Failure> {
        let id = request.node;
        if id == 0 || id == self.node.node_id() {
            if request.undo {
                self.undrain().await;
                return Ok(());
            }
            return self.drain().await;
        }
        let Replica { id: replica, member, .. } = self.replicas_of(id)?.swap_remove(0);
        let unreachable = |reason: &str| {
            let message = format!("node {} cannot reach node {id}: {reason}", self.node.node_id());
            Failure::new(ErrorCode::NodeUnreachable, message).with_hint("prkdb status")
        };
        self.introduce_to_member(&member).await.map_err(|it| unreachable(&it.to_string()))?;
        let channel = forward::connect(self.node, &self.node.leader_at(replica, member))?;
        let request = forward::in_cluster(self.node.cluster_id(), tonic::Request::new(request));
        let drained = of_peer(channel).forward_drain(request).await;
        drained
            .map(drop)
            .map_err(|status| from_status(&status).unwrap_or_else(|| unreachable(status.message())))
    }

    /// Checks that every shard keeps a quorum and a leader without this node. It exchanges reports with all members.
    async fn check_drain(self) -> Result<(), Failure> {
        self.check_spare(self.node.node_id(), Absence::Stop).await?;
        let mut led = self.node.shards().local().filter(|handle| handle.leads_group());
        let Some(kept) = led.find(|handle| next_leader(self.node, handle).is_none()) else {
            return Ok(());
        };
        let message = format!("no other node can lead shard {}", kept.number);
        Err(refused(message).with_hint("prkdb status"))
    }

    async fn give_up_leaderships(self) -> Result<(), Failure> {
        // Of two nodes that are drained at the same time, at least one sees the other here.
        self.check_drain().await?;
        // An election can undo a transfer, or leave its target behind.
        let until = Instant::now() + self.node.timeouts().of(TRANSFER_TIME_MAX);
        let led = loop {
            leave(self.node).await;
            match self.node.shards().local().find(|handle| handle.leads_group()) {
                None => return Ok(()),
                Some(led) if Instant::now() >= until => break led,
                Some(_) => tokio::time::sleep(PAUSE).await,
            }
        };
        let message = format!("no other node took over the leadership of shard {}", led.number);
        Err(refused(message).with_hint("prkdb status"))
    }

    /// Undoes a drain, and tells the other nodes that this node can lead again.
    async fn undrain(self) {
        self.node.shards().local().for_each(|handle| handle.group.set_drained(false));
        self.refresh_reports().await;
    }

    /// Transfers the shards that every node has to another node (`None`: the most up-to-date one), and clears their
    /// preferred leaders. Returns the new leader.
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`], [`ErrorCode::NodeNotFound`], and [`ErrorCode::MemberRefused`] if
    /// it may not lead, or does not take over in time.
    pub async fn transfer_leader(self, to: Option<u64>) -> Result<u64, Failure> {
        self.node.check_leads(0)?;
        self.check_disks()?;
        let metadata = self.node.shard(0)?;
        if to.is_none() {
            self.refresh_reports().await;
        }
        let node_id = to.or_else(|| next_leader(self.node, &metadata));
        let node_id = node_id.ok_or_else(|| refused("no other node can lead".to_owned()))?;
        let replicas = self.replicas_of(node_id)?;
        if self.is_standby(node_id) {
            return Err(refusal(node_id, Fault::Standby));
        }
        if let Some(replica) = replicas.last().filter(|_| node_id != self.node.node_id()) {
            self.check_accepts(&replica.member).await?;
        }
        {
            let turn = Turn::take(self.node).await?;
            let mut preferred = self.node.catalog().leaders.keys().copied().collect::<Vec<u32>>();
            preferred.retain(|shard| !self.node.shards().has_row(*shard));
            let none = preferred.into_iter().map(|shard| PreferredLeader { shard, node: 0 });
            turn.prefer(none.collect()).await?;
        }
        let until = Instant::now() + self.node.timeouts().of(TRANSFER_TIME_MAX);
        for handle in self.node.shards().everywhere()? {
            while node_id != self.node.node_id()
                && self.node.leader_of_shard(handle.number) != Some(node_id)
            {
                if Instant::now() >= until {
                    let number = handle.number;
                    let message =
                        format!("node {node_id} did not take over shard {number} in time");
                    return Err(refused(message).with_hint("prkdb status"));
                }
                if handle.leads_group() {
                    hand_over(self.node, &handle, node_id).await;
                }
                tokio::time::sleep(TRANSFER_POLL_INTERVAL).await;
            }
        }
        Ok(node_id)
    }

    /// Checks that another node responds, and that its report allows it to lead every shard that all nodes have.
    async fn check_accepts(self, member: &Member) -> Result<(), Failure> {
        let (id, until) =
            (member.node_id, Instant::now() + self.node.timeouts().of(TRANSFER_TIME_MAX));
        loop {
            match self.ask_member(member).await {
                Some(report) => {
                    let mut shards = self.node.shards().numbers_everywhere();
                    let checked = shards.try_for_each(|it| {
                        eligibility::check_report(&report, it, self.node.timeouts())
                    });
                    return checked.map_err(|reason| refusal(id, reason));
                }
                None if Instant::now() >= until => return Err(refusal(id, Fault::Silent)),
                None => tokio::time::sleep(PAUSE).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_preferred_leader_that_has_lost_its_shard_counts_as_returned() {
        let mut returns = Returns::default();
        let prefer = |returns: &mut Returns, node| {
            let mut catalog = Catalog::default();
            catalog.leaders.insert(1, node);
            returns.note_changes(Arc::new(catalog));
        };
        let see = |returns: &mut Returns, leaders: &[bool]| {
            leaders.iter().for_each(|is_preferred| returns.note_leader(1, *is_preferred));
            returns.asked.remove(&1).is_some()
        };
        prefer(&mut returns, 2);
        assert!(!see(&mut returns, &[false, true, true, false]), "it leads for the first time");
        assert!(see(&mut returns, &[true]));
        assert!(!see(&mut returns, &[true, false]));
        prefer(&mut returns, 3);
        assert!(!see(&mut returns, &[true]), "an operator has chosen another node");
    }

    #[test]
    fn damage_and_links_count_before_the_preferred_leader_and_that_of_shard_0() {
        let mut options = Options { of_metadata: Some(2), ..Options::default() };
        assert_eq!(options.wanted(|_| true), Some(Wanted::OfMetadata(2)));
        options.preferred = Some(3);
        assert_eq!(options.wanted(|node| node != 3), None);
        options.better_connected = Some(4);
        assert_eq!(options.wanted(|node| node != 4), Some(Wanted::Preferred(3)));
        assert_eq!(options.wanted(|_| true), Some(Wanted::AtOnce(4)));
        options.fitter = Some(5);
        assert_eq!(options.wanted(|_| true), Some(Wanted::AtOnce(5)));
    }
}
