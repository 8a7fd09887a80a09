//! One running server: shards behind Raft, and the services in front of them.
//!
//! There are two runtimes: *consensus* (one thread for Raft and the proposers, which touches no
//! file or memory map) and *data* (RPCs and reads). The threads of `driver` run blocking work as
//! jobs.
//!
//! Does not know: commands, terminals. Only `raft` names the Raft library.

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "only other crates of PrkDB use this one"
)]
// The streams of entries between nodes have deeply nested types.
#![recursion_limit = "256"]

pub mod append_notifier;
pub mod archive;
pub mod batches;
mod budget;
pub mod catalog;
mod clock_offset;
mod cluster;
pub mod cold;
pub mod condition;
pub mod config;
pub mod context;
pub mod core;
mod error;
mod fatal;
mod fence;
pub mod forward;
#[doc(hidden)]
pub mod fuzz;
pub mod groups;
mod health;
mod janitor;
pub mod last_backup;
mod layout;
pub mod limits;
mod log_time;
mod machine;
pub mod metrics;
pub mod mirrors;
mod monitoring;
pub mod outcome;
mod peers;
mod placement;
pub mod problems;
mod proposer;
pub mod quotas;
mod raft;
pub mod read;
mod read_memory;
mod repeats;
pub mod reshape;
pub mod router;
mod rows;
pub mod scrub;
pub mod security;
mod server;
pub mod service;
pub mod shards;
pub mod sweep;
mod tasks;
pub mod testing;
#[cfg(test)]
mod tests;
mod threads;
pub mod timeouts;
pub mod transactions;
mod wake;
pub mod watch;

pub use clock_offset::log_time_ms;
pub use cluster::{
    Added, Best, Cluster, Quorum, QuorumMember, Removal, Retirement, Survey, Voters, recover,
    unfinished_upgrade,
};
pub use config::{Config, KafkaConfig};
pub use core::Node;
pub use error::NodeError;
pub use janitor::trim;
pub use machine::Machine;
pub use placement::Leader;
pub use raft::log_filter;
#[cfg(debug_assertions)]
#[doc(hidden)]
pub use raft::simulation;
pub use server::{
    Checked, CheckedLog, HttpAdmission, HttpApi, HttpBody, HttpResponse, Listener, Listeners, Port,
    Process, Ready, Services, Stopped, check, check_fence, owner, run, serve_grpc, serve_http,
};
pub use threads::log_queue::LogQueue;

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The Git commit that the binary was built from, if the build named it.
pub const COMMIT: Option<&str> = option_env!("PRKDB_COMMIT");
