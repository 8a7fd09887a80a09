//! Replicas of one shard in one process, without threads, sockets or a clock of their own: `tests/sim` loses, delays and
//! repeats what they send to each other, and takes their power away.

mod home;
mod wires;

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use bytes::Bytes;
use openraft::ChangeMembers;
use prkdb_driver::{DriverParts, FlushMode, Inline, NoReserve};
use prkdb_storage::{
    Shard,
    dir::ReplicaDir,
    sequencer::{Sequencer, SequencerLimits, WriteRequest},
};
use prkdb_types::ErrorCode;
use tokio::{
    sync::{oneshot, watch},
    task::AbortHandle,
};
use tokio_util::sync::CancellationToken;

use self::wires::Ends;
pub use self::{
    home::{DATA_DIR, Home, Opened},
    wires::{Fate, Wires},
};
pub use super::replace::Replacement;
use super::{Group, GroupOptions, Leadership, Links};
use crate::{
    core::Submission,
    fatal::{Fatal, ShardObserver},
    log_time::SharedLogTime,
    metrics::Metrics,
    outcome::{Failure, Written},
    proposer::{
        Proposer,
        queue::{self, Flow, QueueSender},
    },
    raft::{
        membership::{Member, OwnReplica},
        runtime,
    },
    shards::recovery::{Found, Open},
};

/// The shard of all replicas: the only one of their nodes.
const SHARD: u32 = 0;
/// The cluster that the shards are opened with.
pub const CLUSTER_ID: [u8; 16] = [5; 16];
const LIMITS: SequencerLimits = SequencerLimits {
    entry_bytes_max: 64 << 10,
    in_flight_bytes_max: 1 << 20,
    in_flight_entries_max: 16,
    index_bytes_max: u64::MAX,
};

/// Seeds all randomness on this thread.
pub fn seed(number: u64) {
    runtime::seed(number);
}

fn member_of(node_id: u64) -> Member {
    Member { node_id, address: format!("node-{node_id}"), ..Member::default() }
}

/// A replica that runs.
#[derive(Debug)]
pub struct Replica {
    /// The id of its node.
    pub id: u64,
    /// Its directory.
    pub dir: ReplicaDir,
    /// It was started to take the place of another replica.
    pub is_successor: bool,
    /// Its log and applied state.
    pub shard: Arc<Shard>,
    group: Arc<Group>,
    queue: QueueSender,
    wires: Arc<Wires>,
    tasks: [AbortHandle; 2],
    /// It sends no more messages.
    is_dead: CancellationToken,
}

