//! Where a recovery may begin to read: after the last entry that a checkpoint covers.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    entry::{Control, LogId},
    header::Lsn,
    index::{LogPosition, Past},
    segment::HardState,
    segments::Segments,
    summary::Chain,
    writer::Log,
};
use crate::{StorageError, bug::bug};

/// The state of the log after a synced entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Resume {
    /// The log.
    pub(crate) log_id: u64,
    /// The entry.
    pub(crate) applied: LogId,
    /// Its number in this log.
    pub(crate) lsn: Lsn,
    /// Its header's CRC, which the next entry names.
    pub(crate) header_crc: u32,
    /// The segment that contains the entry.
    pub(crate) segment: u64,
    /// The entry's position in the segment.
    pub(crate) start: u64,
    /// The position after the entry.
    pub(crate) position: u64,
    /// The segments before that one, and how many bytes of each are used.
    pub(crate) sealed: Vec<(u64, u64)>,
    /// Vote, committed index and purge mark: no older than the entry.
    pub(crate) hard_state: HardState,
    /// The positions of the entries up to this one.
    pub(crate) past: Past,
    /// The sequencer's chain.
    pub(crate) chain: Chain,
    /// The next offset of each partition.
    pub(crate) next_offsets: BTreeMap<u32, u64>,
}

impl Resume {
    /// Returns the entry and where it is; nothing for one of another replica.
    pub(super) fn covered(&self) -> Option<(LogId, LogPosition)> {
        let place = LogPosition {
            segment: u32::try_from(self.segment).ok()?,
            position: u32::try_from(self.start).ok()?,
        };
        (!self.is_installed()).then_some((self.applied, place))
    }

    /// Returns whether the state is that of a snapshot of another replica. Reading then begins after an arbitrary
    /// entry: the entries up to the checkpoint's are only in history segments.
    pub(crate) fn is_installed(&self) -> bool {
        self.past.stretches.is_empty()
    }
}

/// The lookup that is needed to resume reading after an entry.
#[derive(Debug)]
pub(crate) struct ResumePlan {
    log_id: u64,
    applied: LogId,
    place: LogPosition,
    synced_lsn: Lsn,
    hard_state: HardState,
    past: Past,
    sealed: Vec<(u64, u64)>,
    segments: Arc<Segments>,
}

impl Log {
    /// Plans how reading resumes after an entry that is applied; `None` as long as it is not known to be synced.
    pub(crate) fn plan_resume(&self, applied: LogId) -> Option<ResumePlan> {
        let place = self.summary.index.place(applied.index).or_else(|| self.covered_at(applied))?;
        if !self.is_synced(applied) {
            return None;
        }
        let past = self.summary.index.past(applied.index);
        if past.stretches.is_empty() {
            return None;
        }
        let mut hard_state = HardState { committed: Some(applied.index), ..self.placed_state };
        // The index forgets entries as soon as their purge is queued, and that purge may never be written. Without its
        // mark, Raft would request those entries at the next start. Entries up to `applied` can always be purged.
        if let Some(mark) = self.summary.hard_state.purged
            && !bug!(CheckpointOmitsQueuedPurge)
        {
            let covered = if mark.index < applied.index { mark } else { applied };
            hard_state.adopt(Control::Purge(covered));
        }
        Some(ResumePlan {
            log_id: self.log_id,
            applied,
            place,
            synced_lsn: self.synced_lsn,
            hard_state,
            past,
            // Capture the segments now: a cleaning may replace some while the checkpoint is written.
            sealed: self.segments.sealed_before(u64::from(place.segment)),
            segments: self.segments(),
        })
    }

    /// Returns whether an entry that is applied is known to be synced.
    pub(crate) fn is_synced(&self, applied: LogId) -> bool {
        // An entry leaves the cache only after its sync.
        let lsn = self.tail.lsn_of(applied.index);
        lsn.is_none_or(|lsn| lsn <= self.synced_lsn) || bug!(CheckpointAheadOfSync)
    }

    /// Returns the position of an entry if the last checkpoint ends with it: its slot may have been dropped.
    fn covered_at(&self, applied: LogId) -> Option<LogPosition> {
        self.covered.filter(|(id, _)| *id == applied).map(|(_, place)| place)
    }

    /// Records that a checkpoint covers the entries up to this one, at which the sequencer has this chain. Their
    /// positions are forgotten, unless the newest entries in memory need them.
    pub(crate) fn covered(&mut self, applied: LogId, chain: Chain) {
        if let Some(place) = self.summary.index.place(applied.index) {
            self.covered = Some((applied, place));
        }
        // Those in memory keep theirs.
        let last = match self.tail.first_index() {
            Some(first) => first.checked_sub(1).map(|before| before.min(applied.index)),
            None => Some(applied.index),
        };
        self.summary.covered(applied.index, chain, last);
    }
}

impl ResumePlan {
    /// Runs the lookup; the chain and the next offsets are those of the state at the entry.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub(crate) fn run(
        self,
        chain: Chain,
        next_offsets: BTreeMap<u32, u64>,
    ) -> Result<Resume, StorageError> {
        let number = u64::from(self.place.segment);
        let lost =
            |reason: String| StorageError::Discontinuous { index: self.applied.index, reason };
        let segment = self
            .segments
            .get(number)
            .ok_or_else(|| lost(format!("segment {number} is not part of the log")))?;
        let position = u64::from(self.place.position);
        let (header, header_crc) = segment.read_header(position)?;
        if (header.term, header.index) != (self.applied.term, self.applied.index) {
            let expected = format!("entry {}", self.applied.index);
            return Err(segment.corrupt(position, &expected, &format!("entry {}", header.index)));
        }
        if header.lsn > self.synced_lsn && !bug!(CheckpointAheadOfSync) {
            return Err(lost("it is not known to be synced".to_owned()));
        }
        Ok(Resume {
            log_id: self.log_id,
            applied: self.applied,
            lsn: header.lsn,
            header_crc,
            segment: number,
            start: position,
            position: position + header.total_bytes(),
            sealed: self.sealed,
            hard_state: self.hard_state,
            past: self.past,
            chain,
            next_offsets,
        })
    }
}
