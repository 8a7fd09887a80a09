//! Random histories of a program: writes that are awaited late or never, transactions, expiry, clock steps, and releases
//! with other types, which can fail during their start or overlap.
//! After each step, every query equals a filtered scan of a plain map, and `verify` finds nothing.
//!
//! `PRKDB_SEEDS` sets the number of seeds of each store, and `PRKDB_SEED` the first.

mod bursts;
mod nested;
mod raw;
mod rows;
mod run;
mod shapes;

use std::{ops::Range, sync::Arc};

use prkdb::{
    db::Durability,
    prelude::*,
    storage::clock::ManualClock,
    typed::{
        Store,
        planted::{Defect, plant},
    },
};
use tempfile::TempDir;

use self::run::{Place, run};
use crate::pending_writes::Gated;

impl Place for Arc<Gated> {
    fn open(&mut self, clock: &Arc<ManualClock>) -> Store {
        self.open_failing(clock, usize::MAX)
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn open_failing(&mut self, clock: &Arc<ManualClock>, commits: usize) -> Store {
        self.fail_after(commits);
        Store::clone(&IndexedStorage::with_clock(Self::clone(self), Arc::clone(clock) as _))
    }

    fn with_pending_commits(&self, calls: &mut dyn FnMut()) {
        let _closed = self.close_gate();
        calls();
    }
}

struct Engine(TempDir);

impl Engine {
    fn builder(&self, clock: &Arc<ManualClock>) -> prkdb::db::Builder {
        let builder = PrkDb::builder().with_data_dir(self.0.path().join("data"));
        builder.with_durability(Durability::Relaxed).with_clock(Arc::clone(clock) as _)
    }
}

impl Place for Engine {
    fn open(&mut self, clock: &Arc<ManualClock>) -> Store {
        Store::clone(&self.builder(clock).build().unwrap())
    }

    /// The first commit that adds a key fails.
    fn open_failing(&mut self, clock: &Arc<ManualClock>, _commits: usize) -> Store {
        Store::clone(&self.builder(clock).with_index_memory(1).build().unwrap())
    }

    fn ignores_clock_steps(&self) -> bool {
        true
    }
}

fn seeds(default: u64) -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse().unwrap());
    let first = number("PRKDB_SEED").unwrap_or(0);
    first..first + number("PRKDB_SEEDS").unwrap_or(default)
}

fn on_an_adapter(mut seeds: Range<u64>) -> Result<(), String> {
    seeds.try_for_each(|seed| run(&mut Arc::<Gated>::default(), seed))
}

#[test]
fn adapter_equals_a_map() {
    on_an_adapter(seeds(30)).unwrap();
}

#[test]
fn engine_equals_a_map() {
    seeds(8).try_for_each(|seed| run(&mut Engine(tempfile::tempdir().unwrap()), seed)).unwrap();
}

macro_rules! update {
    ($store:ident, $type:ty, $id:ident, $change:ident, $in_transaction:ident) => {
        if $in_transaction {
            let mut transaction = $store.transaction();
            let mut record: $type = transaction.get(&$id).unwrap().unwrap();
            $change(&mut record);
            transaction.put(&record).and_then(|()| transaction.commit().wait())
        } else {
            $store.update::<$type, _>(&$id, $change).await.map(drop)
        }
    };
}

mod with_nested_audit {
    use super::{Collection, Store, nested};
    nested::releases!(Collection, Store, [], [], is_flattened: false);
}

mod with_flattened_audit {
    use super::{Collection, Store, nested};
    nested::releases!(Collection, Store, [], [#[serde(flatten)]], is_flattened: true);
}

async fn nested_history(mut place: impl Place, seed: u64) -> Result<(), String> {
    let clock = Arc::new(ManualClock::new(1_800_000_000_000));
    let open = || place.open(&clock);
    if seed.is_multiple_of(2) {
        with_nested_audit::run(open, seed).await
    } else {
        with_flattened_audit::run(open, seed).await
    }
}

#[tokio::test]
async fn engine_refuses_an_update_or_keeps_the_values_of_the_other_release() {
    for seed in seeds(4) {
        nested_history(Engine(tempfile::tempdir().unwrap()), seed).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn adapter_refuses_an_update_or_keeps_the_values_of_the_other_release() {
    for seed in seeds(200) {
        nested_history(Arc::<Gated>::default(), seed).await.unwrap();
    }
}

#[tokio::test]
async fn history_of_two_releases_detects_planted_defects() {
    for defect in
        [Defect::NestedFieldsErased, Defect::LossyChangeAllowed, Defect::UnknownFieldsErased]
    {
        let _planted = plant(defect);
        let mut findings = 0;
        for seed in 0..10 {
            findings += usize::from(
                nested_history(Arc::new(Gated::with_defect(defect)), seed).await.is_err(),
            );
        }
        assert!(findings > 0, "{defect:?} is not found");
    }
}

#[test]
#[expect(clippy::print_stderr, reason = "--nocapture shows which seed finds each defect")]
#[ignore = "slow"]
fn planted_defects_are_found() {
    use Defect::{
        CallersValueIndexed, EmptyWriteUnchecked, KeyEndParsed, QueueOvertaken, UnknownFieldsErased,
    };
    for defect in [
        QueueOvertaken,
        EmptyWriteUnchecked,
        CallersValueIndexed,
        KeyEndParsed,
        UnknownFieldsErased,
    ] {
        let _planted = plant(defect);
        let Err(finding) = on_an_adapter(0..100) else { panic!("{defect:?} is not found") };
        eprintln!("{defect:?}: {finding}");
    }
}
