//! The storage engine: one log per shard, and the state that it produces.
//!
//! Synchronous and free of threads, clocks and runtimes: blocking work is handed out as jobs that a driver runs. It can
//! be used, tested and measured alone, and is the same code in a node and embedded.
//!
//! Does not know: Raft, gRPC, terminals.

pub mod budget;
#[doc(hidden)]
pub mod bug;
mod checkpoint;
pub mod clock;
pub mod dir;
pub mod disk;
mod error;
mod expiry;
#[doc(hidden)]
pub mod fuzz;
pub mod kv;
pub mod log;
mod read_ahead;
mod read_pool;
pub mod sequencer;
mod shard;
mod stream;
mod values;

#[cfg(test)]
mod model_tests;

pub use checkpoint::{
    CheckpointDone, CheckpointFinished, CheckpointJob, CheckpointResult, CopyScan, SnapshotFile,
    SnapshotReport, SnapshotVersion, inspect_snapshot,
};
pub use error::StorageError;
pub use expiry::SweepPace;
pub use kv::{
    range::{KeyRange, after_prefix},
    snapshot::ShardSnapshot,
};
pub use read_ahead::ReadAhead;
pub use read_pool::{ReadPool, ReadShare};
pub use shard::{
    CHECKPOINT_BYTES, CleanDone, CleanJob, CleanStep, CopyPart, Fetch, Fetched, Found, Inheritance,
    Install, Installed, JudgedShard, LogRead, Marked, Newest, NotCleaned, PASS_KEYS_MAX,
    PastRetention, Piece, PieceCursor, PreparedSnapshot, SWEEP_BYTES_MAX, SWEEP_KEYS_MAX, Served,
    Shard, ShardCopy, ShardOptions, ShardStats, Snapshot, TOMBSTONE_GRACE_MS, TrimPoint,
    TrimmedKeys, adopt, room_for_copy,
};
pub use shard::{Obstacle, Projection, Removal, Rewritten, Sweep, SweepScope, SweepStep};
pub use stream::{Bounds, SidecarDone, SidecarJob, counts_towards_size};
pub use values::ValueReader;
