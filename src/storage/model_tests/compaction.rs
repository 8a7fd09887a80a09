//! Marked partitions against Kafka's rules of compaction. After each step, every record that has gone must have been
//! free to go.

use std::collections::BTreeMap;

use prkdb_testkit::Rng;
use prkdb_types::{
    BatchBuilder, Cleanup, CollectionName, CollectionSettings, Compression, DecompressLimit,
    KeyIndex, ProducerStamp, Retention,
    batch::{Batches, CheckedBatch},
    command::{CollectionProperties, PartitionPlace},
};

use super::engine::Engine;
use crate::{
    bug::{self, Bug},
    disk::sim::Loss,
    kv::{
        catalog::CollectionEntry,
        compaction::{CLIENT_PARTITIONER, DIRTY_RATIO, LAG_MS, TOMBSTONE_RETENTION_MS},
    },
    sequencer::WriteRequest,
};

/// The collection 1 has no key index and may have a retention. The collection 2 has a key index.
const PARTITIONS: [(u32, u32); 4] = [(1, 1), (2, 1), (3, 2), (4, 2)];
const INDEXED: u32 = 2;

#[derive(Clone, Debug, PartialEq)]
struct Record {
    key: Vec<u8>,
    value: Option<Vec<u8>>,
}

#[derive(Default)]
struct Partition {
    /// By offset, with the append time.
    written: Vec<(Record, i64)>,
    /// The offsets that could be read after the last step, or were written since.
    present: Vec<usize>,
    /// When each offset could last be read.
    seen_ms: BTreeMap<usize, i64>,
    /// The end of the removed tombstones, as the shard reported it after the last step.
    reported_end: u64,
}

impl Partition {
    /// Checks that only a tombstone that was written until a time can raise the reported end.
    fn check_reported(&mut self, end: u64, written_until_ms: i64) {
        if end > std::mem::replace(&mut self.reported_end, end) {
            let (record, at_ms) = &self.written[usize::try_from(end).unwrap() - 1];
            let is_old = record.value.is_none() && *at_ms <= written_until_ms;
            assert!(is_old, "readers are told of a tombstone that was only replaced");
        }
    }
}

#[derive(Debug, Default)]
struct Removed {
    replaced: usize,
    tombstones: usize,
    trimmed: usize,
}

