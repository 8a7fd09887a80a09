//! Calls to a shard's log, each under the log's lock.

use std::{io, ops::Range};

use super::Shard;
use crate::{
    StorageError,
    dir::DataDir,
    log::{
        FlushJob, LogState, PrepareDone, PrepareJob, Prepared, SyncJob,
        entry::{Entry, LogId, Vote},
        header::Lsn,
    },
};

impl Shard {
    /// As [`Log::append`](crate::log::Log::append).
    ///
    /// # Errors
    /// The same errors.
    pub fn append(&self, entries: Vec<Entry>) -> Result<Lsn, StorageError> {
        self.log().append(entries)
    }

    /// As [`Log::save_vote`](crate::log::Log::save_vote).
    ///
    /// # Errors
    /// The same errors.
    pub fn save_vote(&self, vote: Vote) -> Result<Lsn, StorageError> {
        self.log().save_vote(vote)
    }

    /// As [`Log::truncate_after`](crate::log::Log::truncate_after).
    ///
    /// # Errors
    /// The same errors.
    pub fn truncate_after(&self, kept: Option<LogId>) -> Result<Lsn, StorageError> {
        self.log().truncate_after(kept)
    }

    /// As [`Log::purge`](crate::log::Log::purge).
    ///
    /// # Errors
    /// The same errors.
    pub fn purge(&self, up_to: LogId) -> Result<Lsn, StorageError> {
        self.log().purge(up_to)
    }

    /// Returns how many bytes of the log come after an entry, about; `None` if that was purged.
    pub fn bytes_after(&self, index: u64) -> Option<u64> {
        let log = self.log();
        let state = log.state();
        if state.purged.is_some_and(|mark| index < mark.index) {
            return None;
        }
        if state.last.is_none_or(|last| index >= last.index) {
            return Some(0);
        }
        // The entry itself may be cleaned away. An entry that is not written yet is among the newest.
        let Some((segment, position)) = log.place_of(index + 1) else { return Some(0) };
        Some(self.segments.written_from(segment).saturating_sub(position))
    }

    /// As [`Log::set_committed`](crate::log::Log::set_committed).
    pub fn set_committed(&self, committed: Option<LogId>) {
        self.log().set_committed(committed);
    }

    /// As [`Log::committed`](crate::log::Log::committed).
    pub fn committed(&self) -> Option<LogId> {
        self.log().committed()
    }

    /// As [`Log::backlog_bytes`](crate::log::Log::backlog_bytes).
    pub fn backlog_bytes(&self, applied: u64, committed: u64) -> (u64, u64) {
        self.log().backlog_bytes(applied, committed)
    }

    /// As [`Log::vote`](crate::log::Log::vote).
    pub fn vote(&self) -> Option<Vote> {
        self.log().vote()
    }

    /// As [`Log::state`](crate::log::Log::state).
    pub fn log_state(&self) -> LogState {
        self.log().state()
    }

    /// As [`Log::last_sequence`](crate::log::Log::last_sequence).
    pub fn last_sequence(&self, term: u64) -> u64 {
        self.log().last_sequence(term)
    }

    /// As [`Log::log_id_at`](crate::log::Log::log_id_at).
    pub fn log_id_at(&self, index: u64) -> Option<LogId> {
        self.log().log_id_at(index)
    }

    /// Reads entries of a range, from its start up to about `bytes_max` bytes, but at least one if
    /// there is one. Nothing at or below the purge mark.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn read(&self, range: Range<u64>, bytes_max: u64) -> Result<Vec<Entry>, StorageError> {
        let plan = self.log().plan_read(range, bytes_max);
        if plan.reads_files() {
            self.note_reader();
        }
        plan.run()
    }

    /// Returns the size of a full segment.
    pub fn segment_bytes_max(&self) -> u64 {
        self.segment_bytes_max
    }

    /// As [`Log::next_flush`](crate::log::Log::next_flush).
    pub fn next_flush(&self) -> Option<FlushJob> {
        self.log().next_flush()
    }

    /// As [`Log::flushed`](crate::log::Log::flushed).
    ///
    /// # Errors
    /// The same errors.
    pub fn flushed(&self, job: FlushJob, result: io::Result<()>) -> Result<Lsn, StorageError> {
        self.log().flushed(job, result)
    }

    /// As [`Log::written`](crate::log::Log::written).
    ///
    /// # Errors
    /// The same errors.
    pub fn written(&self, job: FlushJob, result: io::Result<()>) -> Result<Lsn, StorageError> {
        self.log().written(job, result)
    }

    /// As [`Log::next_sync`](crate::log::Log::next_sync).
    pub fn next_sync(&self) -> Option<SyncJob> {
        self.log().next_sync()
    }

    /// As [`Log::waits_for_sync`](crate::log::Log::waits_for_sync).
    pub fn waits_for_sync(&self) -> bool {
        self.log().waits_for_sync()
    }

    /// As [`Log::synced`](crate::log::Log::synced).
    ///
    /// # Errors
    /// The same errors.
    pub fn synced(&self, job: SyncJob, result: io::Result<()>) -> Result<Lsn, StorageError> {
        self.log().synced(job, result)
    }

    /// As [`Log::next_prepare`](crate::log::Log::next_prepare).
    pub fn next_prepare(&self) -> Option<PrepareJob> {
        self.log().next_prepare()
    }

    /// As [`Log::must_prepare`](crate::log::Log::must_prepare).
    pub fn must_prepare(&self) -> bool {
        self.log().must_prepare()
    }

    /// As [`Log::is_short_of_room`](crate::log::Log::is_short_of_room).
    pub fn is_short_of_room(&self) -> bool {
        self.log().is_short_of_room()
    }

    /// As [`Log::prepared`](crate::log::Log::prepared).
    ///
    /// # Errors
    /// The same errors.
    pub fn prepared(
        &self,
        job: PrepareJob,
        result: io::Result<PrepareDone>,
    ) -> Result<Prepared, StorageError> {
        self.log().prepared(job, result)
    }

    /// As [`Log::mark_synced`](crate::log::Log::mark_synced).
    pub fn mark_synced(&self) -> Option<Lsn> {
        self.log().mark_synced()
    }

    /// As [`Log::synced_lsn`](crate::log::Log::synced_lsn).
    pub fn synced_lsn(&self) -> Lsn {
        self.log().synced_lsn()
    }

    /// As [`Log::has_unflushed`](crate::log::Log::has_unflushed).
    pub fn has_unflushed(&self) -> bool {
        self.log().has_unflushed()
    }

    /// As [`Log::on_reserve`](crate::log::Log::on_reserve).
    pub fn on_reserve(&self, is_on_reserve: bool) {
        self.log().on_reserve(is_on_reserve);
    }

    /// As [`Log::disk_is_full`](crate::log::Log::disk_is_full).
    pub fn disk_is_full(&self) -> bool {
        self.log().disk_is_full()
    }

    /// Returns whether a full disk can take a small write, in the ballast's space or in the prepared segments.
    pub fn has_spare_room(&self, directory: Option<&DataDir>) -> bool {
        directory.is_some_and(|it| it.has_spare_ballast(self.home().disk.as_ref()))
            || self.log().has_spare_room()
    }

    /// As [`Log::set_now`](crate::log::Log::set_now).
    pub fn set_now(&self, now_ms: i64) {
        self.log().set_now(now_ms);
    }
}
