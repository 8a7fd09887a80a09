//! Runs a shard's jobs, in a node and embedded.
//!
//! The storage engine hands out blocking work and owns no threads. Here are the threads that run it: one
//! writes and syncs groups, one prepares segments, one takes checkpoints, one cleans.
//!
//! Does not know: Raft, metrics, who appends and why.

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "only other crates of PrkDB use this one"
)]

pub mod signal;

mod activities;
mod ballast;
mod checkpoints;
mod cleaner;
#[cfg(debug_assertions)]
mod inline;
mod preparer;
mod rate;
mod room;
mod sidecars;
mod syncs;
mod threads;
mod unread;
mod waiters;
mod writer;

#[cfg(debug_assertions)]
pub use self::inline::{Inline, NoReserve};
pub use self::{
    activities::{Activities, Activity, Running},
    ballast::Ballast,
    checkpoints::{Checkpointer, NoCheckpoint},
    cleaner::{Cleaner, CleanerParts, Metadata, Purge, Sweeper, Swept},
    syncs::{DiskCall, SyncTimes, Syncs},
    threads::{Driver, DriverParts, FlushMode, Flusher, Observer, Reserve},
};
