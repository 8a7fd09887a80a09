//! The results of inspecting a log.

use std::{fmt, path::PathBuf};

use crate::{
    StorageError,
    log::{
        entry::{Item, LogId},
        header::EntryHeader,
    },
};

/// The expected owner of a log.
#[derive(Clone, Copy, Debug)]
pub struct LogOwner {
    /// The shard.
    pub shard: u32,
    /// The cluster.
    pub cluster_id: [u8; 16],
}

/// The depth of the inspection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Every checksum, the chain, the order.
    Checksums,
    /// Every record of every batch as well.
    Records,
}

/// An entry as it is read.
#[derive(Debug)]
pub struct Visited<'a> {
    /// The number of its segment.
    pub segment: u64,
    /// The entry's position in the segment.
    pub position: u64,
    /// The position after the entry.
    pub end: u64,
    /// Its header.
    pub header: &'a EntryHeader,
    /// Its content.
    pub item: &'a Item,
}

/// The role of a file in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentState {
    /// The log continues in a later one.
    Sealed,
    /// The newest of the log.
    Active,
    /// Prepared and not yet written.
    Prepared,
    /// The file has content, but no valid header page.
    Unreadable,
    /// The file has a header page, but no later segment refers to it.
    Apart,
    /// Recovery or a repair set it aside: it is not part of the log.
    Quarantined,
}

impl fmt::Display for SegmentState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sealed => "sealed",
            Self::Active => "active",
            Self::Prepared => "prepared",
            Self::Unreadable => "unreadable",
            Self::Apart => "apart",
            Self::Quarantined => "quarantined",
        })
    }
}

/// One file of the log. The counts cover the entries that were read in order.
#[derive(Clone, Debug)]
pub struct SegmentReport {
    /// Its number.
    pub number: u64,
    /// Its file.
    pub path: PathBuf,
    /// Its role in the log.
    pub state: SegmentState,
    /// The length of the file.
    pub file_bytes: u64,
    /// The length to which the file was prepared; 0 if its page does not state it.
    pub prepared_bytes: u64,
    /// The end of its last entry; 0 if the file was not searched.
    pub end: u64,
    /// Entries of all kinds.
    pub entries: u64,
    /// Records in them; a void entry has none.
    pub records: u64,
    /// The smallest index of its replicated entries.
    pub first_index: Option<u64>,
    /// The largest.
    pub last_index: Option<u64>,
    /// When the first of its writes was decided, in milliseconds since 1970.
    pub first_time_ms: Option<i64>,
    /// When the last one was.
    pub last_time_ms: Option<i64>,
    /// Whether all of the file's entries that belong to the log were read.
    pub is_read: bool,
}

/// The kind of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Problem {
    /// A checksum differs.
    Crc,
    /// The bytes are not an entry.
    NoEntry,
    /// An entry does not follow the one before.
    Chain,
    /// An index, term, offset or number goes back or leaves a gap.
    Order,
    /// The file ends too early.
    Short,
    /// The file is not there.
    Missing,
    /// A batch does not contain the records that its header states.
    Records,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Crc => "bad crc",
            Self::NoEntry => "no entry",
            Self::Chain => "broken chain",
            Self::Order => "bad order",
            Self::Short => "cut short",
            Self::Missing => "missing",
            Self::Records => "bad records",
        })
    }
}

/// Damage to synced data.
#[derive(Debug)]
pub struct Damage {
    /// The problem.
    pub problem: Problem,
    /// The file.
    pub path: PathBuf,
    /// Where the damaged entry or page starts.
    pub position: u64,
    /// The index of the entry, if it is known.
    pub index: Option<u64>,
    /// The error that opening the log ends with, or would.
    pub error: StorageError,
    /// The readable entries after it.
    pub following: Following,
}

/// Entries that verify by themselves after the end of what can be read in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Following {
    /// Entries of all kinds.
    pub entries: u64,
    /// Records in them.
    pub records: u64,
    /// How many of these records are committed according to the log.
    pub committed_records: u64,
    /// The largest index of the replicated ones.
    pub last_index: Option<u64>,
    /// The IDs of the collections that they [change](super::changed_collections).
    pub collections: std::collections::BTreeSet<u32>,
}

/// Bytes after the last entry that were never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Torn {
    /// The file.
    pub path: PathBuf,
    /// Where they start.
    pub position: u64,
    /// Their number, up to the last byte that is not zero.
    pub bytes: u64,
    /// Entries among them, by their headers.
    pub entries: u64,
}

/// The report of a whole log.
#[derive(Debug, Default)]
pub struct LogReport {
    /// `None` in a directory without segments.
    pub log_id: Option<u64>,
    /// Every file of the log, by number.
    pub segments: Vec<SegmentReport>,
    /// Entries of all kinds that were read in order.
    pub entries: u64,
    /// Records in them.
    pub records: u64,
    /// The last replicated entry, or the purge mark above it.
    pub last: Option<LogId>,
    /// The purge mark: nothing at or below it can be cut off.
    pub purged: Option<u64>,
    /// Whether the log was cleaned: only its checkpoint has the state of the removed parts.
    pub was_cleaned: bool,
    /// Of a log that was cleaned, where the checkpoint ends: segment, and byte in it. `None` if the checkpoint is
    /// unusable.
    pub resume: Option<(u64, u64)>,
    /// The highest committed index that the log states.
    pub committed: Option<u64>,
    /// Where reading ended: segment, and byte in it. `None` if nothing was read.
    pub end: Option<(u64, u64)>,
    /// The problem.
    pub damage: Option<Damage>,
    /// The torn tail, in an otherwise undamaged log.
    pub torn: Vec<Torn>,
}
