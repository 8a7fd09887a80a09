//! A shard with its driver, inline.

use std::{ops::ControlFlow, path::Path, sync::Arc};

use bytes::Bytes;
use prkdb_testkit::Rng;
use prkdb_types::{
    BatchBuilder, Compression, ProducerStamp, ShardCommand,
    batch::{CheckedBatch, KeyRules, Keyless},
    command::{PartitionPut, ShardChange},
};

use super::{Kept, Model};
use crate::{
    CleanStep, Install, Obstacle, Shard, ShardOptions, Sweep, SweepScope, SweepStep,
    budget::{Budget, MemoryLimits, MemoryUse},
    clock::SeededRng,
    disk::{Disk as _, FilePool, sim::SimDisk},
    kv::state::Applied,
    log::{
        PrepareMode,
        entry::{Entry, LogId, Payload},
    },
    sequencer::{
        Condition, JUMP_OFFSET_MIN, Reshape, Sequencer, SequencerLimits, Verdict, WriteRequest,
    },
};

pub(super) const DIR: &str = "/shard";
pub(super) const SEGMENT_BYTES: u64 = 12 << 10;
pub(super) const TOMBSTONE_GRACE_MS: u64 = 200;
pub(super) const COLLECTION: u32 = 1;
pub(super) const PARTITIONS: u32 = 3;

const LIMITS: SequencerLimits = SequencerLimits {
    entry_bytes_max: 64 << 10,
    in_flight_bytes_max: 1 << 20,
    in_flight_entries_max: 16,
    index_bytes_max: u64::MAX,
};
pub(super) const MEMORY: MemoryLimits =
    MemoryLimits { pool: u64::MAX, index: u64::MAX, caches: 3 << 10, reads: 64 << 10 };
const OPEN_SEGMENTS: u64 = 2;

/// A shard with its driver. Raft is replaced by the rule that synced entries are committed.
pub(super) struct Engine {
    pub(super) disk: SimDisk,
    pub(super) shard: Shard,
    pub(super) sequencer: Sequencer,
    term: u64,
    last_index: u64,
    pub(super) now_ms: i64,
    /// The times of the entries that were committed.
    pub(super) commits: Vec<i64>,
    pub(super) cleanings: usize,
    /// The last producer ID that a run of changes has used.
    pub(super) last_producer: i64,
    /// The growth of the log after which a checkpoint is due.
    checkpoint_bytes: u64,
    pub(super) budget: Arc<Budget>,
}

impl Engine {
    pub(super) fn without_partitions() -> Self {
        Self::with_checkpoints(u64::MAX)
    }

    /// Returns a shard without partitions, whose checkpoints are due after so many bytes of log.
    pub(super) fn with_checkpoints(checkpoint_bytes: u64) -> Self {
        let disk = SimDisk::new();
        disk.create_dir(Path::new(DIR)).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        Self::open(disk, FilePool::new(OPEN_SEGMENTS, 0), 1, checkpoint_bytes)
    }

    pub(super) fn new() -> Self {
        Self::without_partitions().with_partitions()
    }

    pub(super) fn with_partitions(mut self) -> Self {
        let commands = (1..=PARTITIONS)
            .map(|partition| ShardCommand {
                id: partition.into(),
                version: 1,
                change: Some(ShardChange::PartitionPut(PartitionPut {
                    partition,
                    collection: COLLECTION,
                    number: partition - 1,
                    key_index: true,
                    compact: partition != PARTITIONS,
                    ..PartitionPut::default()
                })),
            })
            .collect();
        self.accept(&WriteRequest::Control { commands, timestamp_ms: 0 });
        self.commit();
        self
    }

