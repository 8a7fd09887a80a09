//! Counts the garbage of a segment, for cleaning.
//!
//! A checkpoint has only the totals in records. Sizes come from the tracks (`weigh`), and a start divides the totals
//! among the partitions again (`tombstones`).

use std::collections::BTreeMap;

use crate::{
    checkpoint::codec::{Malformed, Put as _, Take},
    kv::state::Replaced,
};

/// The records of one segment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage {
    /// How many there are.
    pub(crate) records: u64,
    /// Number of records that were trimmed, dropped, aborted or replaced.
    pub(super) superseded: u64,
    /// The number of tombstones that compaction removes once they are old.
    pub(super) tombstones: u64,
    /// No record was appended after this time.
    pub(crate) last_ms: i64,
    /// A cleaning has written the segment since the start, so its metadata records are those that cleaning keeps.
    pub(crate) is_cleaned: bool,
    /// The partitions in which compaction has something to remove.
    parts: BTreeMap<u32, Part>,
    /// The sums over `parts`.
    compacted: Amount,
    marked: u64,
    /// Counts the changes after which the segment must be weighed again.
    pub(super) changes: u64,
    pub(super) weight: Option<Weight>,
}

/// Some records of a segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

/// The sizes of a segment's batches, with their share of the headers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Weight {
    /// [`Usage::changes`] when they were measured.
    pub(super) changes: u64,
    /// The batches that were not trimmed, dropped or aborted; `None` if the sidecar is damaged.
    pub(super) kept: Option<u64>,
    /// Those among them that a retention removes next.
    pub(super) expiring: u64,
}

/// The records of one compacted partition in one segment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Part {
    /// The records that were not trimmed or aborted. Zero until they are counted.
    pub(super) kept: Amount,
    /// The offset after the last of them; `None` until the segment is weighed.
    pub(super) end: Option<u64>,
    pub(super) replaced: Replaced,
    /// The number of records that a pass has marked as obsolete.
    pub(super) marked: u64,
    pub(super) tombstones: u64,
}

/// What a cleaning would remove from a segment, without its tombstones.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Garbage {
    /// Its estimated size.
    pub(crate) bytes: u64,
    /// The number of records that compaction removes.
    pub(crate) compacted: u64,
    /// The number of those that are marked.
    pub(crate) marked: u64,
    /// Bytes that are no garbage yet, and that a retention removes next.
    pub(crate) expiring_bytes: u64,
}

impl Amount {
    /// Returns so many of these records, at their mean size.
    pub(super) fn some(self, records: u64) -> Self {
        Self { records, bytes: share(self.bytes, records, self.records) }
    }
}

impl Part {
    /// The key index has no sizes. A replaced record counts with the mean size of its neighbours, or with the size of
    /// its successor: a large value that changes often may be among many small ones that rest.
    fn compacted(&self) -> Amount {
        let Amount { records, bytes } = self.kept.some(self.replaced.records + self.marked);
        Amount { records, bytes: bytes.max(self.replaced.successor_bytes).min(self.kept.bytes) }
    }
}

impl Usage {
    /// Returns the garbage of a segment whose entries have so many bytes.
    pub(crate) fn garbage(&self, bytes: u64) -> Garbage {
        let Weight { kept, expiring, .. } = self.weight.unwrap_or_default();
        let by_records = || {
            let live = self.records.saturating_sub(self.superseded + self.marked);
            share(bytes, live, self.records)
        };
        let left = kept.map_or_else(by_records, |kept| kept.saturating_sub(self.compacted.bytes));
        Garbage {
            bytes: bytes.saturating_sub(left),
            compacted: self.compacted.records,
            marked: self.marked,
            expiring_bytes: expiring.min(left),
        }
    }

    /// Counts records as garbage in the figure that a checkpoint has.
    pub(crate) fn kill(&mut self, records: u64) {
        self.superseded = self.superseded.saturating_add(records).min(self.records);
    }

    /// Counts records of a partition that later ones have replaced.
    pub(crate) fn replace(&mut self, partition: u32, replaced: Replaced) {
        self.kill(replaced.records);
        self.change_part(partition, |part| part.replaced.add(replaced));
    }

    pub(crate) fn add_tombstones(&mut self, partition: u32, count: u64) {
        self.tombstones += count;
        self.change_part(partition, |part| part.tombstones += count);
    }

    /// Counts the records that a cleaning has kept of a compacted partition. Its tracks have only their offsets.
    pub(crate) fn add_kept(&mut self, partition: u32, records: u64) {
        self.change_part(partition, |part| part.kept.records += records);
    }

    pub(super) fn parts(&self) -> &BTreeMap<u32, Part> {
        &self.parts
    }

    pub(super) fn change_part(&mut self, partition: u32, change: impl FnOnce(&mut Part)) {
        let part = self.parts.entry(partition).or_insert_with(|| {
            self.changes += 1;
            Part::default()
        });
        let (before, marked) = (part.compacted(), part.marked);
        change(part);
        let now = part.compacted();
        self.compacted.records = self.compacted.records - before.records + now.records;
        self.compacted.bytes = self.compacted.bytes - before.bytes + now.bytes;
        self.marked = self.marked - marked + part.marked;
    }

    /// Saves the totals. If tombstones are spared, the segment counts as written when their wait began: a later time
    /// only delays compaction.
    pub(super) fn save(&self, to: &mut Vec<u8>, spared_ms: Option<i64>) {
        // A start takes all records to have the same size, so large replaced ones count as several.
        let replaced = self.compacted.records.saturating_sub(self.marked);
        let not_cut = self.records.min(self.records.saturating_sub(self.superseded) + replaced);
        let kept = self.weight.and_then(|weight| weight.kept).filter(|_| self.marked == 0);
        let by_size = share(not_cut, self.compacted.bytes, kept.unwrap_or_default());
        to.put_number(self.records);
        to.put_number(self.superseded.saturating_add(by_size.saturating_sub(replaced)));
        to.put_number(self.tombstones);
        to.put_signed(spared_ms.map_or(self.last_ms, |ms| ms.max(self.last_ms)));
    }

    pub(super) fn load(from: &mut Take<'_>) -> Result<Self, Malformed> {
        // A segment has less than 4 GiB, but a compressed record may take less than a byte.
        let mut count = || from.number().map(|count| count.min(1 << 48));
        let (records, superseded, tombstones) = (count()?, count()?, count()?);
        Ok(Self { records, superseded, tombstones, last_ms: from.signed()?, ..Self::default() })
    }
}

/// Returns the share of `whole` that `part` is of `all`, at most the whole; 0 if `all` is 0.
pub(super) fn share(whole: u64, part: u64, all: u64) -> u64 {
    let share = (u128::from(whole) * u128::from(part.min(all))).checked_div(all.into());
    u64::try_from(share.unwrap_or_default()).unwrap_or(whole)
}
