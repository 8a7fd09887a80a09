//! Consumers of a shard on the real disk, whose segments are removed from the page cache.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use prkdb_types::{
    BatchBuilder, Compression, ProducerStamp, ShardCommand,
    batch::CheckedBatch,
    command::{PartitionPut, ShardChange},
};
use tempfile::TempDir;

use super::*;
use crate::{
    ShardOptions,
    clock::SeededRng,
    disk::{Disk, RealDisk, sim::SimDisk},
    log::{
        DirectWriter, PrepareMode,
        entry::{Entry, LogId, Payload},
    },
    sequencer::{Sequencer, SequencerLimits, Verdict, WriteRequest},
};

const SEGMENT_BYTES: u64 = 10 << 20;
const BUFFER: u64 = CHUNK_BYTES as u64;
const NOW: Duration = Duration::ZERO;
/// The partition that fills the last segment of the others.
const FILLER: u32 = 3;

struct Rig {
    shard: Shard,
    sequencer: Sequencer,
    index: u64,
    /// Set if large groups go past the page cache.
    direct: Option<DirectWriter>,
}

impl Rig {
    /// Returns a shard in whose sealed segments partitions 1 and 2 take turns with batches of these sizes.
    fn new(disk: Arc<dyn Disk>, dir: &Path, sizes: [usize; 2], rounds: usize) -> Self {
        let options = ShardOptions {
            shard: 1,
            cluster_id: [1; 16],
            segment_bytes_first: SEGMENT_BYTES,
            segment_bytes_max: SEGMENT_BYTES,
            tail_cache_bytes: 4 << 20,
            producer_bytes_max: 1 << 20,
            checkpoint_bytes: u64::MAX,
            tombstone_grace_ms: 0,
        };
        let limits = SequencerLimits {
            entry_bytes_max: 8 << 20,
            in_flight_bytes_max: 16 << 20,
            in_flight_entries_max: 16,
            index_bytes_max: u64::MAX,
        };
        let (shard, _) = Shard::open(disk, dir, &options, &mut SeededRng::new(1), 0).unwrap();
        let mut rig = Self { shard, sequencer: Sequencer::open(1, limits), index: 0, direct: None };
        let command = |partition: u32| {
            let put = PartitionPut { partition, collection: partition, ..PartitionPut::default() };
            let change = Some(ShardChange::PartitionPut(put));
            ShardCommand { id: partition.into(), version: 1, change }
        };
        let commands = (1..=FILLER).map(command).collect();
        rig.commit(&WriteRequest::Control { commands, timestamp_ms: 0 });
        for _ in 0..rounds {
            (1..).zip(sizes).for_each(|(partition, size)| rig.write(partition, size));
        }
        let segments = rig.shard.segments.count();
        while rig.shard.segments.count() == segments {
            rig.write(FILLER, 1 << 20);
        }
        rig
    }

    /// Returns it on the real disk, out of the page cache; `None` where files never leave memory.
    fn cold(sizes: [usize; 2], rounds: usize) -> Option<(Self, TempDir)> {
        let dir = tempfile::tempdir().unwrap();
        let rig = Self::new(Arc::new(RealDisk), dir.path(), sizes, rounds);
        rig.evict();
        let (first, _) = rig.shard.segments.written().swap_remove(0);
        first.map_now();
        (!first.is_in_memory(1 << 20..2 << 20)).then_some((rig, dir))
    }

    fn evict(&self) {
        for (segment, _) in self.shard.segments.written() {
            let file = File::open(&segment.path).unwrap();
            file.sync_all().unwrap();
            rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        }
    }

    fn write(&mut self, partition: u32, size: usize) {
        let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
        let value = self.index.to_be_bytes().repeat(size / 8);
        builder.push(0, None, Some(&value), &[]).unwrap();
        let batch = CheckedBatch::check(builder.finish_bytes().unwrap(), None).unwrap();
        self.commit(&WriteRequest::Batch { partition, collection: partition, batch });
    }

    fn commit(&mut self, request: &WriteRequest) {
        let shard = &self.shard;
        assert!(matches!(shard.decide(&mut self.sequencer, request, 5), Verdict::Accepted { .. }));
        let id = LogId { term: 1, index: self.index };
        let payload = Payload::Normal(self.sequencer.take_entry().unwrap());
        shard.append(vec![Entry { id, is_void: false, payload }]).unwrap();
        while shard.has_unflushed() {
            if let Some(job) = shard.next_flush() {
                let result = match &mut self.direct {
                    Some(direct) => direct.write(&job).and_then(|_| job.sync()),
                    None => job.run(),
                };
                shard.flushed(job, result).unwrap();
            } else if let Some(job) = shard.next_prepare() {
                let result = job.run(PrepareMode::Allocate);
                shard.prepared(job, result).unwrap();
            }
        }
        self.sequencer.resolved(shard.apply(id).unwrap().sequence);
        self.index += 1;
    }

