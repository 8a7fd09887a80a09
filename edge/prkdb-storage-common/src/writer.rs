//! The thread that writes. Batches that wait at the same time share one commit of the engine.

use std::{collections::BTreeMap, thread};

use bytes::Bytes;
use prkdb_types::adapter::{AdapterError, AdapterInfo, Applied, Revision, WriteBatch};
use tokio::sync::{mpsc, oneshot};

use crate::{
    failed,
    history::{History, Hold, Holds},
};

/// More callers wait until the queue has room.
const QUEUED_BATCHES_MAX: usize = 1024;

/// The changes of one commit of the engine: the next value of each key, or `None` to remove it.
pub type Group = BTreeMap<Bytes, Option<Bytes>>;

type Outcome = Result<Applied, AdapterError>;
type Request = (WriteBatch, oneshot::Sender<Outcome>);

/// The writing side of a store.
pub trait Engine: Send + 'static {
    /// Locks out other writers until the commit, and returns the stored revision.
    ///
    /// # Errors
    /// The waiting batches get the error. Later ones try again.
    fn begin(&mut self) -> Result<Revision, AdapterError>;

    /// Stores the changes with their revision, atomically and durably. The group may be empty.
    ///
    /// # Errors
    /// All later batches get the error too: a failed sync must not be repeated.
    fn commit(&mut self, group: Group, revision: Revision) -> Result<(), AdapterError>;

    /// Frees what only snapshots before a revision needed.
    fn forget(&mut self, _oldest: Revision) {}
}

/// Applies batches to an engine. Dropping it finishes the queued batches and closes the engine.
#[derive(Debug)]
pub struct Writer {
    info: AdapterInfo,
    holds: Holds,
    running: Option<(mpsc::Sender<Request>, thread::JoinHandle<()>)>,
}

impl Writer {
    /// Starts the thread, for an engine that is at `revision`.
    ///
    /// # Errors
    /// [`AdapterError::Failed`] if the thread cannot be started.
    pub fn start(
        info: AdapterInfo,
        engine: impl Engine,
        revision: Revision,
    ) -> Result<Self, AdapterError> {
        let holds = Holds::new(revision);
        let (queue, requests) = mpsc::channel(QUEUED_BATCHES_MAX);
        let worker =
            Worker { engine, history: History::at(revision), holds: holds.clone(), failure: None };
        let thread =
            thread::Builder::new().name(info.name.to_owned()).spawn(|| worker.run(requests));
        Ok(Self { info, holds, running: Some((queue, thread.map_err(failed)?)) })
    }

    /// Returns a hold for a new snapshot. Take it before the first read.
    pub fn hold(&self) -> Hold {
        self.holds.hold()
    }

    /// Applies a batch, and returns when it is durable.
    ///
    /// # Errors
    /// Those of `StorageAdapter::apply`.
    pub async fn apply(&self, batch: WriteBatch) -> Outcome {
        batch.check(&self.info)?;
        let stopped = || failed("the writer thread has stopped: open the storage again");
        let (queue, _) = self.running.as_ref().ok_or_else(stopped)?;
        let (reply, outcome) = oneshot::channel();
        let applied = async {
            queue.send((batch, reply)).await.map_err(|_| stopped())?;
            outcome.await.map_err(|_| stopped())?
        };
        // A caller may block on this future inside a task, where tokio would never refill the task's budget.
        tokio::task::coop::unconstrained(applied).await
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Some((queue, thread)) = self.running.take() {
            drop(queue);
            // A waker that the thread calls may own the last handle of the storage.
            if thread.thread().id() != thread::current().id() {
                drop(thread.join());
            }
        }
    }
}

struct Worker<E> {
    engine: E,
    history: History,
    holds: Holds,
    failure: Option<AdapterError>,
}

impl<E: Engine> Worker<E> {
    fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        let mut waiting = Vec::new();
        while requests.blocking_recv_many(&mut waiting, QUEUED_BATCHES_MAX) > 0 {
            let (batches, replies): (Vec<_>, Vec<_>) = waiting.drain(..).unzip();
            let outcomes =
                self.write(batches).unwrap_or_else(|error| vec![Err(error); replies.len()]);
            for (reply, outcome) in replies.into_iter().zip(outcomes) {
                drop(reply.send(outcome));
            }
        }
    }

    fn write(&mut self, batches: Vec<WriteBatch>) -> Result<Vec<Outcome>, AdapterError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let stored = self.engine.begin()?;
        if stored != self.history.revision {
            // Another process has written keys that this one does not know.
            self.history = History::at(stored);
        }
        let mut group = Group::new();
        let accept = |batch: WriteBatch| {
            let revision = self.history.accept(&batch)?;
            group.extend(batch.changes.into_iter().map(|change| (change.key, change.value)));
            Ok(Applied { revision })
        };
        let outcomes = batches.into_iter().map(accept).collect();
        let committed = self.engine.commit(group, self.history.revision);
        committed.inspect_err(|error| self.failure = Some(error.clone()))?;
        let oldest = self.holds.publish(self.history.revision);
        self.history.forget(oldest);
        self.engine.forget(oldest);
        Ok(outcomes)
    }
}
