//! Draws the settings of a collection and the steps of a run. The plan depends on nothing but the seed.

mod wide;

use prkdb_client::Compression;
use prkdb_proto::v1::{
    AlterCollectionRequest, Cleanup, CollectionSettings, Compaction, CreateCollectionRequest,
    Durability, KeyIndex, Partitioner, Placement, SplitKeys,
};
use prkdb_testkit::Rng;
pub(crate) use wide::{Limit, Options, Seek};

const HOUR: u64 = 3_600_000;
pub(crate) const DAY: u64 = 24 * HOUR;
/// Time passes by whole hours, and every limit ends in half an hour. So the real time of a run decides nothing.
pub(crate) const LIMITS: [u64; 3] = [HOUR + HOUR / 2, 2 * DAY + HOUR / 2, 90 * DAY + HOUR / 2];
const PAUSES: [u64; 5] = [HOUR, 2 * HOUR, 3 * DAY, 30 * DAY, 100 * DAY];
const SIZES: [u64; 3] = [1500, 8000, 100_000];
const VALUE_BYTES: [usize; 8] = [0, 1, 8, 8, 100, 1000, 20_000, 300_000];
pub(crate) const KEYS: usize = 300;
const STEPS: usize = 40;

pub(crate) fn key(number: usize) -> String {
    format!("k{:03}", number % KEYS)
}

/// The kinds of readers of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// A consumer that ends where the log ended when it began.
    Export,
    /// A consumer without an end.
    Follower,
    Watch,
    Group,
    /// A member of a group that commits its offsets together with its output.
    Worker,
    Kafka,
    /// The group of `consume --group`, which only runs with a script have.
    Script,
}

pub(crate) const KINDS: [Kind; 6] =
    [Kind::Export, Kind::Follower, Kind::Watch, Kind::Group, Kind::Worker, Kind::Kafka];

/// The records of a write: neighbouring keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys {
    pub(crate) first: usize,
    pub(crate) count: usize,
    pub(crate) value_bytes: usize,
    /// How many of ten records are deletions.
    pub(crate) deletions: usize,
    pub(crate) ttl: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Reset {
    Earliest,
    Latest,
    Current,
    /// To the time at which this many per cent of the writes were made.
    Time(usize),
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Puts(Keys),
    Batches {
        keys: Keys,
        each: usize,
        compression: Compression,
        has_keys: bool,
    },
    Transaction(Keys),
    Get(usize),
    Alter(AlterCollectionRequest),
    Split {
        at: usize,
        waits: bool,
    },
    Move {
        of_key: usize,
        waits: bool,
    },
    Truncate {
        of_key: Option<usize>,
        percent: usize,
    },
    Rename,
    Reset(Reset),
    /// Waits until the node has cleaned a segment.
    Clean,
    /// Runs `prkdb clean --removable`.
    Erase,
    Restart {
        kills: bool,
        pause: u64,
    },
    Backup,
    RestoreNode,
    RestoreCollection,
    /// Lets a reader take at most this many batches or events.
    Read(Kind, usize),
    /// Lets the scan take at most this many rows.
    Scan(usize),
    /// Waits for the retention, and compares everything.
    Settle,
    /// Another step runs while the transaction is open.
    KafkaTransaction {
        keys: Keys,
        commits: bool,
        meanwhile: Box<Step>,
    },
    /// Another step runs between a write and its retry.
    KafkaRetry {
        keys: Keys,
        meanwhile: Box<Step>,
    },
    BatchRetry {
        keys: Keys,
        meanwhile: Box<Step>,
    },
    PutRetry {
        keys: Keys,
        meanwhile: Box<Step>,
    },
    IdleProducer {
        keys: Keys,
        kills: bool,
        pause: u64,
    },
    KillDuringWrite(Keys),
    LargeValues(usize),
    Compact(usize),
    TruncateAtOffset,
    Seek(Seek),
    Reach(Limit),
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) create: CreateCollectionRequest,
    pub(crate) steps: Vec<Step>,
    pub(crate) options: Options,
}

struct Draw {
    rng: Rng,
    is_keyed: bool,
    has_ranges: bool,
    /// Most writes of a run are alike: some faults need only tiny values, or only compressed ones.
    usual: (usize, Compression),
}

impl Plan {
    /// Returns the basic plan of a seed.
    pub(crate) fn of(seed: u64) -> Self {
        Self::draw(seed).0
    }

    fn draw(seed: u64) -> (Self, Draw) {
        let mut rng = Rng::new(seed);
        let (is_keyed, has_ranges) =
            rng.pick(&[(false, false), (true, false), (true, true), (true, true)]);
        let usual = (rng.pick(&VALUE_BYTES), rng.pick(Compression::ALL));
        let mut draw = Draw { rng, is_keyed, has_ranges, usual };
        let create = draw.create();
        let steps = std::iter::repeat_with(|| draw.step()).flatten().take(STEPS);
        let steps = steps.chain([Step::Settle]).collect();
        (Self { create, steps, options: Options::default() }, draw)
    }
}

impl Draw {
    fn one_in(&mut self, count: usize) -> bool {
        self.rng.below(count) == 0
    }

    fn sometimes<T: Copy>(&mut self, one_in: usize, values: &[T]) -> Option<T> {
        self.one_in(one_in).then(|| self.rng.pick(values))
    }