impl Replica {
    /// Starts a replica whose node's clock is `ahead_ms` ahead. With the defect `acknowledges_early` its disk says that
    /// it has synced what it has not.
    ///
    /// # Errors
    /// Why consensus does not start.
    #[expect(clippy::too_many_lines, reason = "one thing after the other, each with its parts")]
    pub async fn start(
        wires: &Arc<Wires>,
        (home, ahead_ms): (&Home, i64),
        Opened(found): Opened,
        acknowledges_early: bool,
    ) -> Result<Self, String> {
        let Found { dir, id, filling, log: Open { shard, cut_tail, .. }, .. } = found;
        let (node, life, clock) = (home.node, home.life, Arc::clone(&home.clock));
        let fatal = Fatal::default();
        let metrics = Arc::new(Metrics::new());
        let mut disk = Inline::new(DriverParts {
            number: SHARD,
            shard: Arc::clone(&shard),
            clock: Arc::clone(&clock),
            observer: Arc::new(ShardObserver { shard: SHARD, metrics, fatal: fatal.clone() }),
            reserve: Arc::new(NoReserve),
            mode: FlushMode::Synced,
        });
        let driven = (disk.flusher(), disk.checkpointer());
        let fate = Arc::clone(&wires.fate);
        let flushing = tokio::spawn(async move {
            loop {
                if acknowledges_early {
                    disk.acknowledge_too_early();
                }
                tokio::time::sleep(fate.sync()).await;
                if !disk.run() {
                    return;
                }
            }
        });
        let log_time = match shard.log_time_ms() {
            // At its first start a node gets the time from its peers; at later starts they may be down.
            ..=0 => SharedLogTime::new(clock, Some(ahead_ms)),
            last_ms => SharedLogTime::going_on(clock, last_ms),
        };
        let options = GroupOptions {
            shard: SHARD,
            own: OwnReplica { id, member: member_of(node), cluster_id: CLUSTER_ID },
            log_time: log_time.clone(),
            connections: Arc::default(),
            disk: Arc::clone(&home.disk),
            incoming: dir.incoming(),
            catch_up_bytes: Some(u64::MAX),
            segment_bytes: 0,
            heartbeat: Duration::from_millis(100),
            election_timeout: (Duration::from_millis(500), Duration::from_millis(800)),
            wake: crate::wake::Wake::default(),
            cut_tail,
        };
        let links = Links {
            shard: SHARD,
            cluster_id: CLUSTER_ID,
            connections: Arc::clone(&options.connections),
            transfers: Arc::default(),
            damage: Arc::default(),
            full_followers: Arc::default(),
            published: Arc::default(),
            is_saturated: Arc::default(),
            is_muted: Arc::default(),
            responses: Arc::new(options.responses()),
            members: Arc::default(),
            checkpointer: driven.1.clone(),
        };
        let ends = Ends {
            wires: Arc::clone(wires),
            from: id,
            node,
            life,
            damage: Arc::clone(&links.damage),
        };
        let group = Group::start_over(ends, links, options, Arc::clone(&shard), driven).await;
        let group = Arc::new(group.map_err(|error| error.to_string())?);
        let (queue, writes) = queue::new();
        let proposer = Proposer {
            group: Arc::clone(&group),
            shard: Arc::clone(&shard),
            metadata: Arc::new(ArcSwap::new(Arc::clone(&shard))),
            directory: None,
            limits: LIMITS,
            queue: writes,
            stop: CancellationToken::new(),
            open_term: watch::channel(0).0,
            fatal,
            number: SHARD,
            log_time,
            clock_skew_ms: Arc::default(),
            full_since: None,
        };
        let tasks = [flushing.abort_handle(), tokio::spawn(proposer.run()).abort_handle()];
        wires.running().insert(id, (life, Arc::clone(&group)));
        let is_dead = CancellationToken::new();
        Ok(Self {
            id: node,
            dir,
            is_successor: filling.is_some(),
            shard,
            group,
            queue,
            wires: Arc::clone(wires),
            tasks,
            is_dead,
        })
    }

