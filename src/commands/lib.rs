//! The command line.
//!
//! Each command is a file or folder with its arguments and a function `run`, which calls the client and prints the
//! result. [`tree`] lists the commands, [`mod@run`] leads from the arguments to an exit code, and [`support`] has
//! what commands share.
//!
//! Rules: stdout contains only data, in a stable order. An error is one line and one exit code, from one table.
//! Stored bytes are never changed without a sign. No command silently waits for input from a terminal.
//!
//! Commands use the client, and the storage engine for the directory of a stopped node. The program passes in the
//! functions that need the node's code, as a [`serve::Server`].

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "only other crates of PrkDB use this one"
)]

pub mod access;
pub mod apply;
pub mod archive;
pub mod backup;
pub mod batch_put;
pub mod bench;
pub mod clean;
pub mod collection;
pub mod completions;
pub mod consume;
pub mod consumer;
pub mod debug;
pub mod delete;
pub mod demo;
pub mod dev;
pub mod diff;
pub mod doctor;
pub mod drain;
pub mod export;
pub mod fuzz;
pub mod get;
pub mod health;
pub mod help;
mod history;
pub mod init;
pub mod leader;
pub mod load;
pub mod lock;
pub mod man;
pub mod member;
pub mod metrics;
pub mod mirror;
mod overview;
pub mod partition;
pub mod produce;
pub mod put;
pub mod rebalance;
pub mod recover;
pub mod replication;
pub mod reset_offset;
pub mod revert;
pub mod run;
pub mod scan;
pub mod serve;
pub mod shard;
pub mod snapshot;
pub mod status;
pub mod support;
pub mod top;
pub mod transaction;
pub mod tree;
pub mod ttl;
pub mod version;
pub mod wal;
pub mod watch;

pub use run::run;
pub use tree::cli;
