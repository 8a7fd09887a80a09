//! Three shards split and move the partitions of a collection, and equal a map that never moved anything.
//! Meanwhile partitions jump to later offsets, Raft truncates entries, and shards crash.

mod mover;

use std::collections::BTreeMap;

use bytes::Bytes;
use prkdb_testkit::Rng;
use prkdb_types::{
    BatchBuilder, Cleanup, CollectionName, CollectionSettings, Compression, DecompressLimit,
    ErrorCode, ProducerStamp,
    batch::{Batches, CheckedBatch},
    command::PartitionPlace,
    headers::{Operation, Ttl},
};

use super::engine::{COLLECTION, Engine, draw_target, skip};
use crate::{
    bug::{Bug, plant},
    kv::{
        catalog::CollectionEntry,
        layout::{Activity, Layout},
        lineage::{is_annex, owner_of},
        tree::NEVER,
    },
    sequencer::{Answer, Condition, Verdict, WriteRequest},
};

const KEYS: u64 = 48;
const ROUNDS: usize = 300;

/// The last write of a key.
#[derive(Clone, Debug, PartialEq)]
struct Written {
    key: Bytes,
    value: Option<Bytes>,
    expires_ms: i64,
    number: u32,
    offset: u64,
}

/// A write that was accepted, and lasts if its shard reaches a number of commits.
struct Staged {
    shard: usize,
    commit: usize,
    request: WriteRequest,
    records: Vec<Written>,
}

#[derive(Debug, Default)]
struct Counts {
    splits: usize,
    moves: usize,
    cancelled: usize,
    repeats: usize,
    outside: usize,
    power_cuts: usize,
    settled: usize,
    truncations: usize,
    /// Jumps of partitions that were being split or moved.
    busy_jumps: usize,
}

struct World {
    rng: Rng,
    shards: Vec<Engine>,
    row: CollectionEntry,
    next_partition: u32,
    next_producer: i64,
    staged: Vec<Staged>,
    applied: Vec<Staged>,
    keys: BTreeMap<Bytes, Written>,
    /// The target of the last committed jump, by the number of its partition.
    floors: BTreeMap<u32, u64>,
    counts: Counts,
}

fn key(number: u64) -> Bytes {
    format!("k{number:02}").into()
}

impl World {
    fn new(seed: u64) -> Self {
        let cleanup = if seed.is_multiple_of(2) { Cleanup::Compact } else { Cleanup::Keep };
        let row = CollectionEntry {
            id: COLLECTION,
            version: 1,
            name: CollectionName::default_name(),
            settings: CollectionSettings { cleanup, ..CollectionSettings::with_partitions(1) },
            created_ms: 0,
            partitions: vec![PartitionPlace { partition: 1, number: 0, shard: 0 }],
            is_dropped: false,
            layout: Layout::with_split_keys(&[]),
        };
        Self {
            rng: Rng::new(seed),
            shards: (0..3).map(|_| Engine::without_partitions()).collect(),
            row,
            next_partition: 2,
            next_producer: 1,
            staged: Vec::new(),
            applied: Vec::new(),
            keys: BTreeMap::new(),
            floors: BTreeMap::new(),
            counts: Counts::default(),
        }
    }

    fn pick(&mut self, count: usize) -> usize {
        self.rng.below(count)
    }

    fn draw(&mut self, end: u64) -> u64 {
        self.rng.next_u64() % end
    }

    fn owner(&self, key: &[u8]) -> PartitionPlace {
        let mut ranges = self.row.layout.ranges.iter();
        self.row.partitions
            [ranges.position(|it| *it.from <= *key && (it.to.is_empty() || *key < *it.to)).unwrap()]
    }

