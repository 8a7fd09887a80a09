//! Kafka transactions against a replay of the committed records: with plain writes, repeated ends, expiry, trims,
//! cleaning, snapshots, power cuts, moves, jumps and Raft truncations.

mod moves;
mod readers;

use std::collections::BTreeMap;

use bytes::Bytes;
use prkdb_testkit::Rng;
use prkdb_types::{
    BatchBuilder, Compression, ErrorCode, ProducerStamp,
    batch::CheckedBatch,
    command::EndTransaction,
    headers::{self, Operation},
};

use super::engine::{Engine, draw_target, skip};
use crate::{
    Obstacle, SweepScope,
    bug::{self, Bug},
    disk::sim::Loss,
    kv::role::Role,
    sequencer::{Answer, Condition, PendingBatch, Verdict, WriteRequest},
};

/// Partition and collection. The key index compacts 1 and 2, and 3 has one without compaction. A pass compacts 4.
const PARTITIONS: [(u32, u32); 4] = [(1, 1), (2, 1), (3, 2), (4, 3)];
const TTL_MS: i64 = 400;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Open(i64),
    Committed,
    Aborted,
}

#[derive(Clone, Debug)]
struct Written {
    key: Vec<u8>,
    value: Option<Vec<u8>>,
    expires_ms: i64,
    fate: Fate,
}

/// The records of a partition.
#[derive(Debug, Default)]
struct Log {
    by_offset: BTreeMap<u64, Written>,
    end: u64,
    /// Offsets in and around gaps. A reader may hold them from a history that was lost.
    old_positions: Vec<u64>,
}

impl Log {
    fn push(&mut self, record: Written) {
        self.by_offset.insert(self.end, record);
        self.end += 1;
    }
}

#[derive(Debug, Default)]
struct Counts {
    commits: usize,
    aborts: usize,
    cleanings: usize,
    snapshots: usize,
    power_cuts: usize,
    swept: usize,
    /// Transactions that were open in a partition when it changed its shard.
    moved: usize,
    jumps: JumpCounts,
}

#[derive(Debug, Default)]
struct JumpCounts {
    truncated: usize,
    in_transactions: usize,
    in_moves: usize,
    /// Trims that ended in or beyond a gap.
    trimmed: usize,
}

