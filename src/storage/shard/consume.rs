//! The fetches of consumers: those that memory can answer are kept apart from those that wait for the disk.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use super::{
    Fetched, Shard,
    stream::{Plan, Planned},
};
use crate::{
    StorageError,
    read_ahead::{CHUNK_BYTES, Chunk, ReadAhead, is_dense},
};

/// The arguments of [`Shard::fetch`].
#[derive(Clone, Copy, Debug)]
pub struct Fetch {
    /// The partition's number in frames.
    pub partition: u32,
    /// The first offset.
    pub from: u64,
    /// About how many bytes to return.
    pub bytes_max: usize,
    /// Whether open and aborted transactions are left out.
    pub is_committed: bool,
    /// Whether a first batch of more than `bytes_max` is left out, unread.
    pub must_fit: bool,
}

impl Fetch {
    /// Returns a fetch of committed batches, and of at least one.
    pub fn new(partition: u32, from: u64, bytes_max: usize) -> Self {
        Self { partition, from, bytes_max, is_committed: true, must_fit: false }
    }
}

/// The result of a consumer's fetch.
#[derive(Debug)]
pub struct Served {
    /// The batches.
    pub fetched: Fetched,
    /// The offset for [`Shard::read_ahead`], if that is due.
    pub read_ahead_from: Option<u64>,
}

impl Shard {
    /// Returns whether the log has had a reader since the last call: a consumer, a replica or an archive that is behind
    /// the tail cache, or new keys, which a get may read at any time.
    pub fn take_has_reader(&self) -> bool {
        self.has_reader.swap(false, Ordering::Relaxed)
    }

    pub(super) fn note_reader(&self) {
        self.has_reader.store(true, Ordering::Relaxed);
    }

    /// Fetches batches if they are in memory. `None`: call [`Shard::fetch_from_disk`], on a thread that may wait.
    ///
    /// # Errors
    /// As [`Shard::fetch`].
    pub fn fetch_from_memory(
        &self,
        fetch: Fetch,
        buffers: &ReadAhead,
        now: Duration,
    ) -> Result<Option<Served>, StorageError> {
        self.note_reader();
        let plan = match self.plan_fetch(fetch)? {
            Planned::Nothing(fetched) => {
                return Ok(Some(Served { fetched, read_ahead_from: None }));
            }
            Planned::Frames(plan) => plan,
        };
        let chunk = plan.chunk_in(buffers);
        if !chunk.as_ref().map_or_else(|| plan.is_in_memory(), |chunk| chunk.is_read()) {
            return Ok(None);
        }
        self.serve(plan, chunk.as_ref(), buffers, now).map(Some)
    }

    /// Fetches batches wherever they are.
    ///
    /// # Errors
    /// As [`Shard::fetch`].
    pub fn fetch_from_disk(
        &self,
        fetch: Fetch,
        buffers: &ReadAhead,
        now: Duration,
    ) -> Result<Served, StorageError> {
        let plan = match self.plan_fetch(fetch)? {
            Planned::Nothing(fetched) => return Ok(Served { fetched, read_ahead_from: None }),
            Planned::Frames(plan) => plan,
        };
        if plan.chunk_in(buffers).is_none() && is_dense(plan.in_file()) {
            self.read_ahead(fetch.partition, plan.from, buffers, now);
        }
        let chunk = plan.chunk_in(buffers);
        if chunk.is_none() {
            plan.announce();
        }
        self.serve(plan, chunk.as_ref(), buffers, now)
    }

    fn serve(
        &self,
        plan: Plan,
        chunk: Option<&Arc<Chunk>>,
        buffers: &ReadAhead,
        now: Duration,
    ) -> Result<Served, StorageError> {
        let read_ahead_from = chunk.filter(|it| buffers.enter(it, now)).map(|it| it.next_offset());
        let fetched = self.run_fetch(plan, chunk.map(Arc::as_ref))?;
        if let Some(chunk) = chunk.filter(|it| fetched.next_offset >= it.next_offset()) {
            buffers.leave(chunk);
        }
        Ok(Served { fetched, read_ahead_from })
    }

    /// Reads the batches from an offset on into a buffer, unless they are in memory. It waits for the disk, and leaves
    /// errors to the fetch that needs the batches.
    pub fn read_ahead(&self, partition: u32, from: u64, buffers: &ReadAhead, now: Duration) {
        let fetch = Fetch { is_committed: false, ..Fetch::new(partition, from, CHUNK_BYTES) };
        let Ok(Planned::Frames(plan)) = self.plan_fetch(fetch) else { return };
        // A direct read would hold up the writer of an active segment: both lock its file.
        if plan.segment.is_sealed() {
            plan.segment.map_now();
            if !plan.is_in_memory() {
                buffers.read(&plan.segment, (partition, from), plan.in_file(), now);
            }
        }
    }
}

#[cfg(test)]
mod tests;
