//! The model test of typed collections, on SQLite and Sled. `PRKDB_SEEDS` sets the number of seeds of each storage.
#![expect(clippy::indexing_slicing, clippy::unwrap_used, reason = "a panic fails the test")]

#[path = "../../../../tests/typed/history/rows.rs"]
mod rows;
#[path = "../../../../tests/typed/history/run.rs"]
mod run;
#[path = "../../../../tests/typed/history/shapes.rs"]
mod shapes;

use std::sync::Arc;

use prkdb::{prelude::*, storage::clock::ManualClock, typed::Store};
use tempfile::TempDir;

use self::run::{Place, run};

struct Storage {
    name: &'static str,
    dir: TempDir,
}

impl Place for Storage {
    fn is_shared(&self) -> bool {
        self.name == "sqlite"
    }

    fn open(&mut self, clock: &Arc<ManualClock>) -> Store {
        let storage = crate::each::open(self.name, self.dir.path()).unwrap();
        Store::clone(&IndexedStorage::with_clock(storage, Arc::clone(clock) as _))
    }
}

fn run_seeds(name: &'static str) {
    for seed in 0..std::env::var("PRKDB_SEEDS").map_or(8, |count| count.parse().unwrap()) {
        run(&mut Storage { name, dir: tempfile::tempdir().unwrap() }, seed).unwrap();
    }
}

#[test]
fn sqlite_equals_a_map() {
    run_seeds("sqlite");
}

#[test]
fn sled_equals_a_map() {
    run_seeds("sled");
}
