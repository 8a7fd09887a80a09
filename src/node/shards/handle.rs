//! The handle of a shard, for services and background tasks.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use prkdb_driver::{Checkpointer, NoCheckpoint, Sweeper, signal::lock};
use prkdb_storage::{
    Shard, ShardCopy,
    dir::ReplicaDir,
    kv::{catalog::CONTROL_PARTITION, lineage::Settlement},
};
use prkdb_types::ErrorCode;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{Finding, blocked::Blockage, stalls::Stalls};
use crate::{
    Node,
    append_notifier::{AppendNotifier, Subscriber},
    log_time::SharedLogTime,
    outcome::Failure,
    proposer::queue::QueueSender,
    raft::{Group, Leadership, Replica},
    timeouts::PeerTimeout,
    wake::Wake,
};

const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long readers wait at a node that knows no leader.
const LEADERLESS_MAX: PeerTimeout = PeerTimeout::from_secs(2);

/// A shard of this node.
#[derive(Debug)]
pub struct ShardHandle {
    /// Its number.
    pub number: u32,
    /// Its log and applied state.
    pub shard: Arc<Shard>,
    pub(crate) dir: ReplicaDir,
    /// Set if the replica was new at its start: what was wrong with the old one.
    pub(crate) begun_for: Option<Finding>,
    pub(super) damage: Mutex<ShardDamage>,
    /// The refusal of reads while a sound replica can serve them in place of this damaged one.
    pub(crate) redirect: ArcSwapOption<Failure>,
    /// The refusal of reads while the node has stepped aside.
    pub(super) aside: ArcSwapOption<Failure>,
    pub(crate) group: Arc<Group>,
    pub(crate) queue: QueueSender,
    /// The term its sequencer is open in; 0 = closed.
    pub(crate) open_term: watch::Receiver<u64>,
    pub(crate) checkpointer: Checkpointer,
    pub(crate) sweeper: Sweeper,
    /// Since when its periodic sweep is incomplete, and why.
    pub(crate) incomplete_sweep: Mutex<Option<(Instant, String)>>,
    /// By child of a split, the withdrawals that wait for the end of the compaction lag.
    pub(crate) settlements: Mutex<BTreeMap<u32, Arc<Settlement>>>,
    /// The time of its log.
    pub(crate) log_time: SharedLogTime,
    /// How far the wall clock is ahead of the log's time, where it is not followed.
    pub(crate) clock_skew_ms: Arc<AtomicI64>,
    /// Whether this node has known no leader for longer than an election takes.
    pub(super) is_leaderless: AtomicBool,
    pub(super) is_blocked: AtomicBool,
    /// The id of a leader whose replica has been gone for a while; else 0. Without a majority, no election replaces it.
    pub(crate) vanished_leader: AtomicU64,
    /// The term and the target node of the last handover that was logged.
    pub(crate) last_handover: Mutex<Option<(u64, u64)>>,
    /// The voters that make no progress while this replica leads.
    pub(crate) stalls: Mutex<Stalls>,
    /// Weak, so that a request which still has this handle does not keep the directory locked.
    pub(super) directory: std::sync::Weak<prkdb_storage::dir::DataDir>,
    /// Cancelled when the shard stops.
    pub(super) stop: CancellationToken,
}

impl ShardHandle {
    /// Returns once there is a checkpoint of everything that is applied.
    ///
    /// # Errors
    /// The checkpoint could not be written, for example for lack of space.
    pub async fn checkpoint(&self) -> Result<(), Failure> {
        if self.checkpoint_if_room().await? { Ok(()) } else { Err(self.no_room_for_checkpoint()) }
    }

    /// As [`ShardHandle::checkpoint`], but returns `false` if the disk has no room for it.
    ///
    /// # Errors
    /// The checkpoint could not be written for another reason.
    pub async fn checkpoint_if_room(&self) -> Result<bool, Failure> {
        match self.checkpointer.ask().await {
            Ok(Ok(())) => Ok(true),
            Ok(Err(NoCheckpoint::NoRoom)) => Ok(false),
            Ok(Err(why)) => Err(self.no_checkpoint(&why)),
            Err(_) => Err(self.no_checkpoint(&"the node is stopping")),
        }
    }

    /// Returns a copy of everything that is applied, without writing to the disk.
    ///
    /// # Errors
    /// The key index is too large for that; errors of the disk.
    pub async fn copy_in_memory(&self) -> Result<ShardCopy, Failure> {
        let copied = self.checkpointer.run(Shard::copy_in_memory).await;
        let copy = copied.map_err(|_| self.no_checkpoint(&"the node is stopping"))??;
        copy.ok_or_else(|| self.no_room_for_checkpoint())
    }

