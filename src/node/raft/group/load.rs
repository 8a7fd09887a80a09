//! How a shard's consensus adapts to its load.

use openraft_rt::WatchReceiver as _;

use super::Group;

impl Group {
    /// Notes whether writes are small and arrive one at a time. If so, and if the shard has no other replica, the threads
    /// that submit and sync a write also decide and apply it. Replication reads the disk, so it stays on its own thread.
    pub(crate) fn set_light_load(&self, is_light: bool) {
        let Some(executor) = &self.executor else { return };
        let replicas = || self.metrics.borrow_watched().membership_config.nodes().count();
        executor.lend(is_light && replicas() == 1);
    }

    /// Calls `submit`, and under a light load also decides and appends its write. The caller must hold no lock.
    pub(crate) fn run_here(&self, submit: impl FnOnce()) {
        match &self.executor {
            Some(executor) => executor.run_here(submit),
            None => submit(),
        }
    }
}
