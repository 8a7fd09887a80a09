//! The writer of a log: entries are appended in memory, and leave in groups (see `flush`).
//!
//! `append` never waits and never fails for want of room: an entry gets its place when its group is
//! cut ([`Log::next_flush`]), in the active segment or, if it does not fit, in the next prepared one.

use std::{
    collections::VecDeque,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    entry::{Control, Entry, Item, LogId, Payload, Vote},
    header::Lsn,
    index::{EntryIndex, LogPosition, Stretch},
    options::LogOptions,
    prepare::Preparation,
    segment::HardState,
    segments::{Segment, Segments},
    summary::LogSummary,
    tail::TailCache,
};
use crate::{StorageError, bug::bug, disk::Disk};

/// One replica's log of one shard.
#[derive(Debug)]
pub struct Log {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) options: LogOptions,
    pub(super) log_id: u64,
    pub(super) segments: Arc<Segments>,
    pub(super) summary: LogSummary,
    /// The entry that the last checkpoint ends in, and where it is.
    pub(super) covered: Option<(LogId, LogPosition)>,
    /// Vote and purge mark of the entries that have a position. A page may repeat only these: later
    /// entries may never reach the disk.
    pub(super) placed_state: HardState,
    pub(super) tail: TailCache,
    pub(super) pending: VecDeque<Pending>,
    pub(super) pending_bytes: u64,
    pub(super) active: Option<Active>,
    /// Where the next segment is tied to the log.
    pub(super) joint: Joint,
    pub(super) preparation: Preparation,
    pub(super) next_lsn: Lsn,
    pub(super) synced_lsn: Lsn,
    /// Bytes written since the start, and those that were read at it.
    pub(super) grown_bytes: u64,
    pub(super) group_in_flight: bool,
    /// The last LSN that is written but not synced, and its segment.
    pub(super) unsynced: Option<(Lsn, Arc<Segment>)>,
    pub(super) has_failed: bool,
    /// The highest LSN that a SYNC entry, or the start, has already recorded as synced.
    pub(super) marked_lsn: Lsn,
    /// The committed index in the newest header that is written or being written.
    pub(super) marked_committed: Option<u64>,
    /// Unused tails of segments that are full, or of an earlier start. They are truncated when the next segment is
    /// synced: until then they may hold the only evidence of the watermark, and the newest segment of a log is as long
    /// as its page states.
    pub(super) stale_tails: Vec<(Arc<Segment>, Range<u64>)>,
    /// The time that new segments carry, set by the driver.
    pub(super) now_ms: i64,
}

/// An item that waits for its group.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) lsn: Lsn,
    pub(super) item: Item,
    pub(super) bytes: u64,
}

/// The segment that is written to.
#[derive(Debug)]
pub(super) struct Active {
    pub(super) segment: Arc<Segment>,
    /// The next byte to write; 0 = not even the header is written.
    pub(super) position: u64,
    pub(super) capacity: u64,
}

/// The link from the next segment's header to its predecessor.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Joint {
    pub(super) predecessor: u64,
    pub(super) cut_lsn: Lsn,
    pub(super) cut_position: u64,
    /// Header CRC of the last entry.
    pub(super) prev_crc: u32,
}

/// The log's ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// The purge mark.
    pub purged: Option<LogId>,
    /// The last entry, or else the purge mark.
    pub last: Option<LogId>,
}

impl Log {
    /// Appends entries in memory and returns the number of the last one. Sets their void flags.
    ///
    /// # Errors
    /// [`StorageError::Discontinuous`] if an entry does not continue the log, and
    /// [`StorageError::Failed`] after a failed write.
    pub fn append(&mut self, entries: Vec<Entry>) -> Result<Lsn, StorageError> {
        self.check_usable()?;
        for mut entry in entries {
            if let Payload::Normal(write) = &entry.payload {
                entry.is_void = self.summary.is_void(entry.id, write);
            }
            self.summary.push(&entry)?;
            let item = Item::Entry(entry.clone());
            let bytes = item.encoded_bytes();
            self.tail.push(entry, bytes, self.next_lsn);
            self.enqueue(item, bytes);
        }
        Ok(self.last_lsn())
    }

