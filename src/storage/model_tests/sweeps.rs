//! Sweeps among writes, transactions, trims, drops, elections, crashes and repairs. Each value has a text of its own. After a
//! sweep, no file has the text of a record that was removable when it began, and every other record is unchanged.

mod cases;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use prkdb_testkit::Rng;
use prkdb_types::{
    BatchBuilder, Cleanup, CollectionName, CollectionSettings, Compression, DecompressLimit,
    KeyIndex, ProducerStamp,
    batch::{Batches, CheckedBatch},
    command::{CollectionProperties, EndTransaction, PartitionPlace},
    headers::Operation,
};

use super::engine::{DIR, Engine, TOMBSTONE_GRACE_MS};
use crate::{
    Obstacle, Sweep, SweepScope,
    bug::{self, Bug},
    disk::{
        Access, Disk as _,
        sim::{Loss, SimDisk},
    },
    kv::{catalog::CollectionEntry, compaction::LAG_MS, layout::Layout},
    sequencer::{Answer, PendingBatch, Verdict, WriteRequest},
};

/// A value is this mark, its number in six digits, and padding.
const MARK: &str = "value-";
const PRODUCER: i64 = 1;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Open,
    Committed,
    Aborted,
}

#[derive(Clone, Debug)]
struct Record {
    key: Vec<u8>,
    /// The number of its value; `None` for a tombstone.
    value: Option<u32>,
    appended_ms: i64,
    fate: Fate,
}

/// A collection with one partition, which has the same number.
#[derive(Debug)]
struct Collection {
    row: CollectionEntry,
    lag_ms: i64,
    log_start: usize,
    records: Vec<Record>,
}

impl Collection {
    fn is_keyed(&self) -> bool {
        self.row.settings.key_index == KeyIndex::On
    }

    /// Returns the offsets that are removable at a time, apart from old tombstones.
    fn removable(&self, now_ms: i64) -> BTreeSet<usize> {
        let compacts = self.row.settings.cleanup == Cleanup::Compact;
        let (mut replacing, mut removable) = (BTreeSet::new(), BTreeSet::new());
        for (offset, record) in self.records.iter().enumerate().rev() {
            let is_replaced =
                compacts && record.fate != Fate::Open && replacing.contains(&record.key);
            if offset < self.log_start || record.fate == Fate::Aborted || is_replaced {
                removable.insert(offset);
            }
            if record.fate == Fate::Committed && record.appended_ms + self.lag_ms <= now_ms {
                replacing.insert(&record.key);
            }
        }
        removable
    }
}

#[derive(Debug, Default)]
struct Counts {
    sweeps: usize,
    /// Values that were in a file before a sweep, and not after it.
    erased: usize,
    held: usize,
    within_lag: usize,
    power_cuts: usize,
    repeats: usize,
}

struct World {
    engine: Engine,
    rng: Rng,
    collections: BTreeMap<u32, Collection>,
    last_id: u32,
    last_value: u32,
    /// The values of dropped collections, and of entries that Raft has truncated.
    dropped: BTreeSet<u32>,
    never_committed: BTreeSet<u32>,
    transaction: u64,
    /// The last batch that has a producer, with its collection and its offset.
    repeatable: Option<(WriteRequest, u32, u64)>,
}