    /// Writes a key, or it and its neighbour as a batch, sometimes as a client that has missed a split.
    fn write(&mut self) {
        let first = self.draw(KEYS);
        let mut place = self.owner(&key(first));
        let parent = self.row.layout.ancestors(place.number).next();
        if let Some(parent) = parent.filter(|_| self.draw(6) == 0) {
            place = self.row.place(parent).unwrap();
        }
        self.next_producer += 1;
        let stamp = ProducerStamp { id: self.next_producer, epoch: 0, base_sequence: 0 };
        let value = Bytes::from(format!("{:080}", self.next_producer));
        let (partition, collection, timestamp_ms, condition) =
            (place.partition, COLLECTION, 3, Condition::None);
        let (producer, mut own_ttl) = (Some(stamp), None);
        let (request, records) = match self.draw(4) {
            0 => (
                WriteRequest::Delete {
                    partition,
                    collection,
                    key: key(first),
                    timestamp_ms,
                    producer,
                    condition,
                },
                vec![(key(first), None)],
            ),
            1 => {
                let records = vec![(key(first), Some(value)), (key(first + 1), None)];
                let mut builder = BatchBuilder::new(stamp, Compression::Lz4);
                records.iter().for_each(|(key, value)| {
                    builder.push(4, Some(key), value.as_deref(), &[]).unwrap();
                });
                let batch = CheckedBatch::check(builder.finish_bytes().unwrap(), None).unwrap();
                (WriteRequest::Batch { partition, collection, batch }, records)
            }
            kind => {
                own_ttl = (kind == 2).then(|| 1 + self.draw(900));
                let (ttl, headers) = (own_ttl.map(Ttl::Ms), Vec::new());
                let put = WriteRequest::Put {
                    partition,
                    collection,
                    key: key(first),
                    value: value.clone(),
                    timestamp_ms,
                    producer,
                    condition,
                    ttl,
                    headers,
                };
                (put, vec![(key(first), Some(value))])
            }
        };
        self.send(place, request, records, own_ttl);
    }

    /// Stages the records of a request that is accepted.
    fn send(
        &mut self,
        place: PartitionPlace,
        request: WriteRequest,
        records: Vec<(Bytes, Option<Bytes>)>,
        own_ttl: Option<u64>,
    ) {
        let PartitionPlace { partition, number, shard } = place;
        let shard = shard as usize;
        let engine = &mut self.shards[shard];
        match engine.decide(&request) {
            Verdict::Accepted { base_offset, .. } => {
                assert!(Some(&base_offset) >= self.floors.get(&number), "a skipped offset is used");
                let default = engine.shard.catalog().partitions.get(&partition).unwrap().ttl_ms;
                let ttl_ms = own_ttl.or((default > 0).then_some(default));
                let expires_ms =
                    ttl_ms.map_or(NEVER, |ms| engine.now_ms.saturating_add_unsigned(ms));
                let written =
                    |((key, value), offset)| Written { key, value, expires_ms, number, offset };
                let records = records.into_iter().zip(base_offset..).map(written).collect();
                self.staged.push(Staged { shard, commit: engine.commits.len(), request, records });
            }
            Verdict::Answered { answer: Answer::Refused(refusal), .. } => {
                use ErrorCode::{NoLeader, PartitionNotFound, WrongPartition};
                assert!(
                    matches!(refusal.code, NoLeader | PartitionNotFound | WrongPartition),
                    "{refusal}"
                );
                self.counts.outside += usize::from(refusal.code == WrongPartition);
            }
            other => {
                assert!(matches!(other, Verdict::Answered { answer: Answer::Absent { .. }, .. }));
            }
        }
    }

    /// Sends an applied write again, to wherever its partition is now.
    fn repeat(&mut self) {
        let at = self.pick(self.applied.len().max(1));
        let Some(Staged { request, records, .. }) = self.applied.get(at) else { return };
        let (mut request, place) = (request.clone(), self.row.place(records[0].number).unwrap());
        if let WriteRequest::Put { partition, .. }
        | WriteRequest::Delete { partition, .. }
        | WriteRequest::Batch { partition, .. } = &mut request
        {
            *partition = place.partition;
        }
        match self.shards[place.shard as usize].decide(&request) {
            Verdict::Answered { answer: Answer::Duplicate { base_offset, .. }, .. } => {
                assert_eq!(base_offset, records[0].offset);
                self.counts.repeats += 1;
            }
            Verdict::Answered { answer: Answer::Refused(refusal), .. }
                if refusal.code == ErrorCode::NoLeader => {}
            other => panic!("a repeat got {other:?}"),
        }
    }

    /// Skips offsets as a rewind does. The entry is committed now, or shares the fate of the round's other writes.
    fn jump(&mut self) {
        let PartitionPlace { partition, number, shard } = self.rng.pick(&self.row.partitions);
        let engine = &mut self.shards[shard as usize];
        if !engine.shard.catalog().serves(partition) {
            return;
        }
        let to = draw_target(&mut self.rng, engine.shard.log_end(partition));
        engine.accept(&skip(partition, to));
        if self.rng.below(2) == 0 {
            engine.commit();
            self.floors.insert(number, to);
        }
        self.counts.busy_jumps += usize::from(self.row.activity(number) != Activity::Idle);
    }