    /// As in a node, the pool outlives a shard: it keeps removed files for the snapshots of an earlier opening.
    fn open(disk: SimDisk, pool: Arc<FilePool>, term: u64, checkpoint_bytes: u64) -> Self {
        let options = ShardOptions {
            shard: 1,
            cluster_id: [1; 16],
            segment_bytes_first: 6 << 10,
            segment_bytes_max: SEGMENT_BYTES,
            tail_cache_bytes: 4 << 10,
            producer_bytes_max: 1 << 20,
            checkpoint_bytes,
            tombstone_grace_ms: TOMBSTONE_GRACE_MS,
        };
        let rng = &mut SeededRng::new(7);
        let budget = Budget::new(MEMORY, pool);
        let files = budget.files().disk(Arc::new(disk.clone()));
        let (shard, _) = Shard::open(files, Path::new(DIR), &options, rng, 0).unwrap();
        shard.draw_on(&budget);
        // The openings alternate between the modes of a node and of an embedded database.
        if !term.is_multiple_of(2) {
            shard.apply_in_place();
        }
        // With one replica, every recovered entry is committed; a node learns this from Raft.
        let last = shard.log_state().last.map_or(0, |id| id.index);
        let applied = shard.applied().0.map_or(0, |id| id.index);
        let mut engine = Self {
            disk,
            budget,
            shard,
            sequencer: Sequencer::open(term, LIMITS),
            term,
            last_index: last,
            now_ms: 5,
            commits: Vec::new(),
            cleanings: 0,
            last_producer: 0,
            checkpoint_bytes,
        };
        for index in applied + 1..=last {
            engine.apply(index);
        }
        engine.append(Payload::Blank);
        engine
    }

    fn write(&mut self, payload: Payload) -> LogId {
        self.last_index += 1;
        let id = LogId { term: self.term, index: self.last_index };
        self.shard.append(vec![Entry { id, is_void: false, payload }]).unwrap();
        self.drive();
        id
    }

    /// Syncs the accepted writes as an entry, without committing or applying it.
    pub(super) fn write_uncommitted(&mut self) {
        if let Some(write) = self.sequencer.take_entry() {
            self.write(Payload::Normal(write));
        }
    }

    /// Syncs the accepted writes, and then truncates their entry as the leader of the next term would.
    pub(super) fn truncate_accepted(&mut self) {
        self.write_uncommitted();
        self.shard.truncate_after(self.shard.applied().0).unwrap();
        self.last_index = self.shard.revision();
        self.term += 1;
        self.sequencer = Sequencer::open(self.term, LIMITS);
        self.append(Payload::Blank);
    }

    pub(super) fn append(&mut self, payload: Payload) -> Option<Applied> {
        let id = self.write(payload);
        self.shard.set_committed(Some(id));
        let applied = self.apply(id.index);
        self.check_budget();
        applied
    }

    /// With every entry applied, the shard is within its budget, and the budget knows all of its memory.
    fn check_budget(&self) {
        self.shard.fit_into_budget();
        let (stats, budget) = (self.shard.stats(), &self.budget);
        assert!(stats.tail_cache_bytes <= MEMORY.caches, "{stats:?}");
        assert!(budget.files().open_segments().0 <= OPEN_SEGMENTS);
        let counted = [MemoryUse::Index, MemoryUse::Streams, MemoryUse::Caches];
        let found = [stats.index_bytes, stats.stream_index_bytes, stats.tail_cache_bytes];
        assert_eq!(counted.map(|kind| budget.used(kind)), found);
        assert!(budget.used(MemoryUse::Windows) <= stats.producers as u64 * 740, "{stats:?}");
    }

    pub(super) fn apply(&mut self, index: u64) -> Option<Applied> {
        let id = self.shard.log_id_at(index).unwrap();
        let applied = self.shard.apply_all(&[id]).unwrap().pop_front();
        if let Some(applied) = &applied {
            self.sequencer.resolved(applied.sequence);
        }
        applied
    }

    pub(super) fn drive(&self) {
        // A flush that finds no segment for a large entry requests one, which the second round prepares.
        for _ in 0..2 {
            loop {
                if let Some(job) = self.shard.next_prepare() {
                    let result = job.run(PrepareMode::Allocate);
                    self.shard.prepared(job, result).unwrap();
                } else if let Some(job) = self.shard.next_flush() {
                    let result = job.run();
                    self.shard.flushed(job, result).unwrap();
                } else {
                    break;
                }
            }
        }
    }