struct World {
    engine: Engine,
    rng: Rng,
    log: BTreeMap<u32, Log>,
    /// The last end of each producer.
    ended: BTreeMap<i64, EndTransaction>,
    /// The shard to which all partitions are moving.
    target: Option<Engine>,
    /// The version of the partitions' commands, and what their moves have added to the leader epoch.
    version: u64,
    epoch_base: u32,
    /// The next offset and the last leader epoch of a reader, by its partition and whether it reads only committed records.
    readers: BTreeMap<(u32, bool), (u64, i32)>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut engine = Engine::without_partitions();
        moves::host(&mut engine, 1, &Role::default());
        let log = PARTITIONS.map(|(partition, _)| (partition, Log::default())).into();
        Self {
            engine,
            rng: Rng::new(seed),
            log,
            ended: BTreeMap::new(),
            target: None,
            version: 1,
            epoch_base: 0,
            readers: BTreeMap::new(),
        }
    }

    fn number(&self, producer: i64) -> u64 {
        self.ended.get(&producer).map_or(1, |end| end.number + 1)
    }

    /// Returns a batch, of a transaction if it has a producer, and its records.
    fn batch(
        &mut self,
        (partition, collection): (u32, u32),
        producer: Option<i64>,
    ) -> (WriteRequest, Vec<Written>) {
        let stamp = producer.map_or(ProducerStamp::NONE, |id| ProducerStamp {
            id,
            epoch: 0,
            base_sequence: 0,
        });
        let (mut builder, mut records) = (BatchBuilder::new(stamp, Compression::None), Vec::new());
        for _ in 0..=self.rng.below(4) {
            let keys = self.rng.pick(&[3, 3, 30]);
            let key = format!("{partition}-{}", self.rng.below(keys)).into_bytes();
            let value = (self.rng.below(6) > 0).then(|| self.rng.bytes(100));
            let (expires, ttl) = (self.rng.below(5) == 0, TTL_MS.to_string());
            let ttl = expires.then_some((headers::TTL_MS, ttl.as_bytes()));
            builder.push(0, Some(&key), value.as_deref(), ttl.as_slice()).unwrap();
            let expires_ms = if expires { self.engine.now_ms + TTL_MS } else { i64::MAX };
            records.push(Written {
                key,
                value,
                expires_ms,
                fate: producer.map_or(Fate::Committed, Fate::Open),
            });
        }
        let batch = CheckedBatch::check(builder.finish().unwrap().to_bytes(), None).unwrap();
        let Some(producer) = producer else {
            return (WriteRequest::Batch { partition, collection, batch }, records);
        };
        let (batch, number) = (batch.in_transaction().unwrap(), self.number(producer));
        let pending = PendingBatch {
            partition,
            collection,
            batch,
            id: "id".to_owned(),
            number,
            versions: Some(Vec::new()),
        };
        (WriteRequest::Pending(Box::new(pending)), records)
    }

    fn write(&mut self, producer: Option<i64>) {
        let place = self.rng.pick(&PARTITIONS);
        let (request, records) = self.batch(place, producer);
        let log = self.log.get_mut(&place.0).unwrap();
        assert_eq!(self.engine.accept(&request), log.end);
        records.into_iter().for_each(|record| log.push(record));
        // An entry must fit into one of the small segments.
        if self.engine.sequencer.pending_bytes() > 2000 {
            self.engine.commit();
        }
    }

    /// Skips offsets as a rewind does. Raft may truncate the entry, together with a batch after the gap.
    fn jump(&mut self, counts: &mut JumpCounts) {
        let place @ (partition, _) = self.rng.pick(&PARTITIONS);
        let from = self.log[&partition].end;
        let to = draw_target(&mut self.rng, from);
        let jumps = usize::from(to - from > u32::MAX.into());
        if self.rng.below(3) == 0 {
            self.engine.commit();
            self.engine.accept(&skip(partition, to));
            let (lost, _) = self.batch(place, None);
            assert_eq!(self.engine.accept(&lost), to);
            self.engine.truncate_accepted();
            counts.truncated += jumps;
            return;
        }
        // A recovery that was interrupted repeats its step.
        for _ in 0..=self.rng.below(2) {
            self.engine.accept(&skip(partition, to));
        }
        let log = self.log.get_mut(&partition).unwrap();
        log.end = to;
        log.old_positions.extend([from, from + 1, from.midpoint(to), to - 1, to]);
        let is_open = log.by_offset.values().any(|it| matches!(it.fate, Fate::Open(_)));
        counts.in_transactions += jumps * usize::from(is_open);
        counts.in_moves += jumps * usize::from(self.target.is_some());
        self.write(None);
    }

    fn decide_end(&mut self, producer: i64) -> EndTransaction {
        EndTransaction { producer, number: self.number(producer), is_commit: self.rng.below(3) > 0 }
    }

    fn end(&mut self, producer: i64, counts: &mut Counts) {
        let end = self.decide_end(producer);
        self.send_end(end, counts);
    }

    /// Ends a transaction twice; a batch that arrives then is refused.
    fn send_end(&mut self, end: EndTransaction, counts: &mut Counts) {
        let producer = end.producer;
        let place = self.rng.pick(&PARTITIONS);
        let (late, _) = self.batch(place, Some(producer));
        for _ in 0..2 {
            self.engine.accept(&WriteRequest::End(end));
            assert_eq!(refusal(&self.engine.decide(&late)), Some(ErrorCode::ProducerFenced));
        }
        self.ended.insert(producer, end);
        for record in self
            .log
            .values_mut()
            .flat_map(|log| log.by_offset.values_mut())
            .filter(|record| record.fate == Fate::Open(producer))
        {
            record.fate = if end.is_commit { Fate::Committed } else { Fate::Aborted };
        }
        *if end.is_commit { &mut counts.commits } else { &mut counts.aborts } += 1;
    }

    /// Returns whether an open transaction has written a key after its last committed record.
    fn is_pending(&self, partition: u32, key: &[u8]) -> bool {
        let mut records = self.log[&partition]
            .by_offset
            .values()
            .filter(|it| it.key == key && it.fate != Fate::Aborted);
        records.next_back().is_some_and(|last| last.fate != Fate::Committed)
    }

    /// A conditional write sees the versions that commits under way give, and never overwrites a pending record.
    fn write_if_absent(&mut self) {
        let (partition, collection) = self.rng.pick(&PARTITIONS[..3]);
        let key = format!("{partition}-{}", self.rng.below(3)).into_bytes();
        let request = WriteRequest::Put {
            partition,
            collection,
            key: Bytes::from(key.clone()),
            value: Bytes::from_static(b"first"),
            timestamp_ms: 0,
            producer: None,
            condition: Condition::IfAbsent,
            ttl: None,
            headers: Vec::new(),
        };
        let refused = refusal(&self.engine.decide(&request));
        assert_eq!(refused == Some(ErrorCode::ConflictDetected), self.is_pending(partition, &key));
        if refused.is_none() {
            assert!(!self.index(partition, self.engine.now_ms).contains_key(&key));
            let (value, log) = (Some(b"first".to_vec()), self.log.get_mut(&partition).unwrap());
            log.push(Written { key, value, expires_ms: i64::MAX, fate: Fate::Committed });
        }
        self.engine.commit();
    }

    /// Sweeps one key, and notes its tombstone. Returns false if the sweep must wait.
    fn sweep(
        &mut self,
        (partition, collection): (u32, u32),
        (key, version): (Bytes, u64),
        reason: Operation,
    ) -> bool {
        let was_pending = self.is_pending(partition, &key);
        let request = WriteRequest::Sweep {
            partition,
            collection,
            keys: vec![(key.clone(), version)],
            reason,
        };
        let verdict = self.engine.decide(&request);
        if matches!(verdict, Verdict::Accepted { .. }) {
            assert!(!was_pending, "a tombstone erases a write that may still commit");
            let tombstone = Written {
                key: key.to_vec(),
                value: None,
                expires_ms: i64::MAX,
                fate: Fate::Committed,
            };
            self.log.get_mut(&partition).unwrap().push(tombstone);
        }
        self.engine.commit();
        refusal(&verdict).is_none()
    }

    fn expire(&mut self, counts: &mut Counts) {
        self.engine.commit();
        for place in &PARTITIONS[..3] {
            let keys = self.index(place.0, i64::MIN);
            for (key, (_, version)) in keys {
                if self.log[&place.0].by_offset[&version].expires_ms <= self.engine.now_ms {
                    counts.swept +=
                        usize::from(self.sweep(*place, (key.into(), version), Operation::Expired));
                }
            }
        }
    }

    fn trim(&mut self, counts: &mut JumpCounts) {
        self.engine.commit();
        let place = PARTITIONS[2];
        let Log { by_offset, end, old_positions } = &self.log[&3];
        let offsets: Vec<u64> =
            by_offset.keys().chain(old_positions).chain([end]).copied().collect();
        let to = self.rng.pick(&offsets);
        let point = self.engine.shard.trim_point(3, to);
        let Some(point) = point.filter(|_| self.target.is_none()) else { return };
        let sweeps = self.engine.shard.trimmed_keys(place, point).flatten();
        let keys = sweeps.flat_map(|sweep| match sweep {
            WriteRequest::Sweep { keys, .. } => keys,
            other => panic!("{other:?}"),
        });
        let keys: Vec<_> = keys.collect();
        if keys.into_iter().all(|key| self.sweep(place, key, Operation::Trimmed)) {
            self.engine.accept(&WriteRequest::trim(3, point, 0));
            counts.trimmed += usize::from(to > u32::MAX.into());
        }
    }

    fn clean(&mut self) {
        self.engine.commit();
        assert!(self.engine.shard.mark_obsolete(1000, &mut |_| true).failed.is_empty());
        self.engine.clean();
    }

    fn cut_power(mut self) -> Self {
        self.engine.commit();
        self.engine.disk.record();
        self.clean();
        let images = self.engine.disk.take_recording();
        let loss = Loss::Coins(self.rng.next_u64());
        let Some(image) = images.get(self.rng.below(images.len().max(1))) else { return self };
        Self { engine: self.engine.start_on(image.crash(loss)), ..self }
    }

    /// Goes on with a new replica that has installed a snapshot.
    fn replace_replica(mut self) -> Self {
        self.clean();
        Self { engine: self.engine.replaced_by_snapshot(), ..self }
    }
}