struct World {
    engine: Engine,
    rng: Rng,
    partitions: BTreeMap<u32, Partition>,
    latest: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    version: u64,
    lag_ms: i64,
    tombstone_ms: i64,
    retention: Retention,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            engine: Engine::without_partitions(),
            rng: Rng::new(seed),
            partitions: PARTITIONS.map(|(partition, _)| (partition, Partition::default())).into(),
            latest: BTreeMap::new(),
            version: 0,
            lag_ms: 0,
            tombstone_ms: 0,
            retention: Retention::default(),
        };
        world.configure();
        world
    }

    fn configure(&mut self) {
        self.version += 1;
        self.lag_ms = self.rng.pick(&[0, 0, 300, 2000]);
        self.tombstone_ms = self.rng.pick(&[0, 100, 1000]);
        self.retention = Retention {
            ms: self.rng.pick(&[None, None, Some(3000)]),
            bytes: self.rng.pick(&[None, None, Some(3000)]),
        };
        let properties = [
            (LAG_MS, self.lag_ms.to_string()),
            (TOMBSTONE_RETENTION_MS, self.tombstone_ms.to_string()),
            (DIRTY_RATIO, self.rng.pick(&["0", "0.4"]).to_owned()),
            (CLIENT_PARTITIONER.0, CLIENT_PARTITIONER.1.to_owned()),
        ];
        let properties = BTreeMap::from(properties.map(|(name, value)| (name.to_owned(), value)));
        let mut records = Vec::new();
        for (id, key_index, retention) in
            [(1, KeyIndex::Off, self.retention), (INDEXED, KeyIndex::On, Retention::default())]
        {
            let place =
                |number| PartitionPlace { partition: 2 * id - 1 + number, number, shard: 1 };
            let row = CollectionEntry {
                id,
                version: self.version,
                name: CollectionName::parse(&format!("c{id}")).unwrap(),
                settings: CollectionSettings {
                    cleanup: Cleanup::Compact,
                    key_index,
                    retention,
                    ..CollectionSettings::with_partitions(2)
                },
                created_ms: 0,
                partitions: vec![place(0), place(1)],
                is_dropped: false,
                layout: crate::kv::layout::Layout::default(),
            };
            records.push(row.command().to_record());
            records.push(
                CollectionProperties { collection: id, properties: properties.clone() }
                    .into_record(),
            );
            records.extend(
                row.partitions.iter().map(|place| row.partition_command(place).to_record()),
            );
        }
        self.engine.accept(&WriteRequest::Catalog { records, timestamp_ms: 0 });
        self.engine.commit();
    }

    /// Writes a batch. A few keys are written often, and the others so rarely that their segments stay.
    fn write(&mut self) {
        let (partition, collection) = self.rng.pick(&PARTITIONS);
        let mut builder = BatchBuilder::new(
            ProducerStamp::NONE,
            self.rng.pick(&[Compression::None, Compression::Lz4]),
        );
        let model = self.partitions.get_mut(&partition).unwrap();
        let keys = self.rng.pick(&[4, 4, 60]);
        for _ in 0..=self.rng.below(12) {
            let number = self.rng.below(keys);
            let key = if number == 0 { Vec::new() } else { number.to_string().into_bytes() };
            let value = (self.rng.below(5) > 0).then(|| self.rng.bytes(60));
            builder.push(0, Some(&key), value.as_deref(), &[]).unwrap();
            if collection == INDEXED && number > 0 {
                self.latest.insert(key.clone(), value.clone());
            }
            model.present.push(model.written.len());
            model.written.push((Record { key, value }, self.engine.now_ms));
        }
        let batch = CheckedBatch::check(builder.finish().unwrap().to_bytes(), None).unwrap();
        self.engine.accept(&WriteRequest::Batch { partition, collection, batch });
        self.engine.commit();
    }

    fn compact(&mut self) {
        let shard = &self.engine.shard;
        shard.follow_metadata(shard.catalog());
        let marked = shard.mark_obsolete(self.rng.pick(&[3, 1000]), &mut |_| true);
        assert!(marked.failed.is_empty(), "{marked:?}");
        self.engine.clean();
    }

    fn cut_power_in_compaction(mut self) -> Self {
        self.engine.disk.record();
        self.compact();
        let images = self.engine.disk.take_recording();
        let disk = images[self.rng.below(images.len())].crash(Loss::Coins(self.rng.next_u64()));
        Self { engine: self.engine.start_on(disk), ..self }
    }

    fn trim(&mut self) {
        let now_ms = self.engine.now_ms;
        for past in self.engine.shard.past_retention(now_ms) {
            self.engine.accept(&WriteRequest::trim(past.partition, past.point, 0));
            self.engine.commit();
            let last = usize::try_from(past.point.log_start - 1).unwrap();
            let age_ms = now_ms - self.partitions[&past.partition].written[last].1;
            let is_old = self.retention.ms.is_some_and(|ms| age_ms >= ms.cast_signed());
            let is_large =
                self.retention.bytes.is_some_and(|bytes| self.read(past.partition).1 >= bytes);
            assert!(is_old || is_large, "trimmed within the retention");
        }
    }

    /// Returns the records of a partition by offset, and the bytes of their batches.
    fn read(&self, partition: u32) -> (BTreeMap<usize, Record>, u64) {
        let shard = &self.engine.shard;
        let (bounds, mut found, mut bytes) = (shard.stream_bounds(partition), BTreeMap::new(), 0);
        let mut from = bounds.log_start;
        while from < bounds.high_watermark {
            let fetched = shard.fetch(partition, from, 1 << 20).unwrap();
            (from, bytes) = (fetched.next_offset, bytes + fetched.bytes as u64);
            for batch in Batches::new(fetched.parts) {
                let records = batch.unwrap().records(DecompressLimit::new(1 << 20)).unwrap();
                for record in
                    records.iter().map(Result::unwrap).filter(|it| it.offset >= bounds.log_start)
                {
                    let (key, value) =
                        (record.key.unwrap().to_vec(), record.value.map(<[u8]>::to_vec));
                    found.insert(usize::try_from(record.offset).unwrap(), Record { key, value });
                }
            }
        }
        (found, bytes)
    }

    fn check(&mut self, removed: &mut Removed) {
        let now_ms = self.engine.shard.log_time_ms();
        for (partition, _) in PARTITIONS {
            let (found, bounds) =
                (self.read(partition).0, self.engine.shard.stream_bounds(partition));
            let model = self.partitions.get_mut(&partition).unwrap();
            assert_eq!(bounds.high_watermark, model.written.len() as u64);
            for (offset, record) in &found {
                assert_eq!(*record, model.written[*offset].0);
            }
            let reported_end = self.engine.shard.removed_tombstones(partition).end;
            model.check_reported(reported_end, now_ms - self.tombstone_ms);
            // Whatever a reader could read before this step, it could read until now.
            model.seen_ms.extend(model.present.iter().map(|offset| (*offset, now_ms)));
            for &offset in model.present.iter().filter(|offset| !found.contains_key(offset)) {
                let (record, _) = &model.written[offset];
                let replaces = |(later, at_ms): &(Record, i64)| {
                    later.key == record.key && at_ms + self.lag_ms <= now_ms
                };
                if (offset as u64) < bounds.log_start {
                    removed.trimmed += 1;
                } else if model.written[offset + 1..].iter().any(replaces) {
                    removed.replaced += 1;
                } else {
                    assert!(
                        record.value.is_none(),
                        "partition {partition} has lost offset {offset}"
                    );
                    assert!(
                        model.written[offset].1 + self.lag_ms.max(self.tombstone_ms) <= now_ms,
                        "a young tombstone went"
                    );
                    for (earlier, seen_ms) in
                        model.seen_ms.range(usize::try_from(bounds.log_start).unwrap()..offset)
                    {
                        let (value, _) = &model.written[*earlier];
                        let is_long_gone =
                            !found.contains_key(earlier) && seen_ms + self.tombstone_ms <= now_ms;
                        assert!(
                            value.key != record.key || value.value.is_none() || is_long_gone,
                            "a reader can miss a deletion"
                        );
                    }
                    assert!((offset as u64) < reported_end, "readers are not told of a removal");
                    removed.tombstones += 1;
                }
            }
            model.present = found.into_keys().collect();
        }
        for (key, value) in &self.latest {
            let found = self.engine.shard.get(INDEXED, key).unwrap();
            assert_eq!(found.map(|found| found.value.to_vec()), *value);
        }
    }
}

