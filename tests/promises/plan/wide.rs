//! The further steps and options of a wide plan. They are drawn last, so that the basic plan of a regression seed stays the same.

use prkdb_client::Compression;

use super::{DAY, Draw, KEYS, Keys, Kind, Plan, Step};

const ADDED_STEPS: usize = 12;

/// The options of a run. A basic plan has none of them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options {
    /// Records have headers, and some keys are not text.
    pub(crate) has_all_fields: bool,
    /// Most steps go through the command line or HTTP, and others are added between them.
    pub(crate) has_script: bool,
    /// The timestamps of users precede those of the node's tombstones.
    pub(crate) has_old_stamps: bool,
    /// Restores come from an archive instead of a backup.
    pub(crate) has_archive: bool,
    pub(crate) writes_directly: bool,
    /// The steps continue on a restored copy of the collection.
    pub(crate) keeps_copies: bool,
    pub(crate) limit: Option<Limit>,
}

/// A limit that a step reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    SpaceQuota,
    KeyIndex,
}

/// A reset to offsets.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Seek {
    Offset(u64),
    Shift(i64),
    /// An offset for each partition, as `--from-file` sends them.
    Targets,
    /// The offsets of the worker's group.
    OtherGroup,
}

impl Plan {
    pub(crate) fn wide(seed: u64) -> Self {
        let (mut plan, mut draw) = Self::draw(seed);
        let has_script = seed % 4 >= 2;
        let limit = draw.sometimes(2, &[Limit::SpaceQuota, Limit::KeyIndex]);
        plan.options = Options {
            has_all_fields: true,
            has_script,
            has_old_stamps: !has_script && draw.one_in(2),
            has_archive: draw.one_in(2),
            writes_directly: draw.one_in(2),
            keeps_copies: true,
            limit: limit.filter(|limit| draw.is_keyed || *limit == Limit::SpaceQuota),
        };
        let added: Vec<_> = (0..ADDED_STEPS).map(|_| draw.added_step()).collect();
        for step in added.into_iter().chain(plan.options.limit.map(Step::Reach)) {
            plan.steps.insert(draw.rng.below(plan.steps.len()), step);
        }
        plan
    }
}

impl Draw {
    fn added_step(&mut self) -> Step {
        let keys = self.keys(&[1, 5, 40]);
        match self.rng.below(24) {
            0..5 if !self.has_ranges => Step::KafkaTransaction {
                keys,
                commits: self.one_in(2),
                meanwhile: Box::new(self.interruption()),
            },
            0..7 => Step::KafkaRetry { keys, meanwhile: Box::new(self.before_retry(keys)) },
            7 | 8 => Step::BatchRetry { keys, meanwhile: Box::new(self.before_retry(keys)) },
            9 if self.is_keyed => {
                Step::PutRetry { keys, meanwhile: Box::new(self.before_retry(keys)) }
            }
            9 | 10 => Step::IdleProducer {
                keys,
                kills: self.one_in(2),
                pause: self.rng.pick(&[8, 30]) * DAY,
            },
            11 => Step::KillDuringWrite(self.keys(&[40])),
            12 | 13 => Step::LargeValues(keys.first),
            14 | 15 => Step::Compact(keys.first),
            16 => Step::TruncateAtOffset,
            17..20 => {
                let offset = Seek::Offset(self.rng.pick(&[0, 7, 60]));
                let shift = Seek::Shift(self.rng.pick(&[-40, -1, 3]));
                Step::Seek(self.rng.pick(&[offset, shift, Seek::Targets, Seek::OtherGroup]))
            }
            20 => Step::Backup,
            21 => Step::RestoreNode,
            _ => Step::RestoreCollection,
        }
    }

    /// Returns a step that neither writes records nor lets time pass.
    fn interruption(&mut self) -> Step {
        match self.rng.below(6) {
            0 => Step::Restart { kills: self.one_in(2), pause: 0 },
            1 => Step::Move { of_key: self.rng.below(KEYS), waits: self.one_in(2) },
            2 => Step::Clean,
            3 => Step::Backup,
            _ => Step::Read(Kind::Kafka, 100),
        }
    }

    /// Returns the step between a write and its retry.
    fn before_retry(&mut self, keys: Keys) -> Step {
        match self.rng.below(5) {
            0 => Step::Restart { kills: self.one_in(2), pause: 3 * DAY },
            1 | 2 => {
                Step::Batches { keys, each: 25, compression: Compression::None, has_keys: true }
            }
            _ => self.interruption(),
        }
    }
}