fn refusal(verdict: &Verdict) -> Option<ErrorCode> {
    match verdict {
        Verdict::Answered { answer: Answer::Refused(refusal), .. } => Some(refusal.code),
        _ => None,
    }
}

fn run(seed: u64, counts: &mut Counts) {
    let mut world = World::new(seed);
    for _ in 0..700 {
        // The last producer's transactions are long.
        let producer = world.rng.pick(&[1, 1, 1, 1, 2, 2, 2, 2, 2, 3]);
        match world.rng.below(219) {
            0 => (world, counts.snapshots) = (world.replace_replica(), counts.snapshots + 1),
            1..3 => (world, counts.power_cuts) = (world.cut_power(), counts.power_cuts + 1),
            3..5 => world.trim(&mut counts.jumps),
            5..10 => world.expire(counts),
            10..21 => world.clean(),
            21 => {
                let swept = world.engine.sweep(SweepScope::WholeLog);
                assert!(matches!(swept, Ok(_) | Err(Obstacle::Held)), "{swept:?}");
            }
            // A quarter of the histories keep dense offsets.
            215.. if !seed.is_multiple_of(4) => world.jump(&mut counts.jumps),
            200.. => {
                world.move_on(producer, counts);
                // Trims are possible only in the short time between two moves.
                if world.target.is_none() && world.rng.below(2) == 0 {
                    world.trim(&mut counts.jumps);
                }
            }
            step => {
                match step {
                    22..45 => world.end(producer, counts),
                    45..52 => drop(
                        world
                            .ended
                            .get(&producer)
                            .map(|end| world.engine.accept(&WriteRequest::End(*end))),
                    ),
                    52..62 => world.write_if_absent(),
                    62..80 => {
                        world.engine.commit();
                        world.engine.now_ms += 30;
                    }
                    80..130 => world.write(None),
                    _ => world.write(Some(producer)),
                }
                continue;
            }
        }
        world.check();
    }
    (1..=3).for_each(|producer| world.end(producer, counts));
    world.check();
    assert!(world.engine.shard.open_transactions().is_empty());
    assert!((1..=2).all(|collection| world.engine.shard.pending_keys(collection, b"").is_empty()));
    counts.cleanings += world.engine.cleanings;
}

