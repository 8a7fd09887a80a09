//! A shard whose janitor, cleaner and checkpoints run as they do in a node, and the size of its live records.

use std::{collections::BTreeMap, path::Path};

use prkdb_types::{
    BatchBuilder, Compression, DecompressLimit, ProducerStamp, ShardCommand,
    batch::{Batches, CheckedBatch},
    command::{PartitionDrop, PartitionPut, ShardChange},
};

use super::super::engine::{DIR, Engine, SEGMENT_BYTES, TOMBSTONE_GRACE_MS};
use crate::{
    CheckpointDone, CleanStep,
    disk::{Access, Disk as _, sim::Loss},
    log::segment::SEGMENT_HEADER_BYTES,
    sequencer::WriteRequest,
};

/// The bytes of an entry beside its only batch.
const ENTRY_BYTES: u64 = 120;
const PAGE_BYTES: u64 = SEGMENT_HEADER_BYTES as u64;

/// A batch that was written.
#[derive(Clone, Copy, Debug)]
struct Written {
    end: u64,
    bytes: u64,
    is_tombstone: bool,
    at_ms: i64,
}

/// Bytes that were written to the disk.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Writes {
    pub(super) log: u64,
    pub(super) checkpoints: u64,
    pub(super) copies: u64,
}

pub(super) struct Rig {
    pub(super) engine: Engine,
    /// The batches of each partition; only the last one of each key if it is compacted.
    written: BTreeMap<u32, BTreeMap<u64, Written>>,
    pub(super) writes: Writes,
    /// The most cleanings that one checkpoint has committed.
    pub(super) most_committed: usize,
    uncommitted: usize,
}

pub(super) fn kept() -> PartitionPut {
    PartitionPut::default()
}

pub(super) fn compacted() -> PartitionPut {
    PartitionPut { key_index: true, compact: true, ..kept() }
}

pub(super) fn limited(retention_bytes: u64) -> PartitionPut {
    PartitionPut { retention_bytes, ..kept() }
}

impl Rig {
    /// Returns a shard with these partitions, numbered from 1. Each is a collection of its own.
    pub(super) fn new(partitions: &[PartitionPut]) -> Self {
        let mut rig = Self {
            engine: Engine::with_checkpoints(SEGMENT_BYTES),
            written: BTreeMap::new(),
            writes: Writes::default(),
            most_committed: 0,
            uncommitted: 0,
        };
        (1..).zip(partitions).for_each(|(partition, put)| rig.set(partition, *put));
        rig
    }

    pub(super) fn set(&mut self, partition: u32, put: PartitionPut) {
        let put = PartitionPut { partition, collection: partition, ..put };
        self.change(partition, ShardChange::PartitionPut(put));
    }

    pub(super) fn drop_partition(&mut self, partition: u32) {
        self.written.remove(&partition);
        self.change(partition, ShardChange::PartitionDrop(PartitionDrop { partition }));
    }

    pub(super) fn change(&mut self, partition: u32, change: ShardChange) {
        let version = self.engine.commits.len() as u64 + 1;
        let commands = vec![ShardCommand { id: partition.into(), version, change: Some(change) }];
        self.engine.accept(&WriteRequest::Control { commands, timestamp_ms: 0 });
        self.engine.commit();
    }

    /// Writes one entry with values of a size for some keys, or with their tombstones.
    pub(super) fn write(
        &mut self,
        partition: u32,
        keys: std::ops::Range<u64>,
        size: Option<usize>,
    ) {
        let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
        let value = size.map(|size| vec![7; size]);
        for key in keys.clone() {
            builder.push(0, Some(&key.to_be_bytes()), value.as_deref(), &[]).unwrap();
        }
        let batch = CheckedBatch::check(builder.finish_bytes().unwrap(), None).unwrap();
        let (bytes, count) = (batch.batch().len() as u64 + ENTRY_BYTES, keys.end - keys.start);
        let request = WriteRequest::Batch { partition, collection: partition, batch };
        let first = self.engine.accept(&request);
        self.engine.commit();
        self.writes.log += bytes;
        let has_keys = self.engine.shard.catalog().partitions.get(&partition).unwrap().key_index;
        let written = Written {
            end: first + count,
            bytes: bytes / count,
            is_tombstone: size.is_none(),
            at_ms: self.engine.now_ms,
        };
        let names = if has_keys { keys } else { first..first + count };
        self.written.entry(partition).or_default().extend(names.map(|name| (name, written)));
    }

    /// Trims, cleans and takes checkpoints, as far as the shard asks for it.
    pub(super) fn tend(&mut self) {
        let mut due = self.engine.shard.past_retention(self.engine.now_ms);
        for request in self.engine.shard.trim_together(&mut due, 0) {
            self.engine.accept(&request);
            self.engine.commit();
        }
        assert!((0..1000).any(|_| !self.step()), "cleaning comes to no end");
    }

    fn step(&mut self) -> bool {
        let shard = &self.engine.shard;
        while let Some(job) = shard.next_sidecar() {
            let result = job.run();
            shard.sidecar_done(&job, result);
        }
        shard.forget_removed();
        match shard.next_cleaning() {
            Some(CleanStep::Purge(up_to)) => {
                shard.purge(up_to).unwrap();
                self.engine.drive();
            }
            Some(CleanStep::Clean(job)) => {
                let done = job.run(&mut |_| {}).unwrap();
                self.writes.copies += done.written_bytes;
                shard.cleaned(job, done, &mut || {}).unwrap();
                self.uncommitted += 1;
            }
            None => {
                let Some(job) = shard.next_checkpoint() else { return false };
                let (finished, result) = job.run();
                shard.checkpointed(finished, &result);
                let CheckpointDone::Written { bytes } = result.unwrap() else { return false };
                self.writes.checkpoints += bytes;
                self.most_committed =
                    self.most_committed.max(std::mem::take(&mut self.uncommitted));
            }
        }
        true
    }

