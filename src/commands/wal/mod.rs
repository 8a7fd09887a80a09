//! `prkdb wal`: inspects and repairs the logs of a stopped node.
//!
//! - `args`: options.
//! - `open_directory`: the data directory with its lock and shards.
//! - `messages`: messages about damage, shared by all subcommands.
//! - `info`, `dump`, `verify`: read the logs through a disk that refuses writes.
//! - `repair`, `truncate`: cut off a log after an entry, once the plan is confirmed.

mod args;
mod dump;
mod info;
mod messages;
mod names;
mod open_directory;
mod raw;
mod repair;
mod truncate;
mod verify;

pub use args::{Args, run};
