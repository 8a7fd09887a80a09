//! Fetches for consumers of every protocol. One that needs the disk leaves the threads that serve connections.

use std::{
    io,
    path::Path,
    sync::{Arc, Once},
};

use prkdb_storage::{Fetch, Fetched, ReadAhead, Shard, StorageError, clock::Clock};
use tokio::{sync::Semaphore, task::spawn_blocking};
use tracing::warn;

/// Threads that wait for the disk for consumers. Further fetches wait for a thread, and nothing is read ahead meanwhile.
const DISK_READERS_MAX: usize = 16;

static RESIDENCY_WARNING: Once = Once::new();

/// The threads and the buffers of fetches that need the disk.
#[derive(Debug)]
pub struct ColdReads {
    pub(crate) buffers: ReadAhead,
    readers: Arc<Semaphore>,
    clock: Arc<dyn Clock>,
}

impl ColdReads {
    pub(crate) fn new(buffer_bytes: u64, clock: Arc<dyn Clock>) -> Arc<Self> {
        let readers = Arc::new(Semaphore::new(DISK_READERS_MAX));
        Arc::new(Self { buffers: ReadAhead::new(buffer_bytes), readers, clock })
    }

    /// As [`Shard::fetch`]. The shard may cease to serve the partition meanwhile.
    ///
    /// Cancel safety: nothing is lost.
    pub async fn fetch(
        self: &Arc<Self>,
        shard: &Arc<Shard>,
        fetch: Fetch,
    ) -> Result<Fetched, StorageError> {
        let served = match shard.fetch_from_memory(fetch, &self.buffers, self.clock.monotonic())? {
            Some(served) => served,
            None => {
                let permit = Arc::clone(&self.readers).acquire_owned().await;
                let (this, shard) = (Arc::clone(self), Arc::clone(shard));
                let read = spawn_blocking(move || {
                    let _permit = permit;
                    shard.fetch_from_disk(fetch, &this.buffers, this.clock.monotonic())
                });
                // Only a runtime that ends cancels the job.
                let ended =
                    |error| StorageError::io("read", Path::new("log"))(io::Error::other(error));
                read.await.map_err(ended)??
            }
        };
        if let Some(error) = prkdb_storage::log::residency_error() {
            RESIDENCY_WARNING.call_once(|| {
                warn!(%error, "mincore fails, so consumers read through the page cache and may delay other requests; allow that system call");
            });
        }
        if let Some(from) = served.read_ahead_from
            && let Ok(permit) = Arc::clone(&self.readers).try_acquire_owned()
        {
            let (this, shard) = (Arc::clone(self), Arc::clone(shard));
            drop(spawn_blocking(move || {
                let _permit = permit;
                shard.read_ahead(fetch.partition, from, &this.buffers, this.clock.monotonic());
            }));
        }
        Ok(served.fetched)
    }
}