    fn checkpoint(&self) {
        while let Some(job) = self.shard.next_sidecar() {
            let result = job.run();
            self.shard.sidecar_done(&job, result);
        }
        let Some(job) = self.shard.checkpoint_now() else { return };
        let (finished, result) = job.run();
        self.shard.checkpointed(finished, &result);
        result.unwrap();
    }

    /// Takes a checkpoint and does all the cleaning there is to do.
    pub(super) fn clean(&mut self) {
        self.shard.mark_synced();
        self.drive();
        self.checkpoint();
        self.shard.forget_removed();
        for round in 0.. {
            // Each leaves less for the next.
            assert!(round < 1000, "cleaning comes to no end");
            let Some(step) = self.shard.next_cleaning() else { return };
            self.run_cleaning(step);
        }
    }

    fn run_cleaning(&mut self, step: CleanStep) {
        match step {
            CleanStep::Purge(up_to) => {
                self.shard.purge(up_to).unwrap();
                self.drive();
            }
            CleanStep::Clean(job) => {
                let done = job.run(&mut |_| {}).unwrap();
                self.shard.cleaned(job, done, &mut || {}).unwrap();
                self.cleanings += 1;
                self.checkpoint();
            }
        }
    }

    /// Commits an entry that changes nothing, and takes a checkpoint.
    pub(super) fn tick(&mut self) {
        self.commit();
        let records = vec![WriteRequest::empty_record()];
        self.accept(&WriteRequest::Reshape(Arc::new(Reshape::Host { records, first_offset: 0 })));
        self.commit();
        self.checkpoint();
    }

    pub(super) fn begin_sweep(&mut self, scope: SweepScope) -> Sweep {
        self.commit();
        let boundary = self.shard.seal().unwrap();
        self.drive();
        assert!(!self.shard.waits_to_seal());
        self.tick();
        self.shard.begin_sweep(boundary, scope, self.now_ms).unwrap()
    }

