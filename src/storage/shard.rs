//! One shard on one replica: its log, its applied state, and the views of readers.
//!
//! The log has one lock, the applied state another, the index of the streams a third; none is held
//! across a call to the disk but in the rare cases of a truncation and of a snapshot that is installed.
//! Readers of keys follow a published root to a place in a segment. They take the state's lock only to request a root.
//!
//! - `apply`: the log becomes state.
//! - `stream`: the batches of a partition from an offset on. `consume`: the same for threads that must not wait.
//! - `checkpoint`: when one is due, and the state that a shard is opened with.
//! - `clean`: removes garbage from the log. `retention`: finds records beyond their retention, `trimmed_keys` their keys.
//! - `jobs`: the log's calls.
//! - `copy`: the files of the last checkpoint, for a backup. `install`: installs those of another replica.
//! - `damage`: reads the whole log to find damage.
//! - `read`: reads keys. `renewal`: changes a key's time to live.
//! - `reshape`: reads what a split or a move copies. `share`: the shard's part in the node's budget.
//!
//! Owns the order of the locks (relocation, checkpoints, log, state, streams). Does not know its driver.

mod apply;
mod checkpoint;
mod clean;
mod consume;
mod copy;
mod damage;
mod install;
mod jobs;
mod mirror;
mod projection;
mod read;
mod renewal;
mod reshape;
mod retention;
mod share;
mod split;
mod stream;
mod transactions;
mod trimmed_keys;
mod vacant;

use std::{
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64},
    },
};

use arc_swap::{ArcSwap, ArcSwapOption};

use self::checkpoint::{Checkpoints, no_streams};
pub use self::{
    clean::{
        CleanDone, CleanJob, CleanStep, Marked, NotCleaned, Obstacle, PASS_KEYS_MAX, Removal,
        Rewritten, Sweep, SweepScope, SweepStep,
    },
    consume::{Fetch, Served},
    copy::{CopyPart, ShardCopy, adopt},
    damage::LogRead,
    install::{Install, Installed, PreparedSnapshot, room_for_copy},
    projection::Projection,
    read::{Found, Newest, Snapshot},
    reshape::{Piece, PieceCursor},
    retention::{PastRetention, TrimPoint},
    split::Inheritance,
    stream::Fetched,
    trimmed_keys::{SWEEP_BYTES_MAX, SWEEP_KEYS_MAX, TrimmedKeys},
};
use super::{
    StorageError,
    budget::Share,
    checkpoint::{Loaded, Opened, find, refuse_history},
    clock::Rng,
    disk::Disk,
    kv::{
        catalog::Catalog,
        state::{PartitionStats, Roots, State},
    },
    log::{
        Evidence, HISTORY_FIRST, JudgedLog, Log, Recovery, Segments,
        options::{GROUP_BYTES_MAX, LogOptions},
    },
    sequencer::{Sequencer, Verdict, WriteRequest},
    stream::StreamIndex,
};

/// The options of a shard.
#[derive(Clone, Debug)]
pub struct ShardOptions {
    /// The shard.
    pub shard: u32,
    /// The cluster.
    pub cluster_id: [u8; 16],
    /// Size of the log's first segment.
    pub segment_bytes_first: u64,
    /// Size of its largest segment.
    pub segment_bytes_max: u64,
    /// Bytes of the newest entries that stay in memory.
    pub tail_cache_bytes: u64,
    /// Bytes for the windows of producers.
    pub producer_bytes_max: u64,
    /// The least growth of the log from one checkpoint to the next.
    pub checkpoint_bytes: u64,
    /// How long a tombstone is kept in a compacted partition, in milliseconds of the log's time: readers that follow
    /// more slowly may miss a deletion.
    pub tombstone_grace_ms: u64,
}

/// Default for the growth of a log from one checkpoint to the next.
pub const CHECKPOINT_BYTES: u64 = 256 << 20;
/// Default for how long a tombstone is kept: a day.
pub const TOMBSTONE_GRACE_MS: u64 = 24 * 60 * 60 * 1000;

/// A shard whose log was read and found sound, and not yet changed.
#[derive(Debug)]
pub struct JudgedShard {
    log: JudgedLog,
    checkpoint: Opened,
    options: ShardOptions,
}