    fn sweep(&mut self, shard: usize) -> bool {
        let engine = &mut self.shards[shard];
        let Some(expired) = engine.shard.expired(engine.now_ms, 8, 1000).pop() else {
            return false;
        };
        let (partition, keys, reason) = (expired.partition, expired.keys, Operation::Expired);
        let phase = engine.shard.catalog().phase(owner_of(partition));
        assert!(phase.is_served(), "keys that cannot be swept displace the others: {phase:?}");
        engine.decide(&WriteRequest::Sweep { partition, collection: COLLECTION, keys, reason });
        true
    }

    /// Each shard commits what it has accepted, or loses it in a power cut or a truncation.
    fn end_round(&mut self, has_faults: bool) {
        for mut engine in std::mem::take(&mut self.shards) {
            match self.draw(40) {
                0 if has_faults => {
                    self.counts.power_cuts += 1;
                    engine = engine.crash();
                }
                4 | 5 if has_faults => {
                    self.counts.truncations += 1;
                    engine.truncate_accepted();
                }
                1..=3 => {
                    engine.commit();
                    engine.shard.mark_obsolete(1000, &mut |_| true);
                    engine.clean();
                }
                6 if engine.now_ms / 10 % 4 == 0 => {
                    let swept = engine.sweep(crate::SweepScope::WholeLog);
                    assert!(matches!(swept, Ok(_) | Err(crate::Obstacle::Held)), "{swept:?}");
                }
                _ => drop(engine.commit()),
            }
            engine.now_ms += 10;
            self.shards.push(engine);
        }
        for staged in std::mem::take(&mut self.staged) {
            if staged.commit < self.shards[staged.shard].commits.len() {
                for record in &staged.records {
                    let before = self.keys.insert(record.key.clone(), record.clone());
                    assert!(before.is_none_or(|it| it.offset < record.offset), "a version falls");
                }
                self.applied.push(staged);
            }
        }
    }

    /// At most one partition takes each key, and its shard has the key as it was written. Returns the keys that none takes.
    fn compare_keys(&self) -> usize {
        let mut unserved = 0;
        for key in (0..=KEYS).map(key) {
            let serving = self.shards.iter().flat_map(|engine| {
                let catalog = engine.shard.catalog();
                let takes = |partition: &u32| {
                    !is_annex(*partition)
                        && catalog.serves(*partition)
                        && catalog.role(*partition).is_none_or(|role| role.contains(&key))
                };
                vec![&engine.shard; catalog.partitions.keys().copied().filter(takes).count()]
            });
            let shard = match serving.collect::<Vec<_>>()[..] {
                [] => {
                    unserved += 1;
                    continue;
                }
                [shard] => shard,
                _ => panic!("several partitions take {key:?}"),
            };
            let wanted = self
                .keys
                .get(&key)
                .filter(|it| it.value.is_some() && it.expires_ms > shard.log_time_ms());
            let found = shard.get(COLLECTION, &key).unwrap();
            assert_eq!(
                found.as_ref().map(|it| &it.value),
                wanted.and_then(|it| it.value.as_ref()),
                "the value of {key:?}"
            );
            let Some((found, wanted)) = found.zip(wanted) else { continue };
            assert_eq!(found.expires_ms, wanted.expires_ms, "the expiry of {key:?}");
            assert_eq!(found.version, wanted.offset, "the version of {key:?}");
        }
        unserved
    }