    /// Remembers a vote; it is durable when the number returned is synced.
    ///
    /// # Errors
    /// [`StorageError::Failed`] after a failed write.
    pub fn save_vote(&mut self, vote: Vote) -> Result<Lsn, StorageError> {
        self.control(Control::Vote(vote))
    }

    /// Drops every entry after `kept`; durable when the number returned is synced.
    ///
    /// # Errors
    /// [`StorageError::Failed`] after a failed write, and errors of reading the dropped entries.
    pub fn truncate_after(&mut self, kept: Option<LogId>) -> Result<Lsn, StorageError> {
        let lsn = self.control(Control::Truncate(kept))?;
        self.tail.truncate_after(kept.map(|id| id.index));
        Ok(lsn)
    }

    /// Moves the purge mark; durable when the number returned is synced. Deletes nothing.
    ///
    /// # Errors
    /// [`StorageError::Failed`] after a failed write.
    pub fn purge(&mut self, up_to: LogId) -> Result<Lsn, StorageError> {
        self.control(Control::Purge(up_to))
    }

    /// Returns the number of an entry that is not synced yet.
    pub fn waits_for_sync_of(&self, index: u64) -> Option<Lsn> {
        self.tail.lsn_of(index).filter(|lsn| *lsn > self.synced_lsn)
    }

    /// Remembers the committed index; the next header stores it.
    pub fn set_committed(&mut self, committed: Option<LogId>) {
        let index = committed.map(|id| id.index);
        if index > self.summary.hard_state.committed {
            self.summary.hard_state.committed = index;
        }
    }

    /// Returns the committed index as last remembered, with its term looked up in the log.
    pub fn committed(&self) -> Option<LogId> {
        // A replica can learn the committed index before it has written the entry.
        let last = self.summary.last().map_or(0, |last| last.index);
        let index = self.summary.hard_state.committed?.min(last);
        self.summary.index.id_at(index).or(self
            .summary
            .hard_state
            .purged
            .filter(|p| p.index >= index))
    }

    /// Returns the last vote.
    pub fn vote(&self) -> Option<Vote> {
        self.summary.hard_state.vote
    }

    /// Returns the sequence of the last entry of a term that is not void; 0 if there is none.
    pub fn last_sequence(&self, term: u64) -> u64 {
        self.summary.last_sequence(term)
    }

    /// Returns the index of the first entry the log holds, purged or not.
    pub fn first_index(&self) -> Option<u64> {
        self.summary.index.first().map(|id| id.index)
    }

    /// Returns how many bytes of entries are in memory.
    pub fn tail_cache_bytes(&self) -> u64 {
        self.tail.bytes()
    }

    /// Returns the memory of the cached entries after `applied` and up to `committed`, and the limit of the tail cache.
    pub fn backlog_bytes(&self, applied: u64, committed: u64) -> (u64, u64) {
        let bytes = self.tail.bytes_up_to(committed).saturating_sub(self.tail.bytes_up_to(applied));
        (bytes, self.tail.bytes_max())
    }

    /// Lets the tail cache have at most this many bytes, and no more than its option allows.
    pub(crate) fn limit_tail_cache(&mut self, bytes: u64) {
        self.tail.limit(bytes.min(self.options.tail_cache_bytes), self.synced_lsn);
    }

    /// Returns how many bytes the segments have.
    pub fn log_bytes(&self) -> u64 {
        self.preparation.log_bytes
    }

    /// Returns how many bytes were read at the start and written since.
    pub(crate) fn grown_bytes(&self) -> u64 {
        self.grown_bytes
    }

    /// Returns the ends of the log.
    pub fn state(&self) -> LogState {
        LogState { purged: self.summary.hard_state.purged, last: self.summary.last() }
    }

