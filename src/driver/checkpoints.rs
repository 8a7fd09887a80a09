//! The thread that takes a shard's checkpoints, when due and on request. It also runs work that
//! must not overlap a checkpoint.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use prkdb_storage::{CheckpointDone, CheckpointJob, Shard, StorageError};
use tokio::sync::oneshot;
use tracing::{debug, warn};

use super::{
    activities::Activity,
    room,
    signal::{Wake, lock},
    threads::Shared,
};

/// Interval of attempts at a checkpoint that frees space. On a full disk no write comes that would cause one.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Why a checkpoint was not taken.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NoCheckpoint {
    /// The disk is too full.
    #[error("there is not enough free disk space for it")]
    NoRoom,
    /// None may be taken now.
    #[error("{0}")]
    NotNow(&'static str),
    /// The checkpoint could not be written.
    #[error("{0}")]
    Failed(#[source] Arc<StorageError>),
}

/// A request for a checkpoint.
pub(super) struct Asked {
    /// The entry that the checkpoint must include.
    applied: Option<u64>,
    may_use_reserve: bool,
    done: oneshot::Sender<Result<(), NoCheckpoint>>,
}

/// Work that is done between two checkpoints.
type Work = Box<dyn FnOnce(&Shard) + Send>;

/// Requests to the thread. None are accepted once it has ended.
#[derive(Default)]
pub(super) struct Orders {
    asked: Vec<Asked>,
    works: VecDeque<Work>,
    has_ended: bool,
}

impl Orders {
    /// Returns whether a checkpoint is requested.
    pub(super) fn is_asked(&self) -> bool {
        !self.asked.is_empty()
    }
}

/// A handle to a shard's checkpoints.
#[derive(Clone, Debug)]
pub struct Checkpointer(Arc<Shared>);

impl Checkpointer {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self(Arc::clone(shared))
    }

    /// Wakes the thread to check whether a checkpoint is due.
    pub fn wake(&self) {
        self.0.checkpoint.wake();
    }

    /// Wakes the thread that prepares segments.
    pub(super) fn wake_preparer(&self) {
        self.0.prepare.wake();
    }

    /// Runs work that frees space but needs `needed_bytes` first. On a full disk it borrows the reserve.
    pub(super) fn with_room<T>(&self, needed_bytes: u64, work: impl FnOnce() -> T) -> T {
        room::with_room(&self.0, needed_bytes, work)
    }

    /// Requests a checkpoint of everything applied so far. The receiver gets no result if the
    /// thread ends first.
    pub fn ask(&self) -> oneshot::Receiver<Result<(), NoCheckpoint>> {
        self.request(false)
    }

    /// As [`Checkpointer::ask`], but borrows the reserve on a full disk. Full nodes can be replaced only if a new replica
    /// gets a checkpoint.
    pub fn ask_for_new_replica(&self) -> oneshot::Receiver<Result<(), NoCheckpoint>> {
        self.request(true)
    }

    fn request(&self, may_use_reserve: bool) -> oneshot::Receiver<Result<(), NoCheckpoint>> {
        let (done, answer) = oneshot::channel();
        let applied = self.0.shard.applied().0.map(|id| id.index);
        self.order(|orders| orders.asked.push(Asked { applied, may_use_reserve, done }));
        answer
    }

    /// Runs work between two checkpoints. The receiver gets no result if the thread ends first.
    pub fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shard) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (done, answer) = oneshot::channel();
        let work: Work = Box::new(move |shard| {
            // The caller may have been cancelled.
            let _sent = done.send(work(shard));
        });
        self.order(|orders| orders.works.push_back(work));
        answer
    }

    fn order(&self, give: impl FnOnce(&mut Orders)) {
        let mut orders = lock(&self.0.orders);
        if !orders.has_ended {
            give(&mut orders);
            drop(orders);
            self.0.checkpoint.wake();
        }
    }
}

/// Takes checkpoints. Without one the next start reads more.
pub(super) fn run(shared: &Shared) {
    let mut failed_at = None;
    while shared.checkpoint.wait(None) != Wake::Stop {
        let now = shared.clock.monotonic();
        if failed_at.take_if(|at| now.saturating_sub(*at) >= RETRY_INTERVAL).is_some() {
            shared.shard.retry_checkpoint();
        }
        loop {
            let work = lock(&shared.orders).works.pop_front();
            let Some(work) = work else { break };
            shared.activities().run(Activity::Snapshot, || work(&shared.shard));
        }
        let asked = std::mem::take(&mut lock(&shared.orders).asked);
        let job = if asked.is_empty() {
            shared.shard.next_checkpoint()
        } else if asked.iter().any(|one| one.may_use_reserve) {
            shared.shard.checkpoint_now().map(CheckpointJob::even_if_full)
        } else {
            shared.shard.checkpoint_now()
        };
        let taken = job.map_or(Ok(()), |job| take(shared, job));
        if taken.is_err() {
            failed_at = Some(shared.clock.monotonic());
        }
        for one in asked {
            answer(shared, one, &taken);
        }
    }
    end(shared);
}

/// Refuses new requests and drops the pending ones, which wakes their callers.
pub(super) fn end(shared: &Shared) {
    let mut orders = lock(&shared.orders);
    orders.has_ended = true;
    let left = (std::mem::take(&mut orders.asked), std::mem::take(&mut orders.works));
    // Not under the lock.
    drop(orders);
    drop(left);
}

/// Answers a request, or postpones it until the applied entries are synced.
fn answer(shared: &Shared, one: Asked, taken: &Result<(), NoCheckpoint>) {
    let last = shared.shard.last_checkpoint().map(|(last, _)| last.index);
    let answer = if last >= one.applied {
        Ok(())
    } else if let Err(why) = taken {
        // The clone counts a reference.
        Err(why.clone())
    } else if let Some(why) = shared.shard.takes_no_checkpoint() {
        Err(NoCheckpoint::NotNow(why))
    } else {
        let mut orders = lock(&shared.orders);
        if !orders.has_ended {
            orders.asked.push(one);
        }
        return;
    };
    // The caller may have been cancelled.
    let _sent = one.done.send(answer);
}

fn take(shared: &Shared, job: CheckpointJob) -> Result<(), NoCheckpoint> {
    let (index, started) = (job.applied().index, shared.clock.monotonic());
    debug!(shard = shared.number, index, "checkpoint");
    let activities = shared.activities();
    let (finished, result) =
        activities.run(Activity::Checkpoint, || match job.bytes_to_free_space() {
            Some(bytes) => room::with_room(shared, bytes, || job.run()),
            None => job.run(),
        });
    let took = shared.clock.monotonic().saturating_sub(started);
    let deleting = finished.removes_files().then(|| activities.begin(Activity::Deleting));
    shared.shard.checkpointed(finished, &result);
    drop(deleting);
    match result {
        Ok(CheckpointDone::Written { bytes }) => {
            let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
            debug!(shard = shared.number, index, bytes, ms, "checkpoint written");
            shared.observer.checkpointed(bytes, took);
            Ok(())
        }
        Ok(CheckpointDone::NoRoom) => {
            warn!(shard = shared.number, index, "not enough free disk space for a checkpoint");
            Err(NoCheckpoint::NoRoom)
        }
        Err(error) => {
            warn!(shard = shared.number, index, %error, "checkpoint not written");
            Err(NoCheckpoint::Failed(Arc::new(error)))
        }
    }
}
