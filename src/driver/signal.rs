//! Wakes a thread that runs jobs.

use std::{
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Takes a lock.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic ends the process, and the guarded data stays consistent until then.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Why a thread woke up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wake {
    /// There may be work.
    Work,
    /// The wait timed out.
    Quiet,
    /// A stop was requested, and no work is left.
    Stop,
}

/// A thread's reason to wake up.
#[derive(Default)]
pub struct Signal {
    state: Mutex<SignalState>,
    changed: Condvar,
}

#[derive(Clone, Copy, Default)]
struct SignalState {
    has_work: bool,
    is_stopping: bool,
}

impl Signal {
    /// Signals new work.
    pub fn wake(&self) {
        let had_work = std::mem::replace(&mut lock(&self.state).has_work, true);
        // Notify after releasing the lock, or the thread wakes up only to wait for it.
        if !had_work {
            self.changed.notify_one();
        }
    }

    /// Waits for work, even if a stop was requested.
    pub fn work(&self) {
        let state = lock(&self.state);
        let mut state = self
            .changed
            .wait_while(state, |state| !state.has_work)
            .unwrap_or_else(PoisonError::into_inner);
        state.has_work = false;
    }

    /// Requests a stop after the pending work.
    pub fn stop(&self) {
        lock(&self.state).is_stopping = true;
        self.changed.notify_one();
    }

    /// Waits for a stop or the end of `limit`, even if there is work.
    pub fn pause(&self, limit: Duration) -> Wake {
        let state = lock(&self.state);
        let (mut state, _) = self
            .changed
            .wait_timeout_while(state, limit, |state| !state.is_stopping)
            .unwrap_or_else(PoisonError::into_inner);
        match *state {
            SignalState { has_work: false, is_stopping: true } => Wake::Stop,
            SignalState { has_work: false, .. } => Wake::Quiet,
            SignalState { .. } => {
                state.has_work = false;
                Wake::Work
            }
        }
    }

    /// Waits for work, a stop, or the end of `limit`.
    pub fn wait(&self, limit: Option<Duration>) -> Wake {
        let state = lock(&self.state);
        let has_none = |state: &mut SignalState| !state.has_work && !state.is_stopping;
        let mut state = match limit {
            None => {
                self.changed.wait_while(state, has_none).unwrap_or_else(PoisonError::into_inner)
            }
            Some(limit) => {
                self.changed
                    .wait_timeout_while(state, limit, has_none)
                    .unwrap_or_else(PoisonError::into_inner)
                    .0
            }
        };
        match *state {
            SignalState { has_work: true, .. } => {
                state.has_work = false;
                Wake::Work
            }
            SignalState { is_stopping: true, .. } => Wake::Stop,
            SignalState { .. } => Wake::Quiet,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_told_from_silence_and_from_a_stop() {
        let signal = Signal::default();
        assert_eq!(signal.wait(Some(Duration::ZERO)), Wake::Quiet);
        signal.wake();
        signal.wake();
        assert_eq!(signal.wait(Some(Duration::ZERO)), Wake::Work);
        assert_eq!(signal.wait(Some(Duration::ZERO)), Wake::Quiet);
        signal.wake();
        signal.stop();
        assert_eq!(signal.wait(None), Wake::Work, "what waits is done before the stop");
        assert_eq!(signal.wait(None), Wake::Stop);
    }
}