impl JudgedShard {
    /// Settles the log and builds the state.
    ///
    /// # Errors
    /// As [`JudgedLog::settle`].
    pub fn settle(self) -> Result<(Shard, Recovery), StorageError> {
        let Self { log, checkpoint, options } = self;
        let (log, mut recovery) = log.settle()?;
        let segments = log.segments();
        let next_history = segments.largest_number().max(HISTORY_FIRST - 1) + 1;
        {
            let (disk, dir, _) = log.home();
            checkpoint.tidy(disk.as_ref(), dir);
        }
        let mut checkpoints = Checkpoints::new(options.checkpoint_bytes);
        let (state, stream) = match checkpoint.loaded {
            Some(Loaded { state, streams, resume, generation, is_cleaned, bytes }) => {
                (checkpoints.bytes, checkpoints.applied) = (bytes, Some(resume.applied));
                (checkpoints.generation, checkpoints.is_cleaned) = (generation, is_cleaned);
                recovery.checkpoint_bytes = bytes;
                (state, streams)
            }
            None => {
                let (state, mut streams) =
                    (State::new(options.producer_bytes_max), no_streams(log.home()));
                streams.follow(&state);
                (state, streams)
            }
        };
        let shard = Shard {
            number: options.shard,
            tombstone_grace_ms: options.tombstone_grace_ms,
            segment_bytes_max: options.segment_bytes_max,
            producer_bytes_max: options.producer_bytes_max,
            next_history: AtomicU64::new(next_history),
            cluster_id: options.cluster_id,
            stream: Mutex::new(stream),
            log: Mutex::new(log),
            state: Mutex::new(state),
            checkpoints: Mutex::new(checkpoints),
            relocation: Mutex::new(()),
            removals: Mutex::new(None),
            segments,
            roots: ArcSwap::default(),
            keep_from: AtomicU64::new(u64::MAX),
            groups_with_readers: AtomicU32::new(0),
            applies_in_place: AtomicBool::new(false),
            log_time_ms: AtomicI64::new(i64::MIN),
            catalog: ArcSwap::default(),
            metadata: ArcSwapOption::empty(),
            share: OnceLock::new(),
            lacks_files: AtomicBool::new(false),
            has_reader: AtomicBool::new(false),
        };
        let damage = shard.restore_streams()?;
        shard.fold_committed()?;
        // Recovery has judged what it met: a torn tail is no damage.
        shard.take_met_damage();
        if let Some(damage) = damage {
            shard.segments.met.note(damage);
        }
        Ok((shard, recovery))
    }

    /// Returns whether the log has neither an entry nor a vote.
    pub fn is_empty(&self) -> bool {
        self.log.log().state().last.is_none() && self.log.log().vote().is_none()
    }

    /// Returns whether [`JudgedShard::settle`] will cut bytes off the end of the log.
    pub fn cuts_tail(&self) -> bool {
        self.log.recovery.cut_bytes > 0
    }

    /// Returns the latest membership, committed or not.
    pub fn membership(&self) -> Option<&bytes::Bytes> {
        let checkpointed = || Some(&self.checkpoint.loaded.as_ref()?.state.membership()?.1);
        self.log.membership.as_ref().or_else(checkpointed)
    }

    /// Returns the manifest or checkpoint that was unusable, so that the whole log was read.
    pub fn damaged_checkpoint(&self) -> Option<&Path> {
        self.checkpoint.damaged.as_deref()
    }
}

/// A shard.
#[derive(Debug)]
pub struct Shard {
    number: u32,
    cluster_id: [u8; 16],
    tombstone_grace_ms: u64,
    segment_bytes_max: u64,
    producer_bytes_max: u64,
    /// The number of the next history segment.
    next_history: AtomicU64,
    log: Mutex<Log>,
    state: Mutex<State>,
    stream: Mutex<StreamIndex>,
    checkpoints: Mutex<Checkpoints>,
    /// Held while the key index points at a history segment that no manifest names yet.
    relocation: Mutex<()>,
    /// The content of the file of removed tombstones, if it was read since the last cleaning.
    removals: Mutex<Option<clean::RemovedTombstones>>,
    segments: Arc<Segments>,
    roots: ArcSwap<Roots>,
    /// Segments with entries from this index on are not cleaned: a reader needs them.
    keep_from: AtomicU64,
    /// Number of further groups that are published to readers as they are applied.
    groups_with_readers: AtomicU32,
    /// See [`Shard::apply_in_place`].
    applies_in_place: AtomicBool,
    /// The log's applied time. Readers do not see keys that are expired at this time.
    log_time_ms: AtomicI64,
    catalog: ArcSwap<Catalog>,
    /// The catalogue of the metadata shard. An embedded database has none.
    metadata: ArcSwapOption<Catalog>,
    share: OnceLock<Share>,
    lacks_files: AtomicBool,
    /// See [`Shard::take_has_reader`].
    has_reader: AtomicBool,
}