    fn no_checkpoint(&self, reason: &dyn fmt::Display) -> Failure {
        Failure::new(
            ErrorCode::Internal,
            format!("no checkpoint of shard {}: {reason}", self.number),
        )
    }

    fn no_room_for_checkpoint(&self) -> Failure {
        self.no_checkpoint(&NoCheckpoint::NoRoom)
            .with_hint("free space on the disk of the data directory")
    }

    /// Adds the state of this replica's disk to its response to the leader.
    pub(crate) fn report_space(&self, reply: &mut prkdb_proto::v1::AppendReply) {
        reply.disk_is_full = self.shard.disk_is_full();
        reply.has_spare_room =
            reply.disk_is_full && self.shard.has_spare_room(self.directory.upgrade().as_deref());
    }

    /// Returns whether damage was found in this replica.
    pub fn is_damaged(&self) -> bool {
        self.group.is_damaged()
    }

    /// Refuses a reader that would wait here in vain: the shard has stopped, or has had no leader for a while. The
    /// reader's client then tries another node.
    pub(crate) fn check_running(&self) -> Result<(), Failure> {
        if self.stop.is_cancelled() {
            return Err(super::not_here(self.number));
        }
        self.check_not_aside()?;
        if self.is_leaderless.load(Ordering::Relaxed) {
            return Err(Failure::new(
                ErrorCode::NoLeader,
                format!("shard {} has no leader that this node can reach", self.number),
            ));
        }
        Ok(())
    }

    /// Sets the refusal with which a node that has stepped aside sends readers away, and wakes those that wait.
    pub(crate) fn set_aside(&self, refusal: Option<Failure>) {
        let is_aside = refusal.is_some();
        if self.aside.swap(refusal.map(Arc::new)).is_none() && is_aside {
            self.append_notifier().changed();
        }
    }

    fn check_not_aside(&self) -> Result<(), Failure> {
        self.aside.load().as_deref().map_or(Ok(()), |refusal| Err(refusal.clone()))
    }

    /// Notes when the shard has had no leader for a while, and wakes its readers. Also keeps the shard within the
    /// node's budget, and checks the progress of its voters. Runs until the shard stops.
    pub(super) async fn watch_leader(self: Arc<Self>, node: Arc<Node>) {
        let (mut last_seen, mut last_there) = (Instant::now(), Instant::now());
        let (mut was_full, mut blockage) = (false, Blockage::default());
        while self.stop.run_until_cancelled(sleep(LEADER_CHECK_INTERVAL)).await.is_some() {
            self.shard.fit_into_budget();
            // The storage cannot wake the task that gives the leaderships away.
            let is_full = self.shard.disk_is_full();
            if std::mem::replace(&mut was_full, is_full) != is_full {
                node.wake.all();
            }
            let applied = self.shard.revision();
            let is_blocked = blockage.check(is_full, applied, self.group.last_index());
            self.is_blocked.store(is_blocked && !self.shard.lacks_files(), Ordering::Relaxed);
            self.check_stalls(&node, applied, is_full);
            // A report may be older than the replica.
            let vanished = node.cluster().vanished_leader(&self);
            if vanished.is_none() {
                last_there = Instant::now();
            }
            let vanished =
                vanished.filter(|_| last_there.elapsed() > node.timeouts().of(LEADERLESS_MAX));
            self.vanished_leader.store(vanished.unwrap_or(0), Ordering::Relaxed);
            if node.leader_of_shard(self.number).is_some() {
                last_seen = Instant::now();
            }
            let is_leaderless = last_seen.elapsed() > node.timeouts().of(LEADERLESS_MAX);
            if !self.is_leaderless.swap(is_leaderless, Ordering::Relaxed) && is_leaderless {
                self.append_notifier().changed();
            }
        }
    }

    /// Records the progress of the voters.
    fn check_stalls(&self, node: &Node, applied: u64, is_full: bool) {
        let replicas = if self.leads_group() { self.replicas() } else { Vec::new() };
        let (followers, own): (Vec<_>, Vec<_>) =
            replicas.into_iter().partition(|it| node.is_other(&it.member));
        // A full disk has its own report and transfer.
        let leader = own.iter().find(|it| it.id == self.group.replica() && !is_full);
        let appended = self.group.last_index();
        let runs = |it: &Replica| node.peers().runs(it.member.node_id, self.number, it.id);
        let mut stalls = lock(&self.stalls);
        stalls.check(&followers, applied, runs);
        stalls.check_leader(leader, &followers, appended);
    }