#[test]
#[ignore = "slow"]
fn the_index_and_the_readers_have_the_committed_records() {
    let runs =
        std::env::var("PRKDB_RUNS").map_or(prkdb_testkit::sweep(40), |text| text.parse().unwrap());
    let (mut counts, mut seeds) = (Counts::default(), Rng::from_env());
    (0..runs).for_each(|_| run(seeds.next_u64(), &mut counts));
    let Counts { commits, aborts, cleanings, snapshots, power_cuts, swept, moved, .. } = counts;
    let JumpCounts { truncated, in_transactions, in_moves, trimmed } = counts.jumps;
    assert!(![truncated, in_transactions, in_moves, trimmed].contains(&0), "{counts:?}");
    assert!(
        [commits, aborts, cleanings, snapshots, power_cuts, swept, moved]
            .iter()
            .all(|count| *count > prkdb_testkit::sweep(30)),
        "{counts:?}"
    );
    std::io::Write::write_all(&mut std::io::stdout(), format!("{counts:?}\n").as_bytes()).unwrap();
}

#[test]
#[ignore = "slow"]
fn planted_defects_of_transactions_are_seen() {
    for planted in [
        Bug::EndOfAnyNumber,
        Bug::ReplacedNotHeld,
        Bug::SweptPending,
        Bug::MovedHoldsNothing,
        Bug::JumpAbortsOneOffset,
    ] {
        let _planted = bug::plant(planted);
        let result = std::panic::catch_unwind(|| {
            (0..200).for_each(|seed| run(seed, &mut Counts::default()));
        });
        assert!(result.is_err(), "{planted:?}");
    }
}
