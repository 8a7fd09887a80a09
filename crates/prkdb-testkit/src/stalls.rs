//! Imitates a machine that stalls, to find tests that depend on timing.
//!
//! With `PRKDB_STALLS=1`, one node of each test cluster is paused for 1.5 s every 10 s.

use std::{
    os::fd::OwnedFd,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::{Process, Rng};

const PAUSE: Duration = Duration::from_millis(1500);
const INTERVAL: Duration = Duration::from_secs(10);

/// A process that can be paused from another thread.
#[derive(Debug)]
pub(crate) struct Pausable {
    /// Unlike a process ID, this never refers to another process after this one has exited.
    descriptor: OwnedFd,
    /// The test itself has stopped the process, so the end of a pause must not resume it.
    pub(crate) is_frozen: Mutex<bool>,
}

impl Pausable {
    pub(crate) fn open(pid: Pid) -> Self {
        let descriptor = pidfd_open(pid, PidfdFlags::empty()).unwrap();
        Self { descriptor, is_frozen: Mutex::new(false) }
    }

    fn pause(&self) {
        let _exited = pidfd_send_signal(&self.descriptor, Signal::STOP);
        thread::sleep(PAUSE);
        let is_frozen = self.is_frozen.lock().unwrap();
        if !*is_frozen {
            let _exited = pidfd_send_signal(&self.descriptor, Signal::CONT);
        }
    }
}

/// The nodes of one test that are paused in turn. The pauses end when this is dropped.
#[derive(Debug)]
pub struct Stalls(Option<Arc<Mutex<Vec<Weak<Pausable>>>>>);

impl Stalls {
    /// Starts the pauses if `PRKDB_STALLS` is `1`.
    pub fn from_env() -> Self {
        static CLUSTERS: AtomicU64 = AtomicU64::new(0);
        if std::env::var_os("PRKDB_STALLS").is_none_or(|value| value != "1") {
            return Self(None);
        }
        let nodes = Arc::new(Mutex::new(Vec::<Weak<Pausable>>::new()));
        let watched = Arc::downgrade(&nodes);
        let seed = Rng::from_env().next_u64() ^ CLUSTERS.fetch_add(1, Ordering::Relaxed);
        thread::spawn(move || {
            let mut rng = Rng::new(seed);
            // Many tests are shorter than the interval, so the first pause comes early.
            thread::sleep(Duration::from_millis(rng.next_u64() % 3000));
            while let Some(nodes) = watched.upgrade() {
                let running: Vec<_> =
                    nodes.lock().unwrap().iter().filter_map(Weak::upgrade).collect();
                if let Some(node) = running.get(rng.below(running.len().max(1))) {
                    node.pause();
                }
                drop((nodes, running));
                thread::sleep(INTERVAL.saturating_sub(PAUSE));
            }
        });
        Self(Some(nodes))
    }

    /// Includes a node in the pauses.
    pub fn add(&self, process: &mut Process) {
        if let Some(nodes) = &self.0 {
            nodes.lock().unwrap().push(process.pausable());
        }
    }
}