    /// Wakes the node's tasks when the shard's leader or members change, or the catalogue. Runs until the shard stops.
    ///
    /// It must run on the shard's executor: Raft reports a change before it publishes the state that tasks read.
    pub(super) async fn wake_tasks(self: Arc<Self>, wake: Wake) {
        let (mut servers, mut leading) = (self.group.watch(), self.leading());
        let (commands, mut catalog) = (Arc::new(Subscriber::default()), None);
        // A listener in a data shard would make each of its writes take a lock.
        let _listener = (self.number == 0)
            .then(|| self.append_notifier().listen(vec![CONTROL_PARTITION], &commands));
        // Covers the changes before these subscriptions.
        wake.all();
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                Ok(()) = servers.server_changed() => {}
                Ok(()) = leading.changed() => {}
                () = commands.wait() => {
                    commands.take();
                    let now = self.shard.catalog();
                    if catalog.replace(Arc::clone(&now)).is_some_and(|it| Arc::ptr_eq(&it, &now)) {
                        continue;
                    }
                }
            }
            wake.all();
        }
    }

    /// Returns the shard's time now. That of its last entry stands still while nothing is written.
    pub(crate) fn now_ms(&self) -> i64 {
        self.log_time.now().ms.max(self.shard.log_time_ms())
    }

    /// Returns whether consensus has this replica as the leader; it may not take writes yet.
    pub(crate) fn leads_group(&self) -> bool {
        matches!(self.group.leadership(), Leadership::Leading(_))
    }

    /// Returns one replica of each node. During a repair, that is the one with the vote.
    pub fn replicas(&self) -> Vec<Replica> {
        Replica::one_per_node(&self.group.replicas())
    }

    /// As [`Group::is_near`].
    pub(crate) fn is_near(&self, replica: &Replica) -> bool {
        self.group.is_near(replica)
    }

    /// Returns the damage found so far in the log.
    pub fn damage(&self) -> ShardDamage {
        lock(&self.damage).clone()
    }

    /// Sets the damage that is known.
    pub(crate) fn set_damage(&self, damage: ShardDamage) {
        let mut known = lock(&self.damage);
        self.group.set_damaged(damage.places > 0);
        *known = damage;
    }

    /// Notes a damaged place, unless one is known; returns whether it is the first.
    pub(crate) fn note_damage(&self, what: impl FnOnce() -> String) -> bool {
        let mut known = lock(&self.damage);
        let is_first = known.places == 0;
        if is_first {
            *known = ShardDamage { places: 1, first: what() };
            self.group.set_damaged(true);
        }
        is_first
    }

    /// Returns whether this replica has stopped for good.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Returns whether this replica leads without a majority.
    pub fn lacks_quorum(&self) -> bool {
        self.group.lacks_quorum()
    }

    /// Returns whether this replica has had no disk space for its next entry for some seconds.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed)
    }

    /// Returns whether this replica is drained.
    pub fn is_drained(&self) -> bool {
        self.group.is_drained()
    }

    /// Returns the shard's current term: each election raises it.
    pub fn current_term(&self) -> u64 {
        self.group.term()
    }

    /// Returns whether this replica takes writes.
    pub fn is_leading(&self) -> bool {
        *self.open_term.borrow() != 0
    }

    /// Returns the term it takes writes in; 0 if it does not.
    pub fn term(&self) -> u64 {
        *self.open_term.borrow()
    }

    /// Returns a watch of the term it takes writes in.
    pub(crate) fn leading(&self) -> watch::Receiver<u64> {
        self.open_term.clone()
    }

    /// Returns how many milliseconds the wall clock was ahead of the log's time at the last write;
    /// 0 if within the tolerance.
    pub fn clock_skew_ms(&self) -> i64 {
        self.clock_skew_ms.load(Ordering::Relaxed)
    }

    /// Returns how many records a partition gets in a second.
    pub fn write_rate(&self, partition: u32) -> u64 {
        self.shard.write_rate(partition, self.log_time.now().ms)
    }

    /// Returns how many committed entries are not applied.
    pub fn lag(&self) -> u64 {
        self.group.lag()
    }

    /// Returns the notifier for new records.
    pub fn append_notifier(&self) -> &Arc<AppendNotifier> {
        self.group.append_notifier()
    }

    /// Waits until a read sees every write acknowledged before the call.
    ///
    /// A shard with one voter acknowledges only applied writes, so its applied state has all of them.
    ///
    /// # Errors
    /// [`ErrorCode::NoLeader`]; [`ErrorCode::NotLeader`] if this replica is damaged and the leader is not, or if this node
    /// has stepped aside.
    pub async fn read_barrier(&self) -> Result<(), Failure> {
        self.check_not_aside()?;
        if self.group.is_damaged()
            && let Some(redirect) = self.redirect.load_full()
        {
            return Err(Failure::clone(&redirect));
        }
        self.group.read_barrier().await.map_err(|reason| {
            Failure::new(ErrorCode::NoLeader, format!("shard {}: {reason}", self.number))
        })
    }
}

/// The damage in a shard's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardDamage {
    /// How many places.
    pub places: u64,
    /// The first of them, in words.
    pub first: String,
}
