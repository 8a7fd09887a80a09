//! The positions of a partition's records, by offset and by time.
//!
//! The log of a shard holds the batches of many partitions, mixed. This index has, for each segment, the frames of each
//! partition in order. It is derived from what is applied: it grows with apply, and a start rebuilds it. A finished
//! segment gets a *sidecar*, a file beside it with the same content, which is mapped and takes the place of the memory.
//! A sidecar is never synced and never needed: one that is missing, torn or damaged is written again from the log.
//!
//! - `track`: the frames of one partition in one segment, packed.
//! - `sidecar`: the file. `guarded`: its checksums while it is in use.
//! - `index`: all segments of a shard, and which of them a partition is in.
//! - `marks`: append times of a partition. `usage`: how much of a segment is still needed. `weigh`: the same in bytes.
//! - `tombstones`: when those of a key index may be removed.
//! - `obsolete`: the records that compaction removes. `sizes`: the bytes of a partition, for compaction and retention.
//! - `removable`: whether a sweep must rewrite a segment.
//! - `rate`: how many records a partition gets in a second.
//! - `clean`: updates all of these after a cleaning.
//!
//! Does not know: readers, or the source of the batches' bytes.

mod append_times;
mod clean;
mod guarded;
mod index;
mod marks;
mod obsolete;
mod rate;
mod removable;
mod sidecar;
mod sizes;
mod tombstones;
mod track;
mod transactions;
mod usage;
mod weigh;

pub(super) use clean::Replacement;
pub use index::Bounds;
pub(super) use index::{Frames, StreamIndex};
pub(super) use obsolete::{BySegment, Findings, ObsoleteKind, Pass};
pub(super) use removable::Removable;
pub use sidecar::{SidecarDone, SidecarJob};
pub use sizes::counts_towards_size;
pub(super) use tombstones::Tombstones;
pub(super) use track::{FrameRef, Track};
pub(super) use usage::{Amount, Garbage, Usage};
