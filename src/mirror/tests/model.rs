//! Random histories of a source, two processes and a target.
//!
//! A seed draws transactions, compaction, trims, expiry, divergence and added partitions at the source; lost requests and
//! responses; restarts of the processes; crashes, cleaning and recoveries at the target; and the changes of an `operator`. It ends
//! with a promotion.

mod operator;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use prkdb_mirror::{Copier, promotion::LostSource};
use prkdb_storage::{
    bug::{Bug, plant},
    kv::tree::NEVER,
    sequencer::{Condition, WriteRequest},
};
use prkdb_testkit::sweep;
use prkdb_types::{ErrorCode, KeyIndex, command::PartitionPlace};
use tokio::time::{sleep, timeout};

use crate::{
    Messages,
    broker::{Broker, Hosted, Log, Records, table},
    options, patterns, paused,
    shard::{AFTER_GAP, ShardTarget},
};

const TOPICS: [&str; 2] = ["orders", "prices"];
const STEPS: usize = 70;

/// What the seeds of every run must reach.
const SITUATIONS: [&str; 16] = [
    "promoted",
    "lost",
    "diverged",
    "compacted",
    "trimmed",
    "rewound",
    "expiring",
    "groups",
    "purged",
    "altered",
    "snapshot",
    "deleted group",
    "unread",
    "truncated",
    "relayed",
    "expired",
];

struct World {
    broker: Broker,
    target: ShardTarget,
    may_diverge: bool,
    /// The shortest tombstone retention that each topic has had before a change.
    former_tombstones: RefCell<BTreeMap<&'static str, Duration>>,
    /// No process runs while this is set.
    is_paused: Cell<bool>,
    /// Every record that a reader of the target could have seen, by topic and partition.
    seen: RefCell<BTreeMap<(&'static str, usize), Records>>,
}

fn put(collection: u32, place: PartitionPlace) -> WriteRequest {
    let (key, value, partition) = ("own".into(), "own".into(), place.partition);
    let (producer, ttl, headers) = (None, None, Vec::new());
    WriteRequest::Put {
        partition,
        collection,
        key,
        value,
        timestamp_ms: 0,
        producer,
        condition: Condition::None,
        ttl,
        headers,
    }
}

impl World {
    /// Returns a topic, with the shortest tombstone retention that it has ever had.
    fn hosted(&self, name: &str) -> Hosted {
        let mut hosted = self.broker.topics.borrow()[name].clone();
        let former = self.former_tombstones.borrow().get(name).copied();
        hosted.kind.tombstones = hosted.kind.tombstones.into_iter().chain(former).min();
        hosted
    }

    fn is_keyed(&self, name: &str) -> bool {
        self.target.row(name).is_some_and(|row| row.entry.settings.key_index == KeyIndex::On)
    }

