//! Typed collections.

mod access;
mod crashes;
mod derive_messages;
mod first_use;
mod formats;
mod history;
mod keys;
mod lifecycle;
mod limits;
mod mixed_calls;
mod model;
mod nested_fields;
mod nested_values;
mod opening;
mod pages;
mod pending_writes;
mod races;
mod reads;
mod removals;
mod results;
mod rollbacks;
mod type_changes;
mod unreadable;

use prkdb::{PrkDb, db::Durability};
use tempfile::TempDir;

/// Returns a directory, and an empty database in it.
fn fresh() -> (TempDir, PrkDb) {
    let dir = tempfile::tempdir().unwrap();
    let db = open(&dir);
    (dir, db)
}

/// Opens a database that does not wait for the disk: no test here cuts the power.
fn open(dir: &TempDir) -> PrkDb {
    let builder = PrkDb::builder().with_data_dir(dir.path().join("data"));
    builder.with_durability(Durability::Relaxed).build().unwrap()
}

/// Asserts that records and indexes fit together.
fn assert_clean(store: &prkdb::typed::Store) {
    let found = store.verify().wait().unwrap();
    assert!(found.is_clean(), "{:?}", found.problems);
}
