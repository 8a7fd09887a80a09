//! The handle of a shard, for services and background tasks.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use prkdb_driver::{Checkpointer, NoCheckpoint};
use prkdb_storage::Shard;
use prkdb_types::ErrorCode;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use crate::{
    Node,
    append_notifier::AppendNotifier,
    log_time::SharedLogTime,
    outcome::Failure,
    proposer::queue::QueueSender,
    raft::{Group, Leadership, Replica},
};

/// Largest lag at which a replica counts as caught up.
const LAG_ENTRIES_MAX: u64 = 1000;
const LAG_BYTES_MAX: u64 = 32 << 20;

const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long readers wait at a node that knows no leader.
const LEADERLESS_MAX: Duration = Duration::from_secs(2);

/// A shard of this node.
#[derive(Debug)]
pub struct ShardHandle {
    /// Its number.
    pub number: u32,
    /// Its log and applied state.
    pub shard: Arc<Shard>,
    pub(crate) group: Arc<Group>,
    pub(crate) queue: QueueSender,
    /// The term its sequencer is open in; 0 = closed.
    pub(crate) open_term: watch::Receiver<u64>,
    pub(crate) checkpointer: Checkpointer,
    /// The time of its log.
    pub(crate) log_time: SharedLogTime,
    /// How far the wall clock is ahead of the log's time, where it is not followed.
    pub(crate) clock_skew_ms: Arc<AtomicI64>,
    /// Whether this node has known no leader for longer than an election takes.
    pub(super) is_leaderless: AtomicBool,
    /// Cancelled when the shard stops.
    pub(super) stop: CancellationToken,
}

impl ShardHandle {
    /// Returns once there is a checkpoint of everything that is applied.
    ///
    /// # Errors
    /// The checkpoint could not be written, for example for lack of space.
    pub async fn checkpoint(&self) -> Result<(), Failure> {
        let failed = |reason: &dyn fmt::Display| {
            let message = format!("no checkpoint of shard {}: {reason}", self.number);
            Failure::new(ErrorCode::Internal, message)
        };
        match self.checkpointer.ask().await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(why @ NoCheckpoint::NoRoom)) => {
                Err(failed(&why).with_hint("free space on the disk of the data directory"))
            }
            Ok(Err(why)) => Err(failed(&why)),
            Err(_) => Err(failed(&"the node is stopping")),
        }
    }

    /// Refuses a reader that would wait here in vain: the shard has stopped, or has had no leader for a while. The
    /// reader's client then tries another node.
    pub(crate) fn check_running(&self) -> Result<(), Failure> {
        if self.stop.is_cancelled() {
            return Err(super::not_here(self.number));
        }
        if self.is_leaderless.load(Ordering::Relaxed) {
            return Err(Failure::new(
                ErrorCode::NoLeader,
                format!("shard {} has no leader that this node reaches", self.number),
            ));
        }
        Ok(())
    }

    /// Notes when the shard has had no leader for a while, and wakes its readers. Runs until the shard stops.
    pub(super) async fn watch_leader(self: Arc<Self>, node: Arc<Node>) {
        let mut last_seen = Instant::now();
        while self.stop.run_until_cancelled(sleep(LEADER_CHECK_INTERVAL)).await.is_some() {
            if node.leader_of_shard(self.number).is_some() {
                last_seen = Instant::now();
            }
            let is_leaderless = last_seen.elapsed() > LEADERLESS_MAX;
            if !self.is_leaderless.swap(is_leaderless, Ordering::Relaxed) && is_leaderless {
                self.append_notifier().changed();
            }
        }
    }

    /// Returns whether consensus has this replica as the leader; it may not take writes yet.
    pub(crate) fn leads_group(&self) -> bool {
        matches!(self.group.leadership(), Leadership::Leading(_))
    }

    /// Returns the replicas.
    pub fn replicas(&self) -> Vec<Replica> {
        self.group.replicas()
    }

    /// Returns whether a replica has nearly caught up: as a voter or leader, a lagging replica would delay every write
    /// until it has. Only the leader knows.
    pub(crate) fn is_near(&self, replica: &Replica) -> bool {
        replica.matched.is_some_and(|matched| {
            matched + LAG_ENTRIES_MAX >= self.group.last_index()
                && self.shard.bytes_after(matched).is_some_and(|bytes| bytes <= LAG_BYTES_MAX)
        })
    }

    /// Returns whether this replica leads without a majority.
    pub fn lacks_quorum(&self) -> bool {
        self.group.lacks_quorum()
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
    /// [`ErrorCode::NoLeader`].
    pub async fn read_barrier(&self) -> Result<(), Failure> {
        self.group.read_barrier().await.map_err(|reason| {
            Failure::new(ErrorCode::NoLeader, format!("shard {}: {reason}", self.number))
        })
    }
}