fn number_in(value: &[u8]) -> Option<u32> {
    str::from_utf8(value.strip_prefix(MARK.as_bytes())?.get(..6)?).ok()?.parse().ok()
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            engine: Engine::without_partitions(),
            rng: Rng::new(seed),
            collections: BTreeMap::new(),
            last_id: 0,
            last_value: 0,
            dropped: BTreeSet::new(),
            never_committed: BTreeSet::new(),
            transaction: 1,
            repeatable: None,
        }
    }

    fn define(&mut self, row: &CollectionEntry, lag_ms: i64) {
        let mut records = vec![row.command().to_record()];
        if lag_ms > 0 {
            let properties = [(LAG_MS.to_owned(), lag_ms.to_string())].into();
            records.push(CollectionProperties { collection: row.id, properties }.into_record());
        }
        records.extend(row.partitions.iter().map(|it| row.partition_command(it).to_record()));
        self.engine.accept(&WriteRequest::Catalog { records, timestamp_ms: 0 });
        self.engine.commit();
        self.engine.shard.follow_metadata(self.engine.shard.catalog());
    }

    fn create(&mut self, name: &str, key_index: KeyIndex, cleanup: Cleanup, lag_ms: i64) -> u32 {
        self.last_id += 1;
        let id = self.last_id;
        let row = CollectionEntry {
            id,
            version: 1,
            name: CollectionName::parse(name).unwrap(),
            settings: CollectionSettings {
                cleanup,
                key_index,
                ..CollectionSettings::with_partitions(1)
            },
            created_ms: 0,
            partitions: vec![PartitionPlace { partition: id, number: 0, shard: 1 }],
            is_dropped: false,
            layout: Layout::default(),
        };
        self.define(&row, lag_ms);
        self.collections.insert(id, Collection { row, lag_ms, log_start: 0, records: Vec::new() });
        id
    }

    fn create_any(&mut self) {
        let key_index = self.rng.pick(&[KeyIndex::On, KeyIndex::Off]);
        let cleanup = self.rng.pick(&[Cleanup::Compact, Cleanup::Compact, Cleanup::Keep]);
        let lag_ms = self.rng.pick(&[0, 0, 150, 1000]);
        self.create(&format!("c{}", self.last_id), key_index, cleanup, lag_ms);
    }

    fn any(&mut self) -> u32 {
        self.rng.pick(&self.collections.keys().copied().collect::<Vec<_>>())
    }

    /// Drops a collection, or enables its compaction.
    fn alter(&mut self) {
        let id = self.any();
        let mut collection = self.collections.remove(&id).unwrap();
        collection.row.version += 1;
        if self.rng.below(2) == 0 {
            collection.row.settings.cleanup = Cleanup::Compact;
            self.define(&collection.row, collection.lag_ms);
            self.collections.insert(id, collection);
            return;
        }
        collection.row.is_dropped = true;
        self.define(&collection.row, 0);
        self.dropped.extend(collection.records.iter().filter_map(|record| record.value));
        self.create_any();
    }

    /// Returns a batch with a value or a tombstone for each key, and its records.
    fn batch(
        &mut self,
        keys: &[(usize, bool)],
        stamp: ProducerStamp,
    ) -> (CheckedBatch, Vec<Record>) {
        let compression = self.rng.pick(&[Compression::None, Compression::None, Compression::Lz4]);
        let (mut builder, mut records) = (BatchBuilder::new(stamp, compression), Vec::new());
        for (key, has_value) in keys {
            self.last_value += 1;
            let (key, value) =
                (format!("k{key}").into_bytes(), has_value.then_some(self.last_value));
            let text =
                value.map(|number| format!("{MARK}{number:06}{:1$}", "", self.rng.below(200)));
            builder.push(0, Some(&key), text.as_ref().map(String::as_bytes), &[]).unwrap();
            records.push(Record {
                key,
                value,
                appended_ms: self.engine.now_ms,
                fate: Fate::Committed,
            });
        }
        (CheckedBatch::check(builder.finish().unwrap().to_bytes(), None).unwrap(), records)
    }

    fn write(&mut self, id: u32, keys: &[(usize, bool)]) {
        let stamp =
            ProducerStamp { id: i64::from(self.last_value) + 10, epoch: 0, base_sequence: 0 };
        let (batch, records) = self.batch(keys, stamp);
        let request = WriteRequest::Batch { partition: id, collection: id, batch };
        let offset = self.engine.accept(&request);
        self.engine.commit();
        self.collections.get_mut(&id).unwrap().records.extend(records);
        self.repeatable = Some((request, id, offset));
    }

    /// A few keys are written often. The others are so rare that their segments have little garbage.
    fn any_keys(&mut self) -> Vec<(usize, bool)> {
        let (count, keys) = (1 + self.rng.below(6), self.rng.pick(&[4, 200, 200]));
        (0..count).map(|_| (self.rng.below(keys), self.rng.below(6) > 0)).collect()
    }

    fn write_in_transaction(&mut self) {
        let (id, keys) = (self.any(), self.any_keys());
        let stamp = ProducerStamp { id: PRODUCER, epoch: 0, base_sequence: 0 };
        let (batch, records) = self.batch(&keys, stamp);
        self.engine.accept(&WriteRequest::Pending(Box::new(PendingBatch {
            partition: id,
            collection: id,
            batch: batch.in_transaction().unwrap(),
            id: "id".to_owned(),
            number: self.transaction,
            versions: Some(Vec::new()),
        })));
        self.engine.commit();
        let open = records.into_iter().map(|record| Record { fate: Fate::Open, ..record });
        self.collections.get_mut(&id).unwrap().records.extend(open);
    }

    fn end_transaction(&mut self) {
        let (number, is_commit) = (self.transaction, self.rng.below(2) == 0);
        self.engine.accept(&WriteRequest::End(EndTransaction {
            producer: PRODUCER,
            number,
            is_commit,
        }));
        self.engine.commit();
        self.transaction += 1;
        let records = self.collections.values_mut().flat_map(|it| &mut it.records);
        for record in records.filter(|record| record.fate == Fate::Open) {
            record.fate = if is_commit { Fate::Committed } else { Fate::Aborted };
        }
    }

    fn lose_write_in_election(&mut self) {
        let (id, keys) = (self.any(), self.any_keys());
        let (batch, records) = self.batch(&keys, ProducerStamp::NONE);
        self.engine.accept(&WriteRequest::Batch { partition: id, collection: id, batch });
        self.engine.truncate_accepted();
        self.never_committed.extend(records.iter().filter_map(|record| record.value));
    }

    /// Trims a partition, after the tombstones of the keys that it would lose.
    fn trim(&mut self, id: u32, to: usize) {
        let Some(point) = self.engine.shard.trim_point(id, to as u64) else { return };
        let requests = self.engine.shard.trimmed_keys((id, id), point).flatten();
        let keys = requests.flat_map(|request| match request {
            WriteRequest::Sweep { keys, .. } => keys,
            other => panic!("{other:?}"),
        });
        let collection = self.collections.get_mut(&id).unwrap();
        for (key, version) in keys.collect::<Vec<_>>() {
            let (keys, reason) = (vec![(key.clone(), version)], Operation::Trimmed);
            let request = WriteRequest::Sweep { partition: id, collection: id, keys, reason };
            if !matches!(self.engine.decide(&request), Verdict::Accepted { .. }) {
                return;
            }
            self.engine.commit();
            let (key, appended_ms) = (key.to_vec(), self.engine.now_ms);
            collection.records.push(Record {
                key,
                value: None,
                appended_ms,
                fate: Fate::Committed,
            });
        }
        self.engine.accept(&WriteRequest::trim(id, point, 0));
        self.engine.commit();
        collection.log_start = point.log_start.try_into().unwrap();
    }

    /// Takes a step that may also happen during a sweep.
    fn work(&mut self) {
        self.engine.now_ms += self.rng.pick(&[0, 1, 20, 100]);
        match self.rng.below(60) {
            0 => self.alter(),
            1 => self.lose_write_in_election(),
            2..4 => {
                let id = self.any();
                let to = self.rng.below(self.collections[&id].records.len() / 2 + 1);
                self.trim(id, to);
            }
            4..7 => self.write_in_transaction(),
            7..11 => self.end_transaction(),
            11..14 => {
                assert!(self.engine.shard.mark_obsolete(1000, &mut |_| true).failed.is_empty());
                self.engine.clean();
            }
            _ => {
                let (id, keys) = (self.any(), self.any_keys());
                self.write(id, &keys);
            }
        }
    }

    /// Returns the values whose text is in a file.
    fn stored(&self) -> BTreeSet<u32> {
        Self::stored_on(&self.engine.disk)
    }

    fn stored_on(disk: &SimDisk) -> BTreeSet<u32> {
        let mut found = BTreeSet::new();
        for name in disk.list(Path::new(DIR)).unwrap() {
            let file = disk.open(&Path::new(DIR).join(name), Access::Read).unwrap();
            let mut bytes = vec![0; file.len().unwrap().try_into().unwrap()];
            file.read_at(0, &mut bytes).unwrap();
            let starts = (0..bytes.len()).filter(|at| bytes[*at] == b'v');
            found.extend(starts.filter_map(|at| number_in(&bytes[at..])));
        }
        found
    }

    /// Says where some values are, for the message of a failure.
    fn places(&self, values: &BTreeSet<u32>) -> Vec<String> {
        let mut places = Vec::new();
        for (id, Collection { row, lag_ms, log_start, records }) in &self.collections {
            let found = records.iter().enumerate();
            let found = found.filter(|(_, it)| it.value.is_some_and(|it| values.contains(&it)));
            places.extend(found.map(|(offset, record)| {
                let settings = &row.settings;
                format!("{id}:{offset} {record:?} from {log_start}, lag {lag_ms}, {settings:?}")
            }));
        }
        places.push(format!("dropped: {:?}", values & &self.dropped));
        places.push(format!("never committed: {:?}", values & &self.never_committed));
        places
    }

    /// Returns the values that are removable now.
    fn removable(&self) -> BTreeSet<u32> {
        let values = self.collections.values().flat_map(|collection| {
            let offsets = collection.removable(self.engine.now_ms).into_iter();
            offsets.filter_map(|offset| collection.records[offset].value)
        });
        values.chain(self.dropped.iter().copied()).collect()
    }

    /// Runs a sweep beside other work.
    fn sweep(&mut self, scope: SweepScope, counts: &mut Counts) -> Sweep {
        let mut wanted = &self.removable() & &self.stored();
        assert!(wanted.is_empty() || self.engine.shard.is_sweep_due(0, 0), "no sweep is due");
        if scope == SweepScope::WholeLog {
            wanted.extend(&self.never_committed);
        }
        let (is_busy, began_ms) = (self.rng.below(2) == 0, self.engine.now_ms);
        let (estimate, log_ends) = (self.engine.shard.sweep_estimate(), self.newest_times());
        let mut sweep = self.engine.begin_sweep(scope);
        for round in 0.. {
            assert!(round < 1000, "the sweep does not end");
            match self.engine.sweep_step(&mut sweep, self.rng.pick(&[7, 1000])) {
                Ok(true) => break,
                Ok(false) if is_busy => self.work(),
                Ok(false) => {}
                Err(obstacle) => {
                    assert_eq!(obstacle, Obstacle::Held);
                    assert!(!self.engine.shard.open_transactions().is_empty(), "nothing holds it");
                    self.end_transaction();
                    counts.held += 1;
                }
            }
        }
        let after_power_cut = Self::stored_on(&self.engine.disk.crash_image(Loss::All));
        let left = &wanted & &(&self.stored() | &after_power_cut);
        assert!(
            left.is_empty(),
            "the sweep has left the values {left:?}: {scope:?}, {:?}",
            self.places(&left)
        );
        if !is_busy {
            let young = log_ends.into_iter().filter(|(_, ends_ms)| *ends_ms > began_ms);
            let reported: BTreeMap<_, _> = sweep.within_lag().collect();
            for (id, ends_ms) in young {
                assert!(
                    reported.get(&id) >= Some(&ends_ms),
                    "{id} is within its lag: {reported:?}"
                );
            }
            counts.within_lag += reported.len();
            assert!(estimate.segments > 0);
        }
        (counts.sweeps, counts.erased) = (counts.sweeps + 1, counts.erased + wanted.len());
        sweep
    }

    /// Returns when the newest value of each compacted collection leaves its lag.
    fn newest_times(&self) -> Vec<(u32, i64)> {
        let compacted =
            self.collections.iter().filter(|(_, it)| it.row.settings.cleanup == Cleanup::Compact);
        let newest = |(id, collection): (&u32, &Collection)| {
            let mut records = collection.records[collection.log_start..].iter();
            let last = records.rfind(|it| it.fate == Fate::Committed && it.value.is_some())?;
            Some((*id, last.appended_ms + collection.lag_ms))
        };
        compacted.filter_map(newest).collect()
    }

    fn start_again(self, start: impl FnOnce(Engine) -> Engine) -> Self {
        let engine = start(self.engine);
        engine.shard.follow_metadata(engine.shard.catalog());
        // The node reports quarantined files, and the operator deletes them.
        let (disk, dir) = (&engine.disk, Path::new(DIR));
        for name in disk.list(dir).unwrap() {
            if name.to_string_lossy().contains(".quarantine-") {
                disk.remove(&dir.join(name)).unwrap();
            }
        }
        Self { engine, ..self }
    }

    fn cut_power_in_sweep(mut self) -> Self {
        self.engine.tick();
        self.engine.disk.record();
        let _held = self.engine.sweep(SweepScope::WholeLog);
        let images = self.engine.disk.take_recording();
        let disk = images[self.rng.below(images.len())].crash(Loss::Coins(self.rng.next_u64()));
        self.start_again(|engine| engine.start_on(disk))
    }

    /// Returns the keys and the values that a reader gets, by offset.
    fn read(&self, id: u32) -> BTreeMap<usize, (Vec<u8>, Option<u32>)> {
        let (shard, mut found) = (&self.engine.shard, BTreeMap::new());
        let bounds = shard.stream_bounds(id);
        let mut from = bounds.log_start;
        while from < bounds.high_watermark {
            let fetched = shard.fetch(id, from, 1 << 20).unwrap();
            from = fetched.next_offset;
            for batch in Batches::new(fetched.parts) {
                let records = batch.unwrap().records(DecompressLimit::new(1 << 20)).unwrap();
                let records = records.iter().map(Result::unwrap);
                for record in records.filter(|record| record.offset >= bounds.log_start) {
                    let value = record.value.map(|value| number_in(value).unwrap());
                    let key = record.key.unwrap().to_vec();
                    found.insert(record.offset.try_into().unwrap(), (key, value));
                }
            }
        }
        found
    }

    fn check(&mut self, counts: &mut Counts) {
        let (shard, now_ms) = (&self.engine.shard, self.engine.now_ms);
        for (id, collection) in &self.collections {
            let (found, removable) = (self.read(*id), collection.removable(now_ms));
            let readable = collection.records.iter().take_while(|record| record.fate != Fate::Open);
            for (offset, record) in readable.enumerate() {
                let is_old_tombstone = record.value.is_none()
                    && collection.row.settings.cleanup == Cleanup::Compact
                    && record.appended_ms.saturating_add_unsigned(TOMBSTONE_GRACE_MS) <= now_ms;
                match found.get(&offset) {
                    Some(found) => assert_eq!(*found, (record.key.clone(), record.value)),
                    None => assert!(
                        removable.contains(&offset) || is_old_tombstone,
                        "collection {id} has lost offset {offset}"
                    ),
                }
            }
            let committed = collection.records.iter().filter(|it| it.fate == Fate::Committed);
            let latest: BTreeMap<_, _> = committed.map(|it| (&it.key, it.value)).collect();
            for (key, value) in latest.into_iter().filter(|_| collection.is_keyed()) {
                assert_eq!(shard.get(*id, key).unwrap().and_then(|it| number_in(&it.value)), value);
            }
        }
        let repeatable = self.repeatable.as_ref();
        if let Some((request, _, offset)) =
            repeatable.filter(|it| self.collections.contains_key(&it.1))
        {
            let verdict = self.engine.decide(request);
            let Verdict::Answered { answer: Answer::Duplicate { base_offset, .. }, .. } = verdict
            else {
                panic!("a retry got {verdict:?}")
            };
            assert_eq!(base_offset, *offset);
            counts.repeats += 1;
        }
    }
}

