//! Callbacks that wait for a position of the log.

use std::{
    collections::VecDeque,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use prkdb_storage::log::header::Lsn;

use super::signal::lock;

/// Called when the log reaches a position. Must be short: it runs on the flusher's thread.
pub(crate) type WhenReached = Box<dyn FnOnce() + Send>;

/// Callbacks, in the order of their positions.
pub(super) struct Waiters {
    reached: AtomicU64,
    /// `None`: the log has ended.
    waiting: Mutex<Option<VecDeque<(Lsn, WhenReached)>>>,
}

impl Waiters {
    /// Returns an empty queue for a log at `reached`.
    pub(super) fn from(reached: Lsn) -> Self {
        Self { reached: AtomicU64::new(reached), waiting: Mutex::new(Some(VecDeque::new())) }
    }

    /// Adds a callback. It runs at once if the log has reached `lsn`, and is dropped if the log ends first.
    pub(super) fn push(&self, lsn: Lsn, done: WhenReached) {
        match &mut *lock(&self.waiting) {
            Some(waiting) => waiting.push_back((lsn, done)),
            // Drop the callback after releasing the lock.
            None => return,
        }
        // The log may have reached it between the append and this call.
        self.call_ready();
    }

    /// Runs the callbacks up to `lsn`.
    pub(super) fn reach(&self, lsn: Lsn) {
        self.reached.fetch_max(lsn, Ordering::AcqRel);
        self.call_ready();
    }

    fn call_ready(&self) {
        let ready: Vec<WhenReached> = {
            let mut waiting = lock(&self.waiting);
            let Some(waiting) = waiting.as_mut() else { return };
            let reached = self.reached.load(Ordering::Acquire);
            let ready = waiting.iter().take_while(|(lsn, _)| *lsn <= reached).count();
            waiting.drain(..ready).map(|(_, done)| done).collect()
        };
        for done in ready {
            done();
        }
    }

    /// Drops all callbacks, including those that are added later.
    pub(super) fn end(&self) {
        let left = lock(&self.waiting).take();
        // Drop after releasing the lock: that wakes the callers.
        drop(left);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, RecvError, channel};

    use super::*;

    fn wait_for(waiters: &Waiters, lsn: Lsn) -> Receiver<()> {
        let (called, is_called) = channel();
        waiters.push(lsn, Box::new(move || called.send(()).unwrap()));
        is_called
    }

    #[test]
    fn whoever_waits_is_called_when_the_log_is_there_or_is_already() {
        let waiters = Waiters::from(5);
        assert_eq!(wait_for(&waiters, 5).try_recv(), Ok(()));
        let (six, seven) = (wait_for(&waiters, 6), wait_for(&waiters, 7));
        waiters.reach(6);
        assert_eq!(six.try_recv(), Ok(()));
        assert!(seven.try_recv().is_err());
        waiters.reach(9);
        assert_eq!(seven.try_recv(), Ok(()));
    }

    #[test]
    fn nobody_waits_for_a_log_that_has_ended() {
        let waiters = Waiters::from(5);
        let before = wait_for(&waiters, 6);
        waiters.end();
        assert_eq!(before.recv(), Err(RecvError));
        assert_eq!(wait_for(&waiters, 7).recv(), Err(RecvError));
        waiters.reach(9);
        assert_eq!(wait_for(&waiters, 8).recv(), Err(RecvError));
    }
}
