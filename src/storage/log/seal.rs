//! Seals the active segment before it is full, so that a sweep can clean it.

use super::Segment;
use super::writer::Log;
use crate::StorageError;
use crate::bug::bug;

impl Log {
    /// Makes a later group begin a new segment. No write waits for that segment to be prepared. Returns the lowest number of
    /// the segments that have no entries yet.
    pub(crate) fn seal(&mut self) -> u64 {
        let boundary = match &self.active {
            Some(active) if bug!(SweepWithoutRoll) => active.segment.number,
            Some(active) => active.segment.number + u64::from(active.position > 0),
            None => self.preparation.first_unwritten(),
        };
        self.preparation.seals_before = boundary;
        boundary
    }

    /// Returns whether the active segment is to be sealed.
    pub(super) fn is_sealing(&self) -> bool {
        self.active.as_ref().is_some_and(|it| it.segment.number < self.preparation.seals_before)
    }

    /// Returns whether the active segment cannot be sealed before another one is prepared.
    pub(crate) fn waits_to_seal(&self) -> bool {
        self.is_sealing() && !self.preparation.has_ready(0)
    }
}

impl Segment {
    /// Durably removes the bytes after the end of a sealed segment, whose successor must be synced. A start leaves copies of
    /// entries there, and their usual removal may not survive a crash.
    pub(crate) fn drop_tail(&self) -> Result<(), StorageError> {
        let Some(len) = self.sealed_len() else { return Ok(()) };
        let shorten = |now| if now > len { self.file.truncate(len) } else { Ok(()) };
        let dropped = self.file.len().and_then(shorten).and_then(|()| self.file.sync_all());
        dropped.map_err(StorageError::io("trim segment", &self.path))
    }
}
