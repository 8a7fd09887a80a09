//! Counts the live records of a segment, for cleaning.

use crate::checkpoint::codec::{Malformed, Put as _, Take};

/// The records of one segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// How many there are.
    pub(crate) records: u64,
    /// Number of records that are garbage.
    pub(crate) superseded: u64,
    /// Number of records that a pass has marked as obsolete. It is not saved.
    pub(crate) obsolete: u64,
    /// The number of tombstones that compaction removes once they are old.
    pub(crate) tombstones: u64,
    /// When the last of them was appended.
    pub(crate) last_ms: i64,
}

impl Usage {
    /// Returns how many records a cleaning would remove, including tombstones if they are old.
    pub(crate) fn garbage(&self, tombstones_go: bool) -> u64 {
        let tombstones = if tombstones_go { self.tombstones } else { 0 };
        self.superseded.saturating_add(self.obsolete).saturating_add(tombstones).min(self.records)
    }

    /// Estimates how many bytes a cleaning would remove, assuming that all records have the same size.
    pub(crate) fn garbage_bytes(&self, bytes: u64, tombstones_go: bool) -> u64 {
        if self.records == 0 {
            return bytes;
        }
        let garbage = u128::from(bytes) * u128::from(self.garbage(tombstones_go));
        u64::try_from(garbage / u128::from(self.records)).unwrap_or(bytes)
    }

    pub(super) fn kill(&mut self, records: u64) {
        self.superseded = self.superseded.saturating_add(records).min(self.records);
    }

    pub(super) fn save(&self, to: &mut Vec<u8>) {
        to.put_number(self.records);
        to.put_number(self.superseded);
        to.put_number(self.tombstones);
        to.put_signed(self.last_ms);
    }

    pub(super) fn load(from: &mut Take<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            records: from.number()?,
            superseded: from.number()?,
            obsolete: 0,
            tombstones: from.number()?,
            last_ms: from.signed()?,
        })
    }
}
