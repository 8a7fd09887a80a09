//! The log of one shard on one replica: the store itself.
//!
//! Entries are appended in memory ([`Log::append`]), written and synced in groups by a driver ([`Log::next_flush`]),
//! into segments that are prepared concurrently ([`Log::next_prepare`]). Written bytes are never overwritten or moved.
//! Vote, truncation and purge mark are control entries in the same queue, so their order is that of the log. After a
//! crash [`Log::open`] trusts nothing that was not synced: it refuses a log that lost synced data, cuts off a torn
//! tail, and copies possibly unsynced entries into a new segment before they are read.
//!
//! The bytes are described in `docs/internals/log-format.md`.
//!
//! Does not know: Raft's rules, partitions beyond their next offsets, threads, time.

mod batches;
mod blocks;
pub mod body;
mod damage;
mod direct;
pub mod entry;
mod faults;
mod flush;
pub mod header;
mod history;
mod index;
mod install;
mod job;
mod met;
mod mmap;
pub mod options;
mod prepare;
mod reader;
mod record_sum;
mod recovery;
mod resume;
mod retired;
mod salvage;
mod seal;
pub mod segment;
mod segments;
mod summary;
mod tail;
mod times;
mod views;
mod walk;
mod writer;
mod zeros;

pub use damage::{DamageScan, Damaged, Lost};
pub(super) use damage::{EndsWith, Pace, read_for_damage};
pub(super) use direct::{BLOCK_BYTES, aligned_buffer};
pub use direct::{DirectWriter, Wrote};
pub(super) use history::{Entries, HISTORY_FIRST, HistoryWriter, Home, is_history};
pub use index::LogPosition;
pub(super) use index::{Past, Stretch};
pub use job::{FlushJob, SyncJob};
pub(super) use met::MetDamage;
pub use mmap::residency_error;
#[doc(hidden)]
pub use mmap::{begin_writeback, tcp_info};
pub(super) use mmap::{map_sealed, prefetch};
pub use prepare::{Done as PrepareDone, PrepareJob, PrepareMode, Prepared};
pub use reader::{ReadPlan, read_placed};
pub use record_sum::RecordSum;
pub(super) use recovery::Evidence;
pub use recovery::{JudgedLog, Recovery, inspect};
pub(super) use resume::{Resume, ResumePlan};
pub(super) use salvage::{Salvaged, salvage};
pub(super) use segments::{BorrowedSegments, PinnedSegments};
pub use segments::{Segment, Segments};
pub(super) use summary::Chain;
pub(super) use views::Views;
pub(super) use walk::{positions, walk};
pub use writer::{Log, LogState};

#[cfg(test)]
mod tests;
