//! The jobs of a shard without its threads, for simulations: only in builds with debug assertions.

use std::{io, sync::Arc, time::Duration};

use prkdb_storage::log::PrepareMode;

use super::{
    checkpoints::Checkpointer,
    threads::{self, DriverParts, FlushMode, Flusher, Reserve, Shared},
};

/// Runs the jobs of a shard on the caller's thread.
#[derive(Debug)]
pub struct Inline {
    shared: Arc<Shared>,
    synced_at: Duration,
}

impl Inline {
    /// Returns a driver without threads.
    pub fn new(parts: DriverParts) -> Self {
        Self { shared: Arc::new(Shared::new(parts)), synced_at: Duration::ZERO }
    }

    /// Returns a handle for waiting on syncs.
    pub fn flusher(&self) -> Flusher {
        Flusher(Arc::clone(&self.shared))
    }

    /// Returns a handle for requesting checkpoints.
    pub fn checkpointer(&self) -> Checkpointer {
        Checkpointer::new(&self.shared)
    }

    /// A planted defect: reports to all waiters that everything is synced.
    pub fn acknowledge_too_early(&self) {
        self.shared.synced.reach(u64::MAX >> 1);
    }

    /// Prepares segments, and writes and syncs pending entries. Returns false if the log has failed.
    pub fn run(&mut self) -> bool {
        let shard = &self.shared.shard;
        loop {
            while let Some(job) = shard.next_prepare() {
                let result = job.run(PrepareMode::Allocate);
                if shard.prepared(job, result).is_err() {
                    return false;
                }
            }
            match threads::flush_all(&self.shared, FlushMode::Synced, &mut self.synced_at) {
                Err(()) => return false,
                Ok(0) => return true,
                Ok(_) => {}
            }
        }
    }
}

/// There is always room.
#[derive(Debug)]
pub struct NoReserve;

impl Reserve for NoReserve {
    fn release(&self) -> io::Result<()> {
        Ok(())
    }

    fn restore(&self) -> io::Result<()> {
        Ok(())
    }
}
