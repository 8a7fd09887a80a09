//! A snapshot of another replica takes the place of the beginning of a log.
//!
//! The log is neither moved nor cut. The manifest names the position where reading starts, and
//! everything before it is obsolete. If the log has the snapshot's last entry, reading starts after
//! it: later entries were acknowledged, and stay. Otherwise reading starts at the end of the log.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    entry::{Control, Item, LogId},
    header::{EntryHeader, Kind, Lsn},
    index::Past,
    resume::Resume,
    segment::HardState,
    segments::Segment,
    summary::Chain,
    writer::Log,
};
use crate::{StorageError, bug::bug};

/// The position where reading starts after a snapshot was installed.
#[derive(Debug)]
pub(crate) struct Footing {
    segment: Arc<Segment>,
    start: u64,
    header: EntryHeader,
    header_crc: u32,
    /// Whether the log keeps its entries after the snapshot.
    pub(crate) keeps_own: bool,
}

impl Log {
    /// Appends an empty entry, after which reading can start.
    ///
    /// # Errors
    /// [`StorageError::Failed`] after a failed write.
    pub fn mark(&mut self) -> Result<Lsn, StorageError> {
        self.check_usable()?;
        self.marked_committed = self.summary.hard_state.committed;
        self.enqueue(Item::Control(Control::Sync), Item::Control(Control::Sync).encoded_bytes());
        self.marked_lsn = self.last_lsn();
        Ok(self.marked_lsn)
    }

    /// Returns the position where reading would start if a snapshot ended at an entry; `None` until that position is
    /// synced. If the log does not have the entry, its last entry must be a [`Log::mark`].
    ///
    /// # Errors
    /// [`StorageError::Failed`]; [`StorageError::Snapshot`] if the log contradicts it;
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub(crate) fn footing(
        &self,
        applied: LogId,
        mark: Lsn,
    ) -> Result<Option<Footing>, StorageError> {
        self.check_usable()?;
        let own = self.summary.index.id_at(applied.index);
        let HardState { committed, purged, .. } = self.summary.hard_state;
        let is_other = own != Some(applied) && committed >= Some(applied.index);
        if is_other || purged.is_some_and(|mark| mark.index >= applied.index) {
            let reason = format!(
                "the log has committed up to {} and purged up to {}",
                committed.unwrap_or_default(),
                purged.map_or(0, |mark| mark.index)
            );
            return Err(StorageError::Snapshot { index: applied.index, reason });
        }
        if own == Some(applied) && !bug!(InstallDropsOwn) {
            return self.footing_at(applied);
        }
        let is_quiet = self.pending.is_empty()
            && !self.group_in_flight
            && self.unsynced.is_none()
            && (self.last_lsn(), self.synced_lsn) == (mark, mark);
        let Some(active) = self.active.as_ref().filter(|_| is_quiet) else { return Ok(None) };
        let start = active.position - Item::Control(Control::Sync).encoded_bytes();
        let (header, header_crc) = active.segment.read_header(start)?;
        if (header.kind, header.lsn) != (Kind::Sync, mark) {
            let found = format!("{:?} entry {}", header.kind, header.lsn);
            return Err(active.segment.corrupt(start, &format!("the mark {mark}"), &found));
        }
        let segment = Arc::clone(&active.segment);
        Ok(Some(Footing { segment, start, header, header_crc, keeps_own: false }))
    }

    fn footing_at(&self, applied: LogId) -> Result<Option<Footing>, StorageError> {
        let is_synced = self.tail.lsn_of(applied.index).is_none_or(|lsn| lsn <= self.synced_lsn);
        let Some(place) = self.summary.index.place(applied.index).filter(|_| is_synced) else {
            return Ok(None);
        };
        let lost = || StorageError::Discontinuous {
            index: applied.index,
            reason: "its segment is not part of the log".to_owned(),
        };
        let segment = self.segments.get(place.segment.into()).ok_or_else(lost)?;
        let start = u64::from(place.position);
        let (header, header_crc) = segment.read_header(start)?;
        if (header.term, header.index) != (applied.term, applied.index) {
            let expected = format!("entry {}", applied.index);
            return Err(segment.corrupt(start, &expected, &format!("entry {}", header.index)));
        }
        Ok(Some(Footing { segment, start, header, header_crc, keeps_own: true }))
    }

    /// Returns where reading starts once a snapshot is installed.
    pub(crate) fn resume_at(
        &self,
        footing: &Footing,
        applied: LogId,
        history: &[Arc<Segment>],
    ) -> Resume {
        let len = |segment: &Arc<Segment>| segment.sealed_len().unwrap_or_default();
        Resume {
            log_id: self.log_id,
            applied,
            lsn: footing.header.lsn,
            header_crc: footing.header_crc,
            segment: footing.segment.number,
            start: footing.start,
            position: footing.start + footing.header.total_bytes(),
            sealed: history.iter().map(|segment| (segment.number, len(segment))).collect(),
            hard_state: HardState {
                vote: self.placed_state.vote,
                purged: Some(applied),
                committed: Some(applied.index),
            },
            past: Past::default(),
            chain: Chain::default(),
            next_offsets: BTreeMap::new(),
        }
    }

    /// Continues after a snapshot that is stored in history segments. Returns the obsolete segments.
    pub(crate) fn installed(
        &mut self,
        footing: &Footing,
        applied: LogId,
        sums: (Chain, BTreeMap<u32, u64>),
        history: &[Arc<Segment>],
    ) -> Vec<Arc<Segment>> {
        self.summary.installed(applied, sums, footing.keeps_own);
        self.covered = None;
        self.placed_state.adopt(Control::Purge(applied));
        if footing.keeps_own {
            self.tail.drop_up_to(applied.index);
        } else {
            self.tail.truncate_after(None);
        }
        self.preparation.log_bytes +=
            history.iter().filter_map(|segment| segment.sealed_len()).sum::<u64>();
        self.segments.begin_with(history, footing.segment.number)
    }

    /// Refuses all further writes: the state of the directory is unknown.
    pub(crate) fn fail(&mut self) {
        self.has_failed = true;
    }
}