    /// Makes a new shard of these replicas, all of which run; this one is its first.
    ///
    /// # Errors
    /// Why not.
    pub async fn found(&self, others: &[Arc<Self>]) -> Result<(), String> {
        self.group.initialize().await.map_err(|error| error.to_string())?;
        while !matches!(self.group.leadership(), Leadership::Leading(_)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let members = others.iter().map(|other| (other.group.replica(), member_of(other.id)));
        let voters = others.iter().map(|other| other.group.replica()).collect();
        // Without the guard: the first replicas need not catch up before they vote.
        for change in
            [ChangeMembers::AddNodes(members.collect()), ChangeMembers::AddVoterIds(voters)]
        {
            self.group.raft.change_membership(change, true).await.map_err(|it| it.to_string())?;
        }
        Ok(())
    }

    /// Takes the next step, as the leader, in putting a new replica in the place of its node's old one.
    ///
    /// # Errors
    /// It does not lead.
    pub async fn replace(&self, new: &Self) -> Result<Replacement, String> {
        Ok(self.group.replace(new.id, (new.group.replica(), member_of(new.id))).await?)
    }

    /// Reads the whole log, as the scrubber does; returns whether the replica is damaged.
    pub fn scrub(&self) -> bool {
        let read = self
            .shard
            .read_for_damage(&mut |_| std::ops::ControlFlow::Continue(()), &mut |_, _| {});
        if read.is_some_and(|read| read.damaged > 0) {
            self.group.set_damaged(true);
        }
        self.group.is_damaged()
    }

    /// Returns whether its start has cut a tail that it may have acknowledged.
    pub fn is_in_doubt(&self) -> bool {
        self.group.is_in_doubt()
    }

    /// Lets a damaged replica give its leadership away, or stand for election if `is_needed`.
    pub async fn lead_as_last_resort(&self, is_needed: bool) {
        self.group.set_stands_in(is_needed);
        let mut others = self.group.replicas();
        others.retain(|it| it.is_voter && it.member.node_id != self.id && self.group.is_near(it));
        if let Some(next) =
            others.iter().max_by_key(|it| it.matched).filter(|_| self.group.is_damaged())
        {
            let _stopped = self.group.hand_over(next.id).await;
        }
    }

    /// Starts a transfer of its leadership.
    ///
    /// # Errors
    /// Consensus has stopped.
    pub async fn transfer_to(&self, next: &Self) -> Result<(), String> {
        self.group.hand_over(next.group.replica()).await
    }

    /// Returns the term that it leads in.
    pub fn leads_in(&self) -> Option<u64> {
        match self.group.leadership() {
            Leadership::Leading(term) | Leadership::Unconfirmed(term) => Some(term),
            Leadership::Following | Leadership::Stopped => None,
        }
    }

    /// Returns why consensus stopped by itself, if it did.
    pub fn stopped(&self) -> Option<String> {
        self.group.stopped().map(|error| error.to_string())
    }

    /// Lets it decide and replicate a write.
    ///
    /// # Errors
    /// As a node answers its clients.
    pub async fn write(&self, request: WriteRequest) -> Result<Written, Failure> {
        let (answer, answered) = oneshot::channel();
        let reply = Box::new(move |result| {
            // The caller has stopped waiting.
            let _sent = answer.send(result);
        });
        let write = Submission {
            routes: Vec::new(),
            may_arrive_again: request.producer().is_some(),
            refusal: None,
            request,
            from: Flow::Node,
            bytes: 0,
            term: None,
            deadline: None,
            reply,
        };
        if self.queue.push(write).is_err() {
            return Err(Failure::new(ErrorCode::NoLeader, "nobody takes writes"));
        }
        let died = || Err(Failure::unknown("the replica died"));
        tokio::select! {
            answer = answered => answer.unwrap_or_else(|_| died()),
            () = self.is_dead.cancelled() => died(),
        }
    }

    /// Proposes a write whose predecessor never comes: consensus may refuse an entry and take the next one. No replica
    /// may apply it.
    pub async fn propose_void(&self, request: &WriteRequest) {
        let Some(term) = self.leads_in() else { return };
        // Whatever is in progress does not lead up to it.
        let last = self.shard.last_sequence(term) + 2 * LIMITS.in_flight_entries_max as u64;
        let mut sequencer = Sequencer::reopen(term, last, LIMITS);
        self.shard.decide(&mut sequencer, request, self.shard.log_time_ms());
        if let Some(write) = sequencer.take_entry() {
            self.group.propose(term, write, Box::new(|_| ())).await;
        }
    }

    /// Reads a key. With the defect `unconfirmed` it does not ask whether it still leads.
    ///
    /// # Errors
    /// No majority confirms that it leads, or an error of the disk.
    pub async fn read(
        &self,
        (collection, key): (u32, &[u8]),
        unconfirmed: bool,
    ) -> Result<Option<Bytes>, String> {
        if self.leads_in().is_none() {
            return Err("it does not lead".to_owned());
        }
        if !unconfirmed {
            self.group.read_barrier().await?;
        }
        let found = self.shard.get(collection, key).map_err(|error| error.to_string())?;
        Ok(found.map(|found| found.value))
    }

    /// Kills the replica: it writes and sends nothing from now on.
    pub fn kill(&self) {
        self.wires.running().remove(&self.group.replica());
        self.is_dead.cancel();
        for task in &self.tasks {
            task.abort();
        }
        // Its remaining work has no visible effect.
        let group = Arc::clone(&self.group);
        tokio::spawn(async move { group.shutdown().await });
    }
}