    fn ttl(&mut self) -> Option<u64> {
        self.sometimes(5, &LIMITS).filter(|_| self.is_keyed)
    }

    fn compaction(&mut self) -> Option<Compaction> {
        let lag_ms = self.sometimes(4, &LIMITS);
        let times = Compaction { lag_ms, tombstone_retention_ms: self.sometimes(4, &LIMITS) };
        (times != Compaction::default()).then_some(times)
    }

    fn cleanup(&mut self) -> (Cleanup, u64, u64) {
        let (age, bytes) = (self.sometimes(3, &LIMITS), self.sometimes(2, &SIZES));
        let plain = if age.or(bytes).is_some() { Cleanup::Expire } else { Cleanup::Keep };
        (self.rng.pick(&[plain, plain, Cleanup::Compact]), age.unwrap_or(0), bytes.unwrap_or(0))
    }

    fn create(&mut self) -> CreateCollectionRequest {
        let (cleanup, retention_ms, retention_bytes) = self.cleanup();
        let settings = CollectionSettings {
            partitions: self.rng.pick(&[1, 2, 3]),
            partitioner: self.rng.pick(&[Partitioner::Ring, Partitioner::Kafka]).into(),
            durability: Durability::Sync.into(),
            cleanup: cleanup.into(),
            placement: if self.one_in(4) { Placement::Colocated } else { Placement::Spread }.into(),
            key_index: if self.is_keyed { KeyIndex::On } else { KeyIndex::Off }.into(),
            ttl_ms: self.ttl().unwrap_or(0),
            retention_ms,
            retention_bytes,
        };
        let keys = self.sometimes(3, &[100, 200]).map(|at| key(at).into()).into_iter().collect();
        CreateCollectionRequest {
            name: "c".to_owned(),
            settings: Some(settings),
            compaction: (cleanup == Cleanup::Compact).then(|| self.compaction()).flatten(),
            ranges: self.has_ranges.then_some(SplitKeys { keys }),
            movable: self.one_in(2),
        }
    }

    fn alter(&mut self) -> AlterCollectionRequest {
        let mut alter = AlterCollectionRequest { name: "c".to_owned(), ..Default::default() };
        match self.rng.below(8) {
            0 if self.is_keyed => alter.ttl_ms = self.sometimes(2, &LIMITS).or(Some(0)),
            0 | 1 if !self.is_keyed => alter.partitions = Some(4),
            1 if !self.has_ranges => alter.client_partitioner = true,
            2 => alter.movable = true,
            3 => alter.colocate = true,
            _ => {
                let (cleanup, age, bytes) = self.cleanup();
                (alter.retention_ms, alter.retention_bytes) = (Some(age), Some(bytes));
                alter.compaction =
                    (cleanup == Cleanup::Compact).then(|| self.compaction()).flatten();
                alter.set_cleanup(cleanup);
            }
        }
        alter
    }

    fn keys(&mut self, counts: &[usize]) -> Keys {
        let value_bytes = self.sometimes(5, &VALUE_BYTES).unwrap_or(self.usual.0);
        Keys {
            first: self.rng.below(KEYS),
            count: self.rng.pick(counts).min(1 + 150_000 / (value_bytes + 1)),
            value_bytes,
            deletions: self.rng.pick(&[0, 0, 0, 3, 10]),
            ttl: self.ttl(),
        }
    }

    /// Returns `None` if the collection does not allow the step that was drawn.
    fn step(&mut self) -> Option<Step> {
        let (key, percent, coin) = (self.rng.below(KEYS), self.rng.below(110), self.one_in(2));
        Some(match self.rng.below(100) {
            0..22 => Step::Batches {
                keys: self.keys(&[5, 40, 150]),
                each: self.rng.pick(&[25, 150]),
                compression: self.sometimes(4, Compression::ALL).unwrap_or(self.usual.1),
                has_keys: self.is_keyed || coin,
            },
            22..29 if self.is_keyed => Step::Puts(self.keys(&[1, 4])),
            29..34 if self.is_keyed => Step::Transaction(Keys { ttl: None, ..self.keys(&[2, 6]) }),
            34..37 if self.is_keyed => Step::Get(key),
            37..41 if self.is_keyed => Step::Scan(self.rng.pick(&[1, 50, KEYS])),
            41..46 => Step::Alter(self.alter()),
            46..52 if self.has_ranges => Step::Split { at: key, waits: coin },
            52..55 => Step::Move { of_key: key, waits: coin },
            55..57 => Step::Truncate { of_key: coin.then_some(key), percent },
            57 => Step::Rename,
            58..61 => {
                let all = [Reset::Earliest, Reset::Latest, Reset::Current, Reset::Time(percent)];
                Step::Reset(self.rng.pick(&all))
            }
            61..63 if coin => Step::Erase,
            61..63 => Step::Clean,
            63..65 => Step::Restart { kills: coin, pause: 0 },
            65..70 => Step::Restart { kills: coin, pause: self.rng.pick(&PAUSES) },
            70..72 => Step::Backup,
            72 => Step::RestoreNode,
            73 => Step::RestoreCollection,
            74..76 => Step::Settle,
            76.. => Step::Read(self.rng.pick(&KINDS), self.rng.pick(&[0, 1, 3, 100])),
            _ => return None,
        })
    }
}