    /// Returns the id of the entry at `index`, if it is above the purge mark.
    pub fn log_id_at(&self, index: u64) -> Option<LogId> {
        let purged = self.summary.hard_state.purged;
        if purged.is_some_and(|mark| index <= mark.index) {
            return purged.filter(|mark| mark.index == index);
        }
        self.summary.index.id_at(index)
    }

    /// Appends one SYNC entry if anything was appended or committed since the last one.
    pub fn mark_synced(&mut self) -> Option<Lsn> {
        let committed = self.summary.hard_state.committed;
        let is_marked = self.last_lsn() <= self.marked_lsn && committed <= self.marked_committed;
        if self.has_failed || is_marked {
            return None;
        }
        self.marked_committed = committed;
        self.enqueue(Item::Control(Control::Sync), Item::Control(Control::Sync).encoded_bytes());
        self.marked_lsn = self.last_lsn();
        Some(self.last_lsn())
    }

    /// Returns the highest number known synced.
    pub fn synced_lsn(&self) -> Lsn {
        self.synced_lsn
    }

    /// Returns whether anything waits to be written or is being written.
    pub fn has_unflushed(&self) -> bool {
        !self.pending.is_empty() || self.group_in_flight || self.unsynced.is_some()
    }

    /// Returns how many bytes wait to be written.
    pub fn pending_bytes(&self) -> u64 {
        self.pending_bytes
    }

    /// Sets the time, for the headers of new segments.
    pub fn set_now(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
    }

    /// Returns the stretches of a segment's entries whose exact positions are not known.
    pub(crate) fn stretches_in(&self, segment: u64) -> Vec<Stretch> {
        self.summary.index.stretches_in(segment)
    }

    /// Returns the log's disk, directory and id.
    pub(crate) fn home(&self) -> (Arc<dyn Disk>, &Path, u64) {
        (Arc::clone(&self.disk), &self.dir, self.log_id)
    }

    /// Returns the segments, for readers that do not take the writer's lock.
    pub fn segments(&self) -> Arc<Segments> {
        Arc::clone(&self.segments)
    }

    /// Sets the applied index: older entries may leave the tail cache.
    pub fn applied(&mut self, index: u64) {
        self.tail.evict(index, self.synced_lsn);
    }

    fn control(&mut self, control: Control) -> Result<Lsn, StorageError> {
        self.check_usable()?;
        let Self { summary, tail, segments, .. } = self;
        let folded = summary.control(control, &|index, at| read_one(index, tail, segments, at));
        // A truncation that stopped half way is not in the queue: nothing may be added after it.
        self.has_failed |= folded.is_err();
        folded?;
        if bug!(TruncationForgotten) && matches!(control, Control::Truncate(_)) {
            return Ok(self.last_lsn());
        }
        let item = Item::Control(control);
        let bytes = item.encoded_bytes();
        self.enqueue(item, bytes);
        Ok(self.last_lsn())
    }

    pub(super) fn enqueue(&mut self, item: Item, bytes: u64) {
        self.pending.push_back(Pending { lsn: self.next_lsn, item, bytes });
        self.pending_bytes += bytes;
        self.next_lsn += 1;
    }

    pub(super) fn last_lsn(&self) -> Lsn {
        self.next_lsn - 1
    }

    pub(super) fn check_usable(&self) -> Result<(), StorageError> {
        if self.has_failed {
            return Err(StorageError::Failed { path: self.dir.clone() });
        }
        Ok(())
    }
}

/// Reads an entry from the tail cache or from its segment.
pub(super) fn read_one(
    index: &EntryIndex,
    tail: &TailCache,
    segments: &Segments,
    at: u64,
) -> Result<Entry, StorageError> {
    if let Some(entry) = tail.get(at) {
        return Ok(entry.clone());
    }
    super::reader::read_placed(index.place(at), segments, at)
}
