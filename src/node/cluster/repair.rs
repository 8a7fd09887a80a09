//! A node rebuilds a damaged or lost replica from the other nodes.
//!
//! It starts an empty replica with a new id, and asks the shard's leader to put that in the old one's place. A damaged
//! replica serves and votes meanwhile. Only when a majority has stored the change are the old files deleted, unless the
//! disk has no room for both (`room`).
//!
//! A replica that moves to this node is filled in the same way, and has no old one beside it.

mod room;
mod state;

use std::{future::ready, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use prkdb_proto::v1::{self, peer_client::PeerClient, replace_reply::State};
use prkdb_storage::bug::bug;
use prkdb_types::ErrorCode;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

pub(crate) use self::state::{Repair, Repairs};
use super::{
    Cluster,
    join::bootstrap::refuse,
    place::{founding, moving},
    reconciler::reconcile,
    replacing::STEP_TIME_MAX,
    voters::Fitness,
};
use crate::{
    Node, NodeError,
    fatal::Fatal,
    outcome::Failure,
    shards::{Cause, Finding, ShardHandle, files},
    tasks::{Next, Task, Tasks},
    threads::off_runtime,
    timeouts::PeerTimeout,
};

/// Interval at which a repair asks for its next step.
const PAUSE: Duration = Duration::from_millis(100);
/// The pause of a repair that is blocked.
const BLOCKED_PAUSE: Duration = Duration::from_millis(500);
/// A repair that finds no leader for this long waits for more than an election.
const LEADERLESS_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(10);
/// The remedy if two processes run as one node.
const TWIN_HINT: &str = "stop one of the two nodes";

/// A question to the leader of a shard.
#[derive(Clone, Copy, Debug)]
pub(super) enum Question {
    /// The next step for this new replica; 0 only asks whether the leader would fill one.
    Fill(u64),
    IsRemoved,
    /// Whether the shard can do without the old replica until this new one votes.
    IsSpare(u64),
}

/// Repairs, starts and deletes replicas as they need it, until the node stops.
pub(crate) async fn keep_replicas_sound(node: Arc<Node>, fatal: Fatal, stop: CancellationToken) {
    let keep = async |shard| {
        let (mut wakeups, mut leaderless_since) = (node.wake.subscribe(), None);
        while let Some(reconciled) = stop.run_until_cancelled(reconcile(&node, shard)).await {
            let kept = Box::pin(keep_replica(&node, shard, &mut leaderless_since, &stop));
            let next = match kept.await {
                Ok(next) => next.map_or(reconciled, Next::After),
                Err(error) => return fatal.raise(error),
            };
            stop.run_until_cancelled(next.due(PAUSE, &mut wakeups)).await;
        }
    };
    let (mut keeping, mut count, mut wakeups) = (FuturesUnordered::new(), 0, node.wake.subscribe());
    while !stop.is_cancelled() {
        // A rebalance adds shards.
        let end = node.shards().numbers().end.max(count);
        keeping.extend((std::mem::replace(&mut count, end)..end).map(&keep));
        tokio::select! {
            biased;
            ended = keeping.next() => if ended.is_none() { return },
            () = wakeups.wait(PAUSE) => {}
        }
    }
    keeping.count().await;
}

/// Acts on damage and on a lack of room. This is a task of its own: a repair can wait for a leader for seconds, and reads
/// must not.
pub(crate) fn watch_replicas(tasks: &mut Tasks) {
    tasks.repeat(Task::new("watch for damage", PAUSE).delayed(), (), |node, ()| {
        node.shards().local().for_each(|handle| node.cluster().watch_damage(&handle));
        Box::pin(ready(Ok(Next::pause_if(node.cluster().repairs.is_any_open()))))
    });
}

/// Takes the next step with this node's replica of a shard. Returns the pause before the next; `None` if it needs none.
async fn keep_replica(
    node: &Arc<Node>,
    shard: u32,
    leaderless_since: &mut Option<Instant>,
    stop: &CancellationToken,
) -> Result<Option<Duration>, NodeError> {
    if founding::abandon(node, shard).await? {
        return Ok(Some(PAUSE));
    }
    let (repairs, has_row) = (node.cluster().repairs, node.shards().has_row(shard));
    if has_row {
        node.shards().mark_placed(node).await?;
    }
    if let Some(finding) = repairs.finding(shard) {
        return step(node, shard, finding, leaderless_since, stop).await.map(Some);
    }
    *leaderless_since = None;
    let is_moving = has_row && moving::check_place(node, shard).await?;
    Ok(repairs.finding(shard).map(|_| Duration::ZERO).or(is_moving.then_some(PAUSE)))
}

/// Takes the next step in the repair of a shard; returns the pause before the next.
async fn step(
    node: &Arc<Node>,
    shard: u32,
    finding: Finding,
    leaderless_since: &mut Option<Instant>,
    stop: &CancellationToken,
) -> Result<Duration, NodeError> {
    let since = leaderless_since.take().unwrap_or_else(Instant::now);
    let (cluster, shards) = (node.cluster(), node.shards());
    let new = shards.both(shard).find(|handle| cluster.repairs.is_filling(handle));
    if new.as_ref().is_some_and(|new| is_due_to_serve(node, new)) {
        shards.exchange(shard).await;
    }
    if shards.has_row(shard) && cluster.role_in(shard, node.node_id()).is_none() {
        moving::check_removed(node, shard).await?;
        if cluster.repairs.finding(shard).is_none() {
            return Ok(PAUSE);
        }
    }
    if finding.cause == Cause::Moved
        && new.as_ref().is_none_or(|new| new.shard.log_state().last.is_none())
        && cluster.founds(shard)
    {
        return moving::found(node, shard, new, finding).await.map(|()| PAUSE);
    }
    let blocked = |reason| {
        cluster.repairs.block(shard, Some(reason));
        Ok(BLOCKED_PAUSE)
    };
    if let Some(reason) = cluster.own_obstacle(shard, finding.cause, new.as_deref()) {
        return blocked(reason);
    }
    if let Some(pause) = room::make(node, shard, finding.cause, new.as_ref(), stop).await? {
        return Ok(pause);
    }
    let id = new.as_ref().map_or(0, |new| new.group.replica());
    let Some(reply) =
        stop.run_until_cancelled(cluster.ask_leader(shard, Question::Fill(id))).await.flatten()
    else {
        *leaderless_since = Some(since);
        cluster.note_no_leader(shard, since);
        return Ok(PAUSE);
    };
    match (reply.state(), new) {
        (State::Unspecified, _) | (State::Done, None) => {}
        // Every node keeps the metadata shard, whatever a peer says.
        (State::Removed, _) if shard == 0 => {}
        (State::Removed, _) => moving::delete(node, shard).await?,
        (State::Blocked, _) => return blocked(reply.reason),
        (State::Refused, _) => {
            return Err(refuse(ErrorCode::IdentityMismatch, reply.reason, TWIN_HINT.to_owned()));
        }
        (State::Underway, Some(_)) => cluster.repairs.block(shard, None),
        (State::Underway, None) => match shards.start_second(node, shard, finding).await {
            Ok(new) => cluster.repairs.fills(&new),
            // The old replica goes on, so this must not end the node.
            Err(error) => {
                cluster.repairs.block(shard, Some(format!("cannot start a new replica: {error}")));
                return Ok(node.timeouts().of(STEP_TIME_MAX));
            }
        },
        (State::Done, Some(new)) => finish(node, &new).await?,
    }
    Ok(PAUSE)
}

/// Returns whether a new replica is to take over the requests of the old one.
fn is_due_to_serve(node: &Node, new: &Arc<ShardHandle>) -> bool {
    node.shards().second(new.number).is_some()
        && (new.group.has_vote() || bug!(NewReplicaServesEarly))
        && node.shards().get(new.number).is_none_or(|old| {
            // No reader may go back in time.
            !Arc::ptr_eq(&old, new)
                && (new.shard.revision() >= old.shard.revision()
                    || new.leads_group()
                    || bug!(NewReplicaServesEarly))
        })
}

/// Lets a new replica serve that is the node's only member now, and deletes the old one.
async fn finish(node: &Arc<Node>, new: &Arc<ShardHandle>) -> Result<(), NodeError> {
    let (shard, shards) = (new.number, node.shards());
    if new.group.read_barrier().await.is_err() {
        return Ok(());
    }
    if shards.second(shard).is_some_and(|second| Arc::ptr_eq(&second, new)) {
        shards.exchange(shard).await;
    }
    shards.stop_second(shard).await;
    let (owner, dir) = (Arc::clone(node), new.dir.clone());
    let remove = move || {
        files::remove_replicas(owner.disk(), &owner.config().data_dir, shard, Some(&dir))?;
        owner.cluster().repairs.finish(&owner, shard);
        Ok(())
    };
    off_runtime("repair", remove).await?
}

/// The obstacle of a repair that has found no leader for a long time.
pub(crate) const NO_LEADER_FOR_REPAIR: &str =
    "the shard has no leader; start the nodes that are down";

impl Cluster<'_> {
    /// Notes that a shard needs a repair, unless it has one.
    pub(super) fn begin_repair(self, shard: u32, finding: &Finding) {
        if self.repairs.finding(shard).is_none() {
            self.repairs.begin(shard, finding, self.node.clock().wall_ms());
            self.node.wake.all();
        }
    }

    /// Blocks a repair that has found no leader since a time, if that is long ago.
    fn note_no_leader(self, shard: u32, since: Instant) {
        if since.elapsed() >= self.node.timeouts().of(LEADERLESS_TIME_MAX)
            && self.repairs.of(shard).is_some()
        {
            self.repairs.block(shard, Some(NO_LEADER_FOR_REPAIR.to_owned()));
        }
    }

    /// Takes up the repairs that the start has begun or found unfinished.
    pub(crate) fn resume_repairs(self) {
        let (shards, now_ms) = (self.node.shards(), self.node.clock().wall_ms());
        self.repairs.load_history(self.node.disk(), &self.node.config().data_dir);
        self.repairs.note_start(now_ms, self.node.identity().map(|identity| identity.created_ms));
        for handle in shards.numbers().flat_map(|shard| shards.both(shard)) {
            if let Some(finding) = &handle.begun_for {
                self.repairs.begin(handle.number, finding, now_ms);
                self.repairs.fills(&handle);
                if shards.both(handle.number).count() == 2 {
                    // The old replica does not remember where it is damaged.
                    self.node.damage.scrub_soon();
                }
            }
        }
    }

    /// Returns the number of the cluster's shards if a starting node may repair a lost replica; `None` if it must end.
    /// The number is 0 if no other node says it, unless shard 0 is lost for the reason in `lost_catalog`: then it waits.
    pub(crate) async fn shards_for_repair(
        self,
        others: &[String],
        lost_catalog: Option<&str>,
    ) -> Option<u32> {
        if !self.node.config().repairs || others.is_empty() {
            return None;
        }
        loop {
            let replies = join_all(others.iter().map(|address| self.introduce(address))).await;
            let mut peers: Vec<_> =
                replies.into_iter().filter_map(|reply| reply.ok()?.from).collect();
            peers.retain(|peer| peer.cluster_id == self.node.cluster_id().as_slice());
            match peers.iter().map(|peer| peer.data_shards).max() {
                // Only shard 0 is on every node.
                Some(1..) if peers.iter().any(|peer| peer.is_placed) => return Some(1),
                Some(data_shards @ 1..) => return Some(data_shards + 1),
                _ if let Some(why) = lost_catalog => self
                    .node
                    .waits(format!("shard 0 is lost here ({why}): waiting for a node that has it")),
                _ => return Some(0),
            }
            sleep(BLOCKED_PAUSE).await;
        }
    }

    /// Replaces a replica of which a leader says that it is no member any more. `asked` is what the leader was told.
    ///
    /// # Errors
    /// The node does not repair.
    pub(super) fn note_replaced(
        self,
        shard: u32,
        asked: &v1::AdmitRequest,
    ) -> Result<(), NodeError> {
        let id = self.node.node_id();
        let reason = format!(
            "the cluster knows node {id} with another replica of shard {shard}: this one is an old copy"
        );
        if !self.node.config().repairs {
            return Err(refuse(
                ErrorCode::IdentityMismatch,
                reason,
                format!("prkdb member replace {id}"),
            ));
        }
        let reported =
            asked.from.as_ref().and_then(|from| super::reports::serving(&from.replicas, shard));
        // A repair may have begun and ended since the question.
        if self
            .node
            .shards()
            .get(shard)
            .is_some_and(|handle| Some(handle.group.replica()) == reported)
        {
            self.begin_repair(shard, &Finding::new(Cause::OldCopy, &reason));
        }
        Ok(())
    }

    /// Acts on the damage of a replica that serves: begins its repair, and sends its readers to a sound leader.
    pub(crate) fn watch_damage(self, handle: &ShardHandle) {
        self.node.note_met_damage(handle);
        if handle.group.take_suspicion() {
            self.node.damage.scrub_soon();
            // The scrubber does not read the checkpoint.
            drop(handle.checkpointer.ask());
        }
        if !handle.group.is_damaged() {
            self.repairs.forget_unbegun(handle.number, Cause::DamagedRecord);
            self.watch_room(handle);
            return;
        }
        if handle.note_damage(|| handle.group.unreadable().unwrap_or_default()) {
            // So that the operator sees all damage.
            self.node.damage.scrub_soon();
        }
        if !handle.group.is_alone() {
            let finding = Finding::new(Cause::DamagedRecord, &handle.damage().first);
            self.begin_repair(handle.number, &finding);
        }
        // The catalogue is read from memory, and every request needs it.
        let leader = self.sound_leader(handle).filter(|_| handle.number != 0);
        handle.redirect.store(leader.map(Arc::new));
    }

    /// Returns the refusal that sends a reader of a damaged replica to a leader whose replica is sound.
    fn sound_leader(self, handle: &ShardHandle) -> Option<Failure> {
        let leader = self.node.leader_elsewhere(handle.number)?;
        let message =
            format!("shard {} is damaged here, and led by node {}", handle.number, leader.node_id);
        (self.fitness(leader.node_id, handle.number) != Fitness::Damaged).then(|| Failure {
            leader_address: leader.advertised.into(),
            ..Failure::new(ErrorCode::NotLeader, message)
        })
    }

    /// Returns the refusal that makes a client repeat a read which has met damage, unless no voter has a sound replica.
    ///
    /// A voter that is down or not ready counts too: it can come back, and what this node knows of it may be a second old.
    pub(crate) fn read_elsewhere(self, handle: &ShardHandle) -> Option<Failure> {
        let is_sound = |node: u64| {
            node != self.node.node_id()
                && self.fitness(node, handle.number) != Fitness::Damaged
                && (!bug!(SilentVoterUnsound) || self.is_up(node))
        };
        self.sound_leader(handle).or_else(|| {
            let message = format!(
                "shard {} is damaged here, and no intact replica leads it yet",
                handle.number
            );
            let has_sound = self.node.voters_of_shard(handle.number).into_iter().any(is_sound);
            has_sound.then(|| Failure::new(ErrorCode::NoLeader, message).with_hint("prkdb status"))
        })
    }

    /// Returns why this node does not fill a new replica of a shard at present.
    fn own_obstacle(self, shard: u32, cause: Cause, new: Option<&ShardHandle>) -> Option<String> {
        let config = self.node.config();
        if cause == Cause::Moved {
            return None;
        }
        if new.is_none() && !config.repairs {
            return Some("the node runs with --no-repair".to_owned());
        }
        // A lack of room says nothing against the disk, and whatever a leader has begun to fill is finished.
        if cause == Cause::NoRoom || new.is_some_and(|new| new.shard.log_state().last.is_some()) {
            return None;
        }
        let count = self.repairs.earlier_today(shard, self.node.clock().wall_ms());
        (count >= config.repairs_per_day).then(|| {
            format!(
                "the node has had {count} repairs in 24 hours (--repairs-per-day): replace its disk"
            )
        })
    }

    /// Asks all nodes; returns the answer of the one that leads the shard.
    pub(super) async fn ask_leader(
        self,
        shard: u32,
        question: Question,
    ) -> Option<v1::ReplaceReply> {
        let (new, asks_if_removed) = match question {
            Question::Fill(new) => (new, false),
            Question::IsRemoved => (0, true),
            Question::IsSpare(new) => (new, true),
        };
        let from = Some(self.introduction());
        let request = v1::ReplaceRequest { from, shard, replica: new, asks_if_removed };
        if let Some(own) = self.node.shards().both(shard).find(|handle| handle.leads_group()) {
            let hands_over = own.group.replica() != new && self.fitter_voter(&own).is_some();
            return if hands_over {
                None
            } else {
                Some(Box::pin(self.answer_replace(request)).await)
            };
        }
        let (request, step_time_max) = (&request, self.node.timeouts().of(STEP_TIME_MAX));
        let ask = |address: String| async move {
            let call = async |mut peer: PeerClient<_>| peer.replace(request.clone()).await;
            self.call(&address, step_time_max * 2, call).await.ok()
        };
        // A leader that has reported is the only one to ask.
        let reported = self.reported_leader(shard).map(|leader| vec![leader.address]);
        let mut addresses = reported.unwrap_or_else(|| self.others());
        let mut asked: FuturesUnordered<_> = addresses.iter().cloned().map(ask).collect();
        let mut until = Instant::now() + step_time_max * 2;
        // This node may be elected meanwhile, and no other may be left to answer.
        while Instant::now() < until && !self.node.shards().both(shard).any(|it| it.leads_group()) {
            let reply = match timeout(PAUSE, asked.next()).await {
                Ok(Some(Some(reply))) => reply,
                Ok(None) => break,
                Ok(Some(None)) | Err(_) => continue,
            };
            if reply.state() != State::Unspecified {
                return Some(reply);
            }
            if reply.leader.is_empty() {
                // An election may be under way: a node that is frozen must not hold up the next round.
                until = until.min(Instant::now() + step_time_max / 4);
            } else if !addresses.contains(&reply.leader) {
                addresses.push(reply.leader.clone());
                asked.push(ask(reply.leader));
            }
        }
        None
    }
}