    pub(super) fn restart(self) -> Self {
        Self { engine: self.engine.restart(), uncommitted: 0, ..self }
    }

    /// Cuts the power at some point of the work that is due.
    pub(super) fn cut_power(mut self, seed: u64) -> Self {
        self.engine.disk.record();
        while self.step() {}
        let images = self.engine.disk.take_recording();
        let image = &images[usize::try_from(seed % images.len() as u64).unwrap()];
        Self {
            engine: self.engine.start_on(image.crash(Loss::Coins(seed))),
            uncommitted: 0,
            ..self
        }
    }

    /// Returns the sizes of the files of segments.
    fn segment_files(&self) -> Vec<u64> {
        let (disk, dir) = (&self.engine.disk, Path::new(DIR));
        let paths = disk.list(dir).unwrap().into_iter().map(|name| dir.join(name));
        let segments =
            paths.filter(|it| it.extension().is_some_and(|it| it == "log" || it == "history"));
        segments.map(|path| disk.open(&path, Access::Read).unwrap().len().unwrap()).collect()
    }

    /// Returns the size of the log on the disk. It leaves out the first page of each file, which is a third of it here.
    pub(super) fn log_bytes(&self) -> u64 {
        self.segment_files().iter().map(|len| len.saturating_sub(PAGE_BYTES)).sum()
    }

    /// Returns the size of the records that the log must have, with their headers.
    pub(super) fn live_bytes(&self) -> u64 {
        let old_ms = self.engine.now_ms.saturating_sub_unsigned(3 * TOMBSTONE_GRACE_MS);
        let of_partition = |(partition, written): (&u32, &BTreeMap<u64, Written>)| -> u64 {
            let start = self.engine.shard.log_start(*partition).unwrap();
            let is_live = |it: &&Written| it.end > start && !(it.is_tombstone && it.at_ms < old_ms);
            written.values().filter(is_live).map(|it| it.bytes).sum()
        };
        self.written.iter().map(of_partition).sum()
    }

    /// Asserts the bound that the guide states.
    pub(super) fn check_bound(&self) {
        let checkpoint = self.engine.shard.last_checkpoint().map_or(0, |(_, bytes)| bytes);
        let (log, live) = (self.log_bytes(), self.live_bytes());
        assert!(
            log <= 2 * live + 4 * SEGMENT_BYTES,
            "{log} bytes of log for {live} live ones, beside a checkpoint of {checkpoint}"
        );
    }

    /// Returns the keys of a partition's records in order, each with whether it has a value.
    pub(super) fn read(&self, partition: u32) -> Vec<(u64, bool)> {
        let shard = &self.engine.shard;
        let (bounds, mut found) = (shard.stream_bounds(partition), Vec::new());
        let mut from = bounds.log_start;
        while from < bounds.high_watermark {
            let fetched = shard.fetch(partition, from, 1 << 20).unwrap();
            from = fetched.next_offset;
            for batch in Batches::new(fetched.parts) {
                let records = batch.unwrap().records(DecompressLimit::new(1 << 20)).unwrap();
                for record in records.iter().map(Result::unwrap) {
                    let key = u64::from_be_bytes(record.key.unwrap().try_into().unwrap());
                    found.push((key, record.value.is_some()));
                }
            }
        }
        found
    }

    pub(super) fn tombstones(&self, partition: u32) -> usize {
        self.read(partition).iter().filter(|(_, has_value)| !has_value).count()
    }

    /// Asserts that each partition has its live records, and that no reader finds a deleted key.
    pub(super) fn check_records(&self) {
        let shard = &self.engine.shard;
        for (partition, written) in &self.written {
            let (read, start) = (self.read(*partition), shard.log_start(*partition).unwrap());
            let live = written.iter().filter(|(_, it)| it.end > start && !it.is_tombstone);
            let live: Vec<u64> = live.map(|(key, _)| *key).collect();
            if !shard.catalog().partitions.get(partition).unwrap().key_index {
                assert_eq!(read.len(), live.len(), "partition {partition}");
                continue;
            }
            let last: BTreeMap<u64, bool> = read.into_iter().collect();
            let keys = last.into_iter().filter(|(_, has_value)| *has_value).map(|(key, _)| key);
            assert_eq!(keys.collect::<Vec<_>>(), live, "partition {partition}");
            for key in live {
                assert!(shard.get(*partition, &key.to_be_bytes()).unwrap().is_some());
            }
        }
    }

    /// Lets the log's time pass, with a small write to a partition without keys.
    pub(super) fn wait(&mut self, partition: u32, ms: u64) {
        self.engine.now_ms += ms.cast_signed();
        self.write(partition, 0..1, Some(1));
        self.tend();
    }

    /// Writes records that are kept, until all earlier ones are below a checkpoint.
    pub(super) fn roll(&mut self, partition: u32) {
        for _ in 0..12 {
            self.write(partition, 0..1, Some(2000));
        }
        self.engine.clean();
    }
}
