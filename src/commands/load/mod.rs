//! Sends many records from a file or standard input: the common part of `batch-put` and `produce`.
//!
//! A command turns its options into a [`Job`], and [`run()`] executes it. A thread reads and parses the input
//! ([`read`], [`source`]). The pipeline adds each record to the lane of its partition, groups records into batches,
//! sends these in order and processes the acknowledgements ([`pipeline`]).
//!
//! A resumed run sends exactly the same batches with the same sequence numbers, so no record is stored twice
//! ([`checkpoint`]). For that, the limits of a batch depend only on the number and size of its records, the partition
//! of records without a key depends only on the batches ([`sticky`]), and records without a timestamp get that of the
//! start of the run.
//!
//! Each batch is stored as a whole or not at all, but the run as a whole is not atomic. [`atomic`] replaces the pipeline
//! with one transaction, and [`sync`] replaces it with conditional writes of the differences.

pub mod args;
pub(crate) mod history;
mod job;
pub(crate) mod parsing;
pub mod read;

mod atomic;
mod command_line;
mod delete;
mod end;
mod input_zone;
mod inspect;
mod inspect_table;
mod open;
mod prepare;
mod resume;
mod run;
mod sync;

mod added_partitions;
mod answers;
mod conditional;
mod intake;
mod lane;
mod link;
mod pace;
mod pipeline;
mod send;
mod source;
mod splits;
mod sticky;

mod checkpoint;
mod difference;
mod fingerprint;
#[doc(hidden)]
pub mod fuzz;
mod offsets;
mod rejects;
mod repeated_keys;
mod report;

pub(crate) use args::JsonLines;
pub use args::{Format, InputArgs, RunArgs};
pub use report::Tally;

pub(crate) use atomic::Condition;
pub(crate) use delete::{Deleted, delete_found};
pub(crate) use input_zone::InputZone;
pub(crate) use job::{Job, Kind, Sending};
pub(crate) use parsing::{Parsing, column};
pub(crate) use prepare::open_writer;
pub(crate) use run::{from_memory, run, run_atomic};
pub(crate) use sync::{SyncArgs, run_sync};