    /// Runs a process, and kills and starts it at random times.
    async fn process(&self) {
        loop {
            let (messages, time) =
                (Messages::default(), Duration::from_millis(50 << self.broker.below(10)));
            if self.is_paused.get() {
                sleep(time).await;
                continue;
            }
            let mut copier = Copier::new(
                &self.broker,
                &self.target,
                &messages,
                options(self.broker.below(4) == 0),
            );
            if let Ok(Err(failure)) = timeout(time, copier.run()).await {
                assert!([4, 7, 8].contains(&failure.exit()), "{failure:?}");
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    fn check(&self) {
        for name in TOPICS {
            let Hosted { kind, logs, .. } = self.hosted(name);
            for (number, (records, offsets)) in self.target.read(name).into_iter().enumerate() {
                logs[number].check_copy(kind, &records, offsets.clone());
                assert!(
                    offsets.end <= logs[number].end || logs[number].has_diverged(),
                    "the mirror ends beyond its source: {offsets:?}"
                );
                assert!(
                    offsets.start <= logs[number].start,
                    "the mirror has removed records before its source"
                );
                let mut seen = self.seen.borrow_mut();
                for (offset, record) in records {
                    let first = seen
                        .entry((name, number))
                        .or_default()
                        .entry(offset)
                        .or_insert_with(|| record.clone());
                    assert_eq!(*first, record, "offset {offset} has had two records");
                }
            }
        }
    }

    async fn work(&self, reached: &mut Vec<&'static str>) {
        let mut image = self.target.image();
        for _ in 0..STEPS {
            match self.broker.below(33) {
                0 => self.target.crash(),
                1 | 2 => self.target.tend(),
                3 | 4 => self.target.deliver_late(),
                5 => image = self.target.image(),
                // After both sides have lost records, nothing shows the divergence.
                6 if !self.may_diverge => {
                    self.target.rewind(image.clone_image());
                    reached.push("rewound");
                }
                7 => self.is_paused.set(!self.is_paused.get()),
                8 => {
                    for entry in self
                        .target
                        .row(TOPICS[0])
                        .map(|row| row.entry)
                        .iter()
                        .filter(|it| it.is_mirror())
                    {
                        assert_eq!(
                            self.target
                                .write(&put(entry.id, entry.partitions[0]))
                                .unwrap_err()
                                .code,
                            ErrorCode::ReadOnly
                        );
                    }
                }
                30.. => self.operate(TOPICS[self.broker.below(2)], reached),
                _ => (0..=self.broker.below(4))
                    .for_each(|_| self.broker.step(TOPICS[self.broker.below(2)], self.may_diverge)),
            }
            self.check();
            sleep(Duration::from_millis([0, 0, 10, 40, 300, 3000][self.broker.below(6)])).await;
        }
    }

    /// Promotes a topic, or checks the reason why that is refused.
    async fn end(&self, name: &'static str, reached: &mut Vec<&'static str>) {
        let messages = Messages::default();
        let options = prkdb_mirror::Options { topics: patterns(&[name]), ..options(true) };
        let mut copied = Ok(());
        if self.target.row(name).is_none() || self.broker.below(2) == 0 {
            copied =
                Copier::new(&self.broker, &self.target, &messages, options).run().await.map(drop);
        }
        let promoted = match copied {
            Ok(()) => Box::pin(self.promote_by_the_hints(name, reached)).await,
            Err(failure) => Err(failure),
        };
        let Hosted { kind, logs, .. } = self.hosted(name);
        let is_lost = match promoted {
            Ok(names) => {
                assert_eq!(names, [name]);
                self.check_promoted(name, reached);
                false
            }
            Err(failure) => {
                let reason = match failure.message() {
                    it if it.contains("diverged") && logs.iter().any(Log::has_diverged) => {
                        "diverged"
                    }
                    it if it.contains("without tombstones") => {
                        assert!(!kind.is_native && logs.iter().any(|log| log.start > 0), "{it}");
                        "purged"
                    }
                    it if (it.contains("deletions may be lost")
                        || it.contains("has no tombstone"))
                        && kind.tombstones.is_some()
                        && kind.tombstones < Some(Duration::from_mins(1)) =>
                    {
                        "compacted"
                    }
                    it if it.contains("deleted keys")
                        && self.is_keyed(name)
                        && logs.iter().any(|log| log.start > 0) =>
                    {
                        "trimmed"
                    }
                    _ => panic!("the mirror has stopped without a cause: {failure:?}"),
                };
                assert_eq!(failure.exit(), 7);
                reached.extend([reason, "lost"]);
                LostSource::plan(&self.target, &patterns(&[name]))
                    .await
                    .unwrap()
                    .execute()
                    .await
                    .unwrap();
                true
            }
        };
        let entry = self.target.row(name).unwrap().entry;
        let expires =
            |log: &Log| table(&log.present()).values().any(|it| log.remaining(it.0).is_some());
        let has_gap = is_lost || reached.contains(&"rewound") || logs.iter().any(expires);
        if !is_lost {
            self.check_retention(name, &logs);
            Box::pin(self.change_after_promotion(name, reached)).await;
        }
        for (place, log) in entry.partitions.iter().zip(&logs) {
            assert_eq!(
                self.target.write(&put(entry.id, *place)).unwrap(),
                if has_gap { AFTER_GAP } else { log.end }
            );
        }
    }

    fn check_promoted(&self, name: &str, reached: &mut Vec<&'static str>) {
        let (Hosted { kind, logs, .. }, entry) =
            (self.hosted(name), self.target.row(name).unwrap().entry);
        let (copies, final_ends) =
            (self.target.read(name), self.target.row(name).unwrap().listed.final_ends);
        assert_eq!(final_ends, logs.iter().map(|log| log.end).collect::<Vec<_>>());
        let shard = &self.target.engine.borrow().shard;
        for (log, (records, offsets)) in logs.iter().zip(copies) {
            log.check_complete(
                kind,
                &records,
                offsets.start..if offsets.end == AFTER_GAP { log.end } else { offsets.end },
            );
            for (key, (version, _)) in
                table(&log.present()).into_iter().filter(|_| self.is_keyed(name))
            {
                let leaf = shard.leaf_even_if_expired(entry.id, key.as_bytes()).unwrap();
                let remaining_ms = (leaf.expires_ms != NEVER)
                    .then(|| (leaf.expires_ms - self.target.now_ms()).max(0).cast_unsigned());
                let wanted_ms =
                    log.remaining(version).map(|time| u64::try_from(time.as_millis()).unwrap());
                // An append that arrives late makes its keys last longer.
                assert!(
                    leaf.version == version
                        && remaining_ms.is_some() == wanted_ms.is_some()
                        && remaining_ms.map(|ms| ms + 2) >= wanted_ms,
                    "{key}"
                );
                reached.extend(wanted_ms.map(|_| "expiring"));
            }
        }
        let keys: usize = logs.iter().map(|log| table(&log.present()).len()).sum();
        assert_eq!(shard.keys(entry.id), if self.is_keyed(name) { keys as u64 } else { 0 });
        assert_eq!(
            self.left_behind(name),
            [],
            "the mirror has offsets that its source has deleted"
        );
        for (group, (_, offsets)) in self.broker.groups.borrow().iter() {
            for ((_, partition), committed) in
                offsets.iter().filter(|((topic, _), _)| topic == name)
            {
                let (copy, (offset, metadata)) = (
                    &self.target.groups.borrow()[group].0[&(entry.id, *partition)],
                    committed.clone().unwrap(),
                );
                assert_eq!(
                    (copy.offset, &copy.metadata),
                    (offset.min(logs[*partition as usize].end), &metadata)
                );
                reached.push("groups");
            }
        }
        reached.push("promoted");
    }
}

/// Returns the situations that a seed has reached.
fn run(seed: u64) -> Vec<&'static str> {
    paused(async {
        let (broker, may_diverge) = (Broker::new(seed), seed.is_multiple_of(4));
        // A loss of records can go unnoticed if either side has removed a tombstone among them: see `known-issues.md`.
        let target =
            ShardTarget::with_tombstone_grace(seed, if may_diverge { 1 << 30 } else { 2000 });
        TOPICS.iter().for_each(|name| {
            let mut kind = broker.draw_kind(may_diverge);
            if may_diverge && broker.below(2) == 0 {
                kind.tombstones = Some(operator::LONG);
            }
            broker.create(name, kind, 1 + broker.below(2));
        });
        (0..broker.below(40)).for_each(|_| broker.step(TOPICS[0], false));
        broker.failure_odds.set([0, 60, 15][broker.below(3)]);
        target.failure_odds.set([0, 60, 15][broker.below(3)]);
        let world = World {
            broker,
            target,
            may_diverge,
            former_tombstones: RefCell::default(),
            is_paused: Cell::new(false),
            seen: RefCell::default(),
        };
        let mut reached = Vec::new();
        let story = async {
            world.work(&mut reached).await;
            world.broker.settle();
            world.target.failure_odds.set(0);
            world.check();
            for name in TOPICS {
                world.end(name, &mut reached).await;
            }
        };
        tokio::select! {
            biased;
            () = Box::pin(story) => {}
            () = Box::pin(world.process()) => {}
            () = Box::pin(world.process()), if seed.is_multiple_of(3) => {}
        }
        reached
    })
}

fn panic_text(seed: u64) -> Result<Vec<&'static str>, String> {
    let text = |panic: Box<dyn std::any::Any + Send>| {
        let literal = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        literal.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
    };
    catch_unwind(AssertUnwindSafe(|| run(seed))).map_err(text)
}

#[test]
#[ignore = "slow"]
fn mirror_has_only_committed_records_at_their_offsets_or_stops() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let (first, count): (u64, u64) = (number("PRKDB_SEED", 1), number("PRKDB_SEEDS", sweep(500)));
    let mut reached = std::collections::BTreeSet::new();
    for seed in first..first + count {
        reached.extend(
            panic_text(seed)
                .unwrap_or_else(|text| panic!("PRKDB_SEED={seed} PRKDB_SEEDS=1: {text}")),
        );
    }
    let missed: Vec<_> = SITUATIONS.iter().filter(|it| !reached.contains(*it)).collect();
    assert!(count < 100 || missed.is_empty(), "no seed has reached {missed:?}");
}

#[test]
#[ignore = "slow"]
fn model_catches_its_injected_bugs() {
    for (bug, words) in [
        (Bug::MirrorAppendsAnywhere, "misses a record"),
        (Bug::MirrorCopiesAborted, "never committed"),
        (Bug::MirrorSkipsComparison, "mixes two histories"),
        (Bug::MirrorExpiresKeys, "never committed"),
        (Bug::MirrorGetsGap, "the mirror"),
        (Bug::MirrorKeepsPurgedKeys, "other bounds than its source"),
        (Bug::MirrorKeepsDeletedGroup, "offsets that its source has deleted"),
        (Bug::MirrorIgnoresRetention, "has removed unread records"),
        (Bug::MirrorForgetsCompaction, "without a cause"),
        (Bug::MirrorTrustsTombstones, "misses a deletion"),
        (Bug::MirrorIgnoresConnections, "mixes two histories"),
    ] {
        let _planted = plant(bug);
        let is_found = |seed| panic_text(seed).is_err_and(|text| text.contains(words));
        assert!((1..1000).any(is_found), "no seed has found {bug:?}");
    }
}