fn run(seed: u64, counts: &mut Counts) {
    let mut world = World::new(seed);
    (0..3).for_each(|_| world.create_any());
    for _ in 0..150 {
        match world.rng.below(100) {
            0..2 => drop(world.sweep(SweepScope::Dirty, counts)),
            2 => drop(world.sweep(SweepScope::WholeLog, counts)),
            3 => (world, counts.power_cuts) = (world.cut_power_in_sweep(), counts.power_cuts + 1),
            4 => world = world.start_again(Engine::crash),
            5 => {
                world.engine.tick();
                world = world.start_again(Engine::replaced_by_snapshot);
            }
            _ => {
                world.work();
                continue;
            }
        }
        world.check(counts);
    }
}

#[test]
#[ignore = "slow"]
fn sweeps_erase_the_removable_records_and_no_others() {
    let runs =
        std::env::var("PRKDB_RUNS").map_or(prkdb_testkit::sweep(250), |text| text.parse().unwrap());
    let (mut counts, mut seeds) = (Counts::default(), Rng::from_env());
    (0..runs).for_each(|_| run(seeds.next_u64(), &mut counts));
    let Counts { sweeps, erased, held, within_lag, power_cuts, repeats } = counts;
    assert!(
        [sweeps, erased, held, within_lag, power_cuts, repeats].iter().all(|it| *it > 10),
        "{counts:?}"
    );
    std::io::Write::write_all(&mut std::io::stdout(), format!("{counts:?}\n").as_bytes()).unwrap();
}

/// A start had copied the last entries of a segment, and the originals were still in its file.
#[test]
fn sweep_erases_the_tail_that_a_start_has_cut() {
    for seed in [13_728_126_289_964_856_630, 6_052_023_031_456_821_854] {
        run(seed, &mut Counts::default());
    }
}

#[test]
fn injected_bugs_of_sweeps_are_caught() {
    for (bug, words) in [
        (Bug::SweepWithoutRoll, "has left the values"),
        (Bug::LagFromReplacedRecord, "has lost offset"),
    ] {
        let _planted = bug::plant(bug);
        let is_caught = |seed| {
            let failed = std::panic::catch_unwind(|| run(seed, &mut Counts::default())).err();
            failed
                .is_some_and(|it| it.downcast_ref::<String>().is_some_and(|it| it.contains(words)))
        };
        assert!((0..100).any(is_caught), "{bug:?}");
    }
}
