//! How a shard's consensus adapts to its load.

use std::sync::atomic::Ordering;

use openraft_rt::WatchReceiver as _;

use super::Group;

impl Group {
    /// Notes whether writes are small and arrive one at a time. If so, and if the shard has no other replica, the threads
    /// that submit and sync a write also decide and apply it. Replication reads the disk, so it stays on its own thread.
    pub(crate) fn set_light_load(&self, is_light: bool) {
        let Some(executor) = &self.executor else { return };
        executor.lend(is_light && self.is_only_replica());
    }

    fn is_only_replica(&self) -> bool {
        self.metrics.borrow_watched().membership_config.nodes().count() == 1
    }

    /// Notes whether the node is short of processor time. That matters only to a shard with other replicas.
    pub(crate) fn set_saturated(&self, is_saturated: bool) {
        self.links.is_saturated.store(is_saturated && !self.is_only_replica(), Ordering::Relaxed);
    }

    /// Returns whether this leader saves messages and syncs, at the price of some delay.
    pub(crate) fn is_saturated(&self) -> bool {
        self.links.is_saturated.load(Ordering::Relaxed)
    }

    /// Calls `submit`, and under a light load also decides and appends its write. The caller must hold no lock.
    pub(crate) fn run_here(&self, submit: impl FnOnce()) {
        match &self.executor {
            Some(executor) => executor.run_here(submit),
            None => submit(),
        }
    }
}
