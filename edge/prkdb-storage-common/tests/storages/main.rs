//! The storages on SQLite and Sled, beside the embedded engine.
#![expect(unreachable_pub, reason = "the tests are written as users write programs")]

mod clone_to;
mod conformance;
mod each;
mod history;
mod killed;
mod readers;
mod reopen;
mod snapshots;
mod sqlite_file;
mod unique_race;