    /// Fetches as a node does. Also returns whether the fetch needed the disk.
    fn fetch(
        &self,
        (partition, from): (u32, u64),
        buffers: &ReadAhead,
        now: Duration,
    ) -> Result<(Fetched, bool), StorageError> {
        let fetch = Fetch::new(partition, from, 700_000);
        let warm = self.shard.fetch_from_memory(fetch, buffers, now)?;
        let is_cold = warm.is_none();
        let served = warm.map_or_else(|| self.shard.fetch_from_disk(fetch, buffers, now), Ok)?;
        if let Some(from) = served.read_ahead_from {
            self.shard.read_ahead(partition, from, buffers, now);
        }
        Ok((served.fetched, is_cold))
    }

    /// Returns all bytes of a partition, and how many fetches needed the disk.
    fn consume(&self, partition: u32, buffers: &ReadAhead) -> (Vec<u8>, usize) {
        let (mut bytes, mut cold, mut from) = (Vec::new(), 0, 0);
        while from < self.shard.log_end(partition) {
            let (fetched, is_cold) = self.fetch((partition, from), buffers, NOW).unwrap();
            bytes.extend(fetched.parts.concat());
            (from, cold) = (fetched.next_offset, cold + usize::from(is_cold));
        }
        (bytes, cold)
    }

    /// Returns all bytes of a partition, read through the page cache.
    fn expected(&self, partition: u32) -> Vec<u8> {
        let batch = |from| self.shard.fetch(partition, from, 1).unwrap().parts.concat();
        (0..self.shard.log_end(partition)).map(batch).collect::<Vec<_>>().concat()
    }

    fn is_in_page_cache(&self, partition: u32, from: u64) -> bool {
        let fetch = Fetch::new(partition, from, 1);
        self.shard.fetch_from_memory(fetch, &ReadAhead::new(0), NOW).unwrap().is_some()
    }
}

#[test]
fn a_late_consumer_waits_for_the_disk_once_and_needs_two_buffers() {
    for sizes in [[300_000, 8], [100_008, 200_000]] {
        let Some((rig, _dir)) = Rig::cold(sizes, 50) else { return };
        let buffers = ReadAhead::new(10 * BUFFER);
        let (bytes, cold) = rig.consume(1, &buffers);
        assert_eq!((cold, buffers.bytes().0), (1, 2 * BUFFER), "{sizes:?}");
        assert!(!rig.is_in_page_cache(1, 20));
        assert!(bytes == rig.expected(1), "{sizes:?}");
    }
}

#[test]
fn a_consumer_just_behind_a_roll_needs_no_disk_after_direct_writes() {
    let Some((mut rig, _dir)) = Rig::cold([8, 8], 1) else { return };
    let (segments, buffers) = (rig.shard.segments.count(), ReadAhead::new(0));
    rig.direct = Some(DirectWriter::default());
    while rig.shard.segments.count() == segments {
        rig.write(1, 500_000);
    }
    let from = rig.shard.log_end(1) - 4;
    let (fetched, is_cold) = rig.fetch((1, from), &buffers, NOW).unwrap();
    assert!(!is_cold && fetched.next_offset == from + 1);
    let (sealed, _) = rig.shard.segments.written().swap_remove(segments - 1);
    let is_direct = sealed.is_written_directly.load(Ordering::Relaxed);
    assert_eq!(rig.fetch((1, 4), &buffers, NOW).unwrap().1, is_direct, "the tail cache ends");
}

#[test]
fn a_second_consumer_fills_the_page_cache_for_all_others() {
    let Some((rig, _dir)) = Rig::cold([300_000, 8], 30) else { return };
    let buffers = ReadAhead::new(10 * BUFFER);
    let (first, _) = rig.consume(1, &buffers);
    assert!(rig.consume(1, &buffers).0 == first);
    assert_eq!(rig.consume(1, &buffers), (first, 0));
    assert!(rig.is_in_page_cache(1, 1));
}

#[test]
fn small_scattered_and_huge_batches_go_through_the_page_cache() {
    for (sizes, rounds) in [([2000, 2000], 100), ([8, 200_000], 10), ([CHUNK_BYTES, 8], 2)] {
        let Some((rig, _dir)) = Rig::cold(sizes, rounds) else { return };
        let buffers = ReadAhead::new(10 * BUFFER);
        let (bytes, cold) = rig.consume(1, &buffers);
        assert!(cold > 0 && bytes == rig.expected(1), "{sizes:?}");
        assert_eq!((buffers.bytes().0, rig.consume(1, &buffers).1), (0, 0), "{sizes:?}");
    }
}

