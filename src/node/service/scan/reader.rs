//! Reads the records of a scan's keys from the log, and encodes them as rows.

use std::{
    panic::resume_unwind,
    sync::{Arc, Mutex},
};

use prkdb_driver::signal::lock;
use prkdb_proto::scan_page::RowView;
use prkdb_storage::{StorageError, ValueReader};
use tokio::task::{JoinHandle, spawn_blocking};

use super::{
    ROW_OVERHEAD_BYTES,
    walk::{Entry, Keys},
};
use crate::{read_memory::Reservation, router::Route, service::convert::expiry};

/// A scan of a large index prefetches the records of this many rows at once, when half as many are left.
const PREFETCH_ROWS: usize = 16;

/// The log of one shard, at the revision of the scan.
pub(super) struct Source {
    pub(super) values: ValueReader,
    pub(super) now_ms: i64,
}

/// Reads rows on one thread.
pub(super) struct Reader {
    pub(super) route: Arc<Route>,
    /// One for each part of the walk.
    pub(super) sources: Vec<Source>,
    pub(super) keys_only: bool,
    pub(super) prefetches: bool,
    /// Whether it ends a page early when a source needs the following leaves.
    pub(super) reads_ahead: bool,
}

/// Encoded rows.
pub(super) struct Rows {
    pub(super) encoded: Vec<u8>,
    pub(super) count: usize,
    /// Their size as it counts towards the limit of a page.
    pub(super) bytes: usize,
}

impl Rows {
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self { encoded: Vec::with_capacity(bytes), count: 0, bytes: 0 }
    }

    /// Returns whether the rows of the following keys may be appended: no row of `keys` is missing, and the limit is not reached.
    pub(super) fn may_continue(&self, keys: &Keys, bytes_max: usize) -> bool {
        self.count == keys.entries().len() && self.bytes < bytes_max
    }

    pub(super) fn append(&mut self, following: &Self) {
        self.encoded.extend_from_slice(&following.encoded);
        self.count += following.count;
        self.bytes += following.bytes;
    }
}

impl Reader {
    /// Adds the rows of the keys in order, and stops when `rows` has `bytes_max` bytes.
    pub(super) fn read(
        &mut self,
        keys: &Keys,
        bytes_max: usize,
        rows: &mut Rows,
    ) -> Result<(), StorageError> {
        let mut prefetched = 0;
        for (position, (key, &Entry { part, leaf, .. })) in keys.iter().enumerate() {
            if rows.bytes >= bytes_max {
                break;
            }
            if self.prefetches && prefetched <= position + PREFETCH_ROWS / 2 {
                self.prefetch(keys.entries().get(prefetched..).unwrap_or_default());
                prefetched += PREFETCH_ROWS;
            }
            let source = self.sources.get_mut(part).expect("each part of the walk has a source");
            let (expires_at_ms, ttl_ms) = expiry(leaf.expires_ms, || source.now_ms);
            let (version, partition) = (leaf.version, self.route.number_of(leaf.partition));
            let mut push = |value: &[u8], timestamp_ms: i64| {
                RowView { key, value, version, partition, timestamp_ms, expires_at_ms, ttl_ms }
                    .encode(&mut rows.encoded);
                rows.count += 1;
                rows.bytes += key.len() + value.len() + ROW_OVERHEAD_BYTES;
            };
            if self.keys_only {
                push(&[], 0);
            } else {
                source.values.with_value(leaf, push)?;
            }
            if self.reads_ahead && source.values.wants_leaves() {
                break;
            }
        }
        Ok(())
    }

    fn prefetch(&mut self, entries: &[Entry]) {
        let entries = entries.get(..PREFETCH_ROWS).unwrap_or(entries);
        for run in entries.chunk_by(|one, other| one.part == other.part) {
            if let Some(source) = run.first().and_then(|first| self.sources.get_mut(first.part)) {
                source.values.prefetch(run.iter().map(|entry| entry.leaf));
            }
        }
    }
}

/// A later part of a page, with all that is needed to read it.
pub(super) struct Job {
    pub(super) reader: Reader,
    pub(super) keys: Keys,
    pub(super) bytes_max: usize,
    pub(super) rows: Rows,
    pub(super) _reserved: Reservation,
}

/// A [`Job`] that was offered to another thread. If it is dropped, that thread still finishes and frees the job.
pub(super) struct Offered {
    unstarted: Arc<Mutex<Option<Job>>>,
    thread: JoinHandle<Option<Job>>,
}

impl Job {
    pub(super) fn offer(self) -> Offered {
        let unstarted = Arc::new(Mutex::new(Some(self)));
        let shared = Arc::clone(&unstarted);
        let thread = spawn_blocking(move || {
            let job = lock(&shared).take();
            job.map(Self::run)
        });
        Offered { unstarted, thread }
    }

    fn run(mut self) -> Self {
        // The rows before an error are valid. The next page starts with the failed row, and reports the error.
        let _repeated = self.reader.read(&self.keys, self.bytes_max, &mut self.rows);
        self
    }
}

impl Offered {
    /// Returns the job with its rows, and runs it here if no thread has started it. `None`: the runtime is shutting down.
    pub(super) async fn finish(self) -> Option<Job> {
        let unstarted = lock(&self.unstarted).take();
        if let Some(job) = unstarted {
            return Some(job.run());
        }
        match self.thread.await {
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            finished => finished.ok().flatten(),
        }
    }
}