fn run(seed: u64, removed: &mut Removed) {
    let mut world = World::new(seed);
    for _ in 0..600 {
        match world.rng.below(200) {
            0 => world.configure(),
            1 => world = world.cut_power_in_compaction(),
            2..10 => world.trim(),
            10..45 => world.compact(),
            _ => {
                world.engine.now_ms += world.rng.pick(&[0, 1, 20, 100]);
                world.write();
                continue;
            }
        }
        world.check(removed);
    }
}

#[test]
#[ignore = "slow"]
fn compaction_removes_only_what_kafka_may_remove() {
    let (mut removed, mut seeds) = (Removed::default(), Rng::from_env());
    (0..60).for_each(|_| run(seeds.next_u64(), &mut removed));
    assert!(
        removed.replaced > 50_000 && removed.tombstones > 500 && removed.trimmed > 1000,
        "{removed:?}"
    );
}

#[test]
#[ignore = "slow"]
fn planted_compactions_are_seen_by_the_rules() {
    for planted in [Bug::LagIgnored, Bug::TombstoneBeforeValue] {
        let _planted = bug::plant(planted);
        let result = std::panic::catch_unwind(|| {
            (0..60).for_each(|seed| run(seed, &mut Removed::default()));
        });
        assert!(result.is_err(), "{planted:?}");
    }
}

#[test]
fn nothing_is_compacted_by_a_catalogue_that_is_behind() {
    let mut world = World::new(1);
    let behind = world.engine.shard.catalog();
    world.configure();
    for _ in 0..300 {
        world.engine.now_ms += 100;
        world.write();
    }
    world.engine.shard.follow_metadata(behind);
    assert_eq!(world.engine.shard.mark_obsolete(1000, &mut |_| true).passes, 0);
    world.engine.clean();
    assert_eq!(world.engine.cleanings, 0);
    world.compact();
    assert!(world.engine.cleanings > 0);
}