    /// The records, parents first, lead to the same keys, and without compaction each write is at its offset.
    fn compare_streams(&self) {
        let (mut all, mut replayed) = (BTreeMap::new(), BTreeMap::new());
        for place in &self.row.partitions {
            let shard = &self.shards[place.shard as usize].shard;
            let bounds = shard.stream_bounds(place.partition);
            let mut from = bounds.log_start;
            while from < bounds.high_watermark {
                let fetched = shard.fetch(place.partition, from, 1000).unwrap();
                from = fetched.next_offset;
                for batch in Batches::new(fetched.parts) {
                    for record in &batch.unwrap().records(DecompressLimit::new(1 << 20)).unwrap() {
                        let record = record.unwrap();
                        let (key, value) = (record.key_bytes().unwrap(), record.value_bytes());
                        all.insert((place.number, record.offset), (key.clone(), value.clone()));
                        replayed.insert(key, value);
                    }
                }
            }
        }
        let written = self.applied.iter().flat_map(|write| &write.records);
        let written: std::collections::BTreeSet<_> =
            written.map(|it| (it.number, it.offset)).collect();
        let count: usize = self.applied.iter().map(|write| write.records.len()).sum();
        assert_eq!(written.len(), count, "two records have the same offset");
        assert!(
            all.iter().all(|(at, (_, value))| value.is_none() || written.contains(at)),
            "a copy is read"
        );
        replayed.retain(|_, value| value.is_some());
        let lasting = self.keys.values().filter(|it| it.value.is_some() && it.expires_ms == NEVER);
        assert_eq!(replayed, lasting.map(|it| (it.key.clone(), it.value.clone())).collect());
        assert_eq!(
            self.shards.iter().map(|engine| engine.shard.stats().keys).sum::<u64>(),
            replayed.len() as u64
        );
        for it in self
            .applied
            .iter()
            .flat_map(|write| &write.records)
            .filter(|_| self.row.settings.cleanup == Cleanup::Keep)
        {
            assert_eq!(all.get(&(it.number, it.offset)), Some(&(it.key.clone(), it.value.clone())));
        }
    }

    /// A shard shows the keys of the partitions that it has, and no others.
    fn compare_scans(&self) {
        for shard in self.shards.iter().map(|engine| &engine.shard) {
            let Some(snapshot) = shard.scan(COLLECTION) else { continue };
            let (hidden, all) = (shard.catalog().hidden(COLLECTION), std::ops::Bound::Unbounded);
            let leaves: Vec<_> = snapshot.range(all, all).collect();
            assert!(leaves.iter().all(|(_, leaf)| !hidden.contains(&leaf.partition)));
            assert_eq!(snapshot.range(all, all).count(), leaves.len());
        }
    }
}

fn run(seed: u64) -> Counts {
    let mut world = World::new(seed);
    for _ in 0..ROUNDS {
        for _ in 0..=world.draw(8) {
            let shard = world.pick(3);
            match world.draw(25) {
                0..=8 => world.write(),
                9 => world.repeat(),
                10 => drop(world.sweep(shard)),
                11 => world.begin_something(),
                12..=15 => world.tell(shard),
                16 | 17 => world.forget(shard),
                18 => {
                    let at = world.pick(world.row.partitions.len());
                    world.settle(world.row.partitions[at]);
                }
                // A third of the histories keep dense offsets.
                19 if !seed.is_multiple_of(3) && world.draw(2) == 0 => world.jump(),
                _ => world.take_step(),
            }
        }
        world.end_round(true);
        world.compare_keys();
        world.compare_scans();
    }
    while !world.is_settled() {
        (0..3).for_each(|shard| world.tell(shard));
        world.take_step();
        (0..3).for_each(|shard| world.forget(shard));
        world.end_round(false);
    }
    assert_eq!(world.compare_keys(), 0);
    for shard in 0..3 {
        world.shards[shard].now_ms += 2000;
        while world.sweep(shard) {
            world.shards[shard].commit();
        }
        world.shards[shard].clean();
    }
    world.compare_streams();
    world.counts
}

#[test]
#[ignore = "slow"]
fn splits_and_moves_change_nothing_that_was_written() {
    let seeds = std::env::var("PRKDB_RESHAPE_SEEDS")
        .map_or(prkdb_testkit::sweep(40), |count| count.parse().unwrap());
    let mut sums = [0; 9];
    for seed in 0..seeds {
        let it = std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| panic!("seed {seed}"));
        let counts = [
            it.splits,
            it.moves,
            it.cancelled,
            it.repeats,
            it.outside,
            it.power_cuts,
            it.settled,
            it.truncations,
            it.busy_jumps,
        ];
        sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    assert!(
        sums.iter().all(|sum| *sum > prkdb_testkit::sweep(20)),
        "splits, moves, cancelled, repeats, outside, power cuts, settled, truncations, jumps: {sums:?}"
    );
}

#[test]
#[should_panic(expected = "the expiry of")]
fn a_copy_that_begins_a_time_to_live_again_is_caught() {
    let _planted = plant(Bug::CopyRestartsTtl);
    for seed in 0..5 {
        run(seed);
    }
}