/// Figures of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Segments of its log.
    pub segment_count: usize,
    /// Bytes ready to be written to.
    pub prepared_bytes: u64,
    /// Bytes of entries in memory.
    pub tail_cache_bytes: u64,
    /// Bytes of its key indexes.
    pub index_bytes: u64,
    /// Keys with a value.
    pub keys: u64,
    /// Producers remembered.
    pub producers: usize,
    /// Bytes of its segments.
    pub log_bytes: u64,
    /// Bytes of memory of the index of its streams.
    pub stream_index_bytes: u64,
}

impl Shard {
    /// Opens the shard in `dir`: recovers its log and applies it up to the committed index it saved.
    ///
    /// # Errors
    /// The errors of [`Log::open`].
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: &ShardOptions,
        rng: &mut dyn Rng,
        now_ms: i64,
    ) -> Result<(Self, Recovery), StorageError> {
        Self::judge(disk, dir, options, rng, now_ms)?.settle()
    }

    /// Returns the cluster that the shard belongs to.
    pub fn cluster_id(&self) -> [u8; 16] {
        self.cluster_id
    }

    /// As [`Log::judge`].
    ///
    /// # Errors
    /// The same errors.
    pub fn judge(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: &ShardOptions,
        rng: &mut dyn Rng,
        now_ms: i64,
    ) -> Result<JudgedShard, StorageError> {
        let log_options = LogOptions {
            shard: options.shard,
            cluster_id: options.cluster_id,
            segment_bytes_first: options.segment_bytes_first,
            segment_bytes_max: options.segment_bytes_max,
            tail_cache_bytes: options.tail_cache_bytes,
            group_bytes_max: GROUP_BYTES_MAX,
        };
        let checkpoint =
            find(&disk, dir, options.shard, options.cluster_id, options.producer_bytes_max)?;
        let evidence = Evidence {
            synced_lsn: checkpoint.synced_lsn,
            resume: checkpoint.loaded.as_ref().map(|loaded| &loaded.resume),
        };
        // The clone counts a reference.
        let named_on = Arc::clone(&disk);
        let log = Log::judge(disk, dir, log_options, evidence, rng, now_ms)?;
        if checkpoint.loaded.is_none() && log.begins_after_its_mark() {
            // An installed snapshot whose manifest is gone would read as a shard that is nearly empty.
            refuse_history(named_on.as_ref(), dir, "no such file")?;
        }
        // The clone is a handful of numbers.
        Ok(JudgedShard { log, checkpoint, options: options.clone() })
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        // A panic ends the process, and the guarded data stays consistent until then.
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Decides a write on the applied state.
    pub fn decide(
        &self,
        sequencer: &mut Sequencer,
        request: &WriteRequest,
        now_ms: i64,
    ) -> Verdict {
        sequencer.decide(&self.state(), request, now_ms)
    }

    /// Decides a write of which another attempt may arrive: an answer without a record uses up its sequence.
    pub fn decide_repeatable(
        &self,
        sequencer: &mut Sequencer,
        request: &WriteRequest,
        now_ms: i64,
    ) -> Verdict {
        let state = self.state();
        let verdict = sequencer.decide(&state, request, now_ms);
        sequencer.use_up(&state, request, verdict)
    }

    /// Returns the catalogue as applied.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog.load_full()
    }

    /// Returns a partition that the shard hosts.
    pub fn partition_state(&self, partition: u32) -> Option<PartitionStats> {
        self.state().partition(partition).copied()
    }

    /// Returns how many keys a collection has here.
    pub fn keys(&self, collection: u32) -> u64 {
        if !self.catalog().hidden(collection).is_empty() {
            return self.live_keys(collection);
        }
        self.state().keys(collection)
    }

    /// Returns the shard's figures.
    pub fn stats(&self) -> ShardStats {
        let (prepared_bytes, tail_cache_bytes, log_bytes) = {
            let log = self.log();
            (log.prepared_bytes(), log.tail_cache_bytes(), log.log_bytes())
        };
        let stream_index_bytes = self.stream_index_bytes();
        let state = self.state();
        ShardStats {
            segment_count: self.segments.count(),
            prepared_bytes,
            tail_cache_bytes,
            index_bytes: state.index_bytes(),
            keys: state.keys_total(),
            producers: state.windows().count(),
            log_bytes,
            stream_index_bytes,
        }
    }
}
