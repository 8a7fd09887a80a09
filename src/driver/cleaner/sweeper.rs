//! Runs the steps of sweeps on the cleaner's thread, between its usual cleanings.

use std::sync::{
    Arc, Mutex,
    mpsc::{self, Receiver, Sender},
};

use prkdb_storage::{CleanStep, Obstacle, PASS_KEYS_MAX, Shard, Sweep, SweepStep};
use tokio::sync::oneshot;

use super::{CleanerParts, Stopped};
use crate::signal::lock;

/// Work for the cleaner's thread.
pub(super) type Order = Box<dyn FnOnce(&CleanerParts, &Receiver<()>) -> Result<(), Stopped> + Send>;

/// A handle to the cleaner of a shard. Its receivers get no result if the cleaner ends first.
#[derive(Clone, Debug)]
pub struct Sweeper(Sender<Order>);

/// The result of one step of a sweep.
#[derive(Debug)]
pub enum Swept {
    /// The step has made progress.
    Worked,
    /// Other work of the shard comes first, and will end by itself.
    Busy,
    /// The purge mark cannot move, for this reason.
    NotPurged(String),
    /// A segment could not be written, for this reason.
    Failed(String),
    /// The sweep cannot continue at present.
    Waits(Obstacle),
    /// Only the checkpoint remains.
    Done,
}

impl Sweeper {
    pub(super) fn new() -> (Self, Receiver<Order>) {
        let (sender, orders) = mpsc::channel();
        (Self(sender), orders)
    }

    pub(super) fn wake(&self) {
        drop(self.run(|_| {}));
    }

    /// Runs work that may read from the disk.
    pub fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shard) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        self.order(|parts, _| {
            parts.prepare();
            Ok(work(&parts.shard))
        })
    }

    /// As [`Shard::seal`], and has the next segment prepared.
    pub fn seal(&self) -> oneshot::Receiver<Result<u64, Obstacle>> {
        self.order(|parts, _| {
            let boundary = parts.shard.seal();
            parts.checkpointer.wake_preparer();
            Ok(boundary)
        })
    }

    /// Takes one step of a sweep.
    pub fn step(&self, sweep: &Arc<Mutex<Sweep>>) -> oneshot::Receiver<Swept> {
        let sweep = Arc::clone(sweep);
        self.order(move |parts, stop| {
            parts.prepare();
            parts.sweep(&mut lock(&sweep), stop)
        })
    }

    fn order<T: Send + 'static>(
        &self,
        work: impl FnOnce(&CleanerParts, &Receiver<()>) -> Result<T, Stopped> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (done, result) = oneshot::channel();
        // A cleaner that has ended drops the order, which ends the receiver.
        let _sent = self.0.send(Box::new(move |parts, stop| {
            // The caller may have been cancelled.
            let _sent = done.send(work(parts, stop)?);
            Ok(())
        }));
        result
    }
}

impl CleanerParts {
    fn sweep(&self, sweep: &mut Sweep, stop: &Receiver<()>) -> Result<Swept, Stopped> {
        let started = self.clock.monotonic();
        let mut next = |may_purge| {
            self.paced(stop, |pace| self.shard.sweep(sweep, may_purge, PASS_KEYS_MAX, pace))
        };
        let job = match next(true)? {
            SweepStep::Marked(marked) => {
                self.report(&marked, started);
                return Ok(Swept::Worked);
            }
            SweepStep::Clean(CleanStep::Purge(up_to)) => {
                let Err(reason) = self.purge.purge(up_to) else { return Ok(Swept::Worked) };
                match next(false)? {
                    SweepStep::Clean(CleanStep::Clean(earlier)) => earlier,
                    _ => return Ok(Swept::NotPurged(reason)),
                }
            }
            SweepStep::Clean(CleanStep::Clean(job)) => job,
            SweepStep::Busy => return Ok(Swept::Busy),
            SweepStep::Wait(obstacle) => return Ok(Swept::Waits(obstacle)),
            SweepStep::Done => return Ok(Swept::Done),
        };
        Ok(match self.clean(job, stop)? {
            Err(failed) if failed.unreadable.is_none() => Swept::Failed(failed.to_string()),
            // The next step skips an unreadable segment.
            _ => Swept::Worked,
        })
    }
}