#[test]
fn a_buffer_is_reused_only_after_its_consumer_has_left_and_its_answers_are_sent() {
    let disk = SimDisk::new();
    let rig = Rig::new(Arc::new(disk), Path::new("/"), [300_000, 300_000], 45);
    let buffers = ReadAhead::new(BUFFER);
    let has_chunk = |partition, from, seconds| {
        let now = Duration::from_secs(seconds);
        rig.fetch((partition, from), &buffers, now).unwrap();
        // The simulated disk has no page cache.
        !rig.fetch((partition, from), &buffers, now).unwrap().1
    };
    let (unsent, _) = rig.fetch((1, 0), &buffers, NOW).unwrap();
    assert!(has_chunk(1, 2, 9));
    assert!(!has_chunk(2, 0, 18));
    assert!(!has_chunk(2, 0, 19));
    assert!(rig.expected(1).starts_with(&unsent.parts.concat()));
    drop(unsent);
    assert!(has_chunk(2, 0, 19));
    assert!(rig.consume(2, &buffers).0 == rig.expected(2));
    assert_eq!(buffers.bytes(), (BUFFER, BUFFER));
}

#[test]
fn a_chunk_that_no_other_follows_gives_its_buffer_back_at_its_end() {
    let rig = Rig::new(Arc::new(SimDisk::new()), Path::new("/"), [300_000, 300_000], 10);
    let buffers = ReadAhead::new(BUFFER);
    for partition in [1, 2] {
        let (bytes, cold) = rig.consume(partition, &buffers);
        assert!(bytes == rig.expected(partition));
        assert_eq!(cold, 1, "partition {partition} has found no free buffer");
    }
}

#[test]
fn a_batch_that_does_not_fit_is_not_read() {
    let rig = Rig::new(Arc::new(SimDisk::new()), Path::new("/"), [300_000, 8], 3);
    let (size, buffers) = (rig.shard.fetch(1, 1, 1).unwrap().bytes, ReadAhead::new(0));
    let within = |bytes_max| Fetch { must_fit: true, ..Fetch::new(1, 1, bytes_max) };
    let served = rig.shard.fetch_from_memory(within(size - 1), &buffers, NOW).unwrap();
    let fetched = served.expect("it needs no disk").fetched;
    assert_eq!((fetched.bytes, fetched.next_offset), (0, 1));
    let fetched = rig.shard.fetch_from_disk(within(size), &buffers, NOW).unwrap().fetched;
    assert_eq!((fetched.bytes, fetched.next_offset), (size, 2));
}

#[test]
fn damage_in_a_chunk_is_found_after_the_batches_before_it() {
    let Some((rig, _dir)) = Rig::cold([300_000, 8], 10) else { return };
    let (segment, _) = rig.shard.segments.written().swap_remove(0);
    let file = File::options().write(true).open(&segment.path).unwrap();
    file.write_all_at(b"damage", 450_000).unwrap();
    rig.evict();
    let buffers = ReadAhead::new(BUFFER);
    assert_eq!(rig.fetch((1, 0), &buffers, NOW).unwrap().0.next_offset, 1);
    assert!(matches!(rig.fetch((1, 1), &buffers, NOW), Err(StorageError::Corrupt { .. })));
    assert!(buffers.bytes().0 > 0 && rig.shard.take_met_damage().is_some());
}

#[test]
fn a_segment_that_has_lost_its_name_is_still_read() {
    let Some((rig, _dir)) = Rig::cold([300_000, 8], 10) else { return };
    let (segment, _) = rig.shard.segments.written().swap_remove(0);
    std::fs::remove_file(&segment.path).unwrap();
    std::fs::write(&segment.path, "other").unwrap();
    assert!(rig.consume(1, &ReadAhead::new(BUFFER)).0 == rig.expected(1));
}

#[test]
fn consumers_late_replicas_and_keys_count_as_readers() {
    let mut rig = Rig::new(Arc::new(SimDisk::new()), Path::new("/"), [8, 8], 1);
    rig.shard.take_has_reader();
    rig.write(1, 8);
    assert!(!rig.shard.take_has_reader());
    rig.consume(1, &ReadAhead::new(0));
    assert_eq!([rig.shard.take_has_reader(), rig.shard.take_has_reader()], [true, false]);
    rig.shard.read(1..2, 1).unwrap();
    assert!(rig.shard.take_has_reader());

    let put = PartitionPut { partition: 4, collection: 4, key_index: true, ..Default::default() };
    let change = Some(ShardChange::PartitionPut(put));
    let commands = vec![ShardCommand { id: 4, version: 1, change }];
    rig.commit(&WriteRequest::Control { commands, timestamp_ms: 0 });
    rig.shard.take_has_reader();
    rig.write(4, 8);
    assert!(rig.shard.take_has_reader());
}