    /// Takes one step of a sweep, whose passes have so many keys. Returns whether the sweep is done.
    pub(super) fn sweep_step(&mut self, sweep: &mut Sweep, keys: usize) -> Result<bool, Obstacle> {
        match self.shard.sweep(sweep, true, keys, &mut |_| true) {
            SweepStep::Marked(marked) => assert!(marked.failed.is_empty(), "{marked:?}"),
            SweepStep::Clean(step) => self.run_cleaning(step),
            SweepStep::Busy => self.checkpoint(),
            SweepStep::Wait(obstacle) => return Err(obstacle),
            SweepStep::Done => {
                self.tick();
                assert_eq!((sweep.unreadable(), self.shard.left_by(sweep).unwrap()), (None, None));
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Runs a sweep until it is done, or must wait.
    pub(super) fn sweep(&mut self, scope: SweepScope) -> Result<Sweep, Obstacle> {
        let mut sweep = self.begin_sweep(scope);
        for _ in 0..1000 {
            if self.sweep_step(&mut sweep, 1000)? {
                return Ok(sweep);
            }
        }
        panic!("the sweep does not end");
    }

    /// Continues with a new replica that has installed a snapshot of the last checkpoint.
    pub(super) fn replaced_by_snapshot(self) -> Self {
        let copy = self.shard.copy().unwrap().unwrap();
        let empty = Self::without_partitions();
        let prepared =
            empty.shard.prepare_snapshot(&copy, &mut |_| ControlFlow::Continue(())).unwrap();
        let mark = empty.shard.mark().unwrap();
        empty.drive();
        let Install::Done(installed) = empty.shard.install(prepared, mark).unwrap() else {
            panic!("not installed")
        };
        empty.shard.clear_away(*installed);
        assert_eq!(empty.shard.open_transactions(), self.shard.open_transactions());
        self.start_on(empty.disk.clone_image())
    }

    pub(super) fn commit(&mut self) -> Option<Applied> {
        let write = self.sequencer.take_entry()?;
        self.commits.push(write.append_time_ms);
        let applied = self.append(Payload::Normal(write));
        assert!(!applied.as_ref().unwrap().is_void);
        applied
    }

    pub(super) fn decide(&mut self, request: &WriteRequest) -> Verdict {
        loop {
            match self.shard.decide(&mut self.sequencer, request, self.now_ms) {
                Verdict::Full | Verdict::WaitFor(_) => self.commit().map(drop).unwrap(),
                verdict => return verdict,
            }
        }
    }

    /// Returns the base offset given.
    pub(super) fn accept(&mut self, request: &WriteRequest) -> u64 {
        match self.decide(request) {
            Verdict::Accepted { base_offset, .. } => base_offset,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn restart(self) -> Self {
        self.shard.mark_synced();
        self.drive();
        let disk = self.disk.clone();
        self.start_on(disk)
    }

    pub(super) fn crash(self) -> Self {
        let disk = self.disk.clone_image();
        self.start_on(disk)
    }

    /// Starts again on what a crash has left.
    pub(super) fn start_on(self, disk: SimDisk) -> Self {
        let pool = Arc::clone(self.budget.files());
        let engine = Self::open(disk, pool, self.term + 1, self.checkpoint_bytes);
        Self {
            now_ms: self.now_ms,
            commits: self.commits,
            cleanings: self.cleanings,
            last_producer: self.last_producer,
            ..engine
        }
    }

    /// Returns the value and version of a key that the model has, unless it is expired.
    pub(super) fn live<'a>(&self, model: &'a Model, key: &[u8]) -> Option<&'a Kept> {
        let kept = model.get(key)?;
        let (Some(ttl_ms), Some(from_ms)) = (kept.ttl_ms, self.commits.get(kept.commit)) else {
            return Some(kept);
        };
        let now_ms = self.commits.last().copied().unwrap_or_default();
        (from_ms + i64::from(ttl_ms) > now_ms).then_some(kept)
    }
}

pub(super) fn partition_of(key: &[u8]) -> u32 {
    1 + u32::from(key[0]) % PARTITIONS
}

pub(super) fn put(
    key: &[u8],
    value: &[u8],
    producer: Option<ProducerStamp>,
    condition: Condition,
) -> WriteRequest {
    WriteRequest::Put {
        partition: partition_of(key),
        collection: COLLECTION,
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
        timestamp_ms: 3,
        producer,
        condition,
        ttl: None,
        headers: Vec::new(),
    }
}

pub(super) fn skip(partition: u32, to: u64) -> WriteRequest {
    WriteRequest::Reshape(Arc::new(Reshape::Skip { partition, to }))
}

/// Draws the target of the next rewind. Some distances are just too short for a jump.
pub(super) fn draw_target(rng: &mut Rng, end: u64) -> u64 {
    let note_max = u64::from(u32::MAX);
    end.max(JUMP_OFFSET_MIN) + rng.pick(&[1_000_000, note_max, note_max + 1, 1 << 36, 1 << 45])
}

pub(super) fn delete(key: &[u8]) -> WriteRequest {
    WriteRequest::Delete {
        partition: partition_of(key),
        collection: COLLECTION,
        key: Bytes::copy_from_slice(key),
        timestamp_ms: 3,
        producer: None,
        condition: Condition::None,
    }
}

pub(super) fn batch(
    partition: u32,
    records: &[(Vec<u8>, Option<Vec<u8>>)],
    stamp: ProducerStamp,
) -> WriteRequest {
    batch_of(BatchBuilder::new(stamp, Compression::Lz4), partition, records)
}

pub(super) fn batch_of(
    mut builder: BatchBuilder,
    partition: u32,
    records: &[(Vec<u8>, Option<Vec<u8>>)],
) -> WriteRequest {
    for (key, value) in records {
        builder.push(4, Some(key), value.as_deref(), &[]).unwrap();
    }
    let rules = KeyRules {
        bytes_max: 100,
        value_bytes_max: 1000,
        records_max: 4096,
        decompressed_bytes_max: 1 << 20,
        number: partition,
        partition_of: &partition_of,
        keyless: Keyless::Refused,
    };
    let batch = CheckedBatch::check(builder.finish().unwrap().to_bytes(), Some(&rules)).unwrap();
    WriteRequest::Batch { partition, collection: COLLECTION, batch }
}
