//! Which tombstones may be removed, in the partitions that the key index compacts.
//!
//! A tombstone stays while an older value of its key may be left. Such a value was replaced by a record no later than
//! the tombstone. So each segment notes, for each partition, the first offset that has replaced one of its records.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    index::StreamIndex,
    usage::{Amount, share},
};
use crate::{
    bug::bug,
    kv::{catalog::Catalog, state::Replaced},
};

/// Tombstones whose values were removed only to make way for them. A reader may have just seen such a value, and needs
/// the time to reach its tombstone.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spared {
    from: u64,
    since_ms: i64,
    /// The log's time stands still without writes, so the wait starts when that time has moved.
    has_started: bool,
}

/// The tombstones of some segments.
#[derive(Debug, Default)]
pub(crate) struct Tombstones {
    /// By segment, those that may be removed.
    pub(crate) free: BTreeMap<u64, Amount>,
    /// The bytes of those that wait for older values.
    pub(crate) delayed_bytes: u64,
    /// The segments with these values.
    pub(crate) delaying: BTreeSet<u64>,
}

impl StreamIndex {
    /// Divides the totals of a checkpoint among the partitions that the key index may compact. Any of them may have
    /// the replaced values of a segment, and any of its tombstones may delete them.
    pub(crate) fn divide_usage(&mut self, catalog: &Catalog) {
        let mut by_segment = BTreeMap::<u64, (u64, Vec<(u32, u64)>)>::new();
        for (number, partition) in &self.partitions {
            let is_keyed =
                catalog.partitions.get(number).is_some_and(|it| it.compact && it.key_index);
            for (segment, offsets) in partition.records_before(u64::MAX) {
                let (all, keyed) = by_segment.entry(segment).or_default();
                *all = all.saturating_add(offsets);
                keyed.extend(is_keyed.then_some((*number, offsets)));
            }
        }
        for (segment, (all, keyed)) in by_segment {
            let Some(usage) = self.usage.get_mut(&segment) else { continue };
            let (superseded, tombstones) = (usage.superseded, usage.tombstones);
            let replaced = superseded.saturating_sub(usage.records.saturating_sub(all));
            let all = keyed.iter().fold(0, |sum: u64, (_, offsets)| sum.saturating_add(*offsets));
            for (partition, offsets) in keyed.into_iter().filter(|_| superseded + tombstones > 0) {
                usage.change_part(partition, |part| {
                    part.tombstones = share(tombstones, offsets, all).max(tombstones.min(1));
                    if superseded > 0 && !bug!(StartForgetsReplaced) {
                        part.replaced = Replaced::since(0, share(replaced, offsets, all));
                    }
                });
            }
        }
    }

    /// Returns the number of tombstones in a segment, and their estimated size.
    pub(crate) fn tombstones_of(&self, segment: u64) -> Amount {
        let usage = self.usage.get(&segment).filter(|usage| usage.tombstones > 0);
        let parts = usage.into_iter().flat_map(|usage| usage.parts().values());
        let bytes = parts.map(|part| part.kept.some(part.tombstones).bytes).sum();
        Amount { records: usage.map_or(0, |usage| usage.tombstones), bytes }
    }

    /// Examines the tombstones of segments that are old enough.
    pub(crate) fn tombstones_in(&self, old: &BTreeSet<u64>) -> Tombstones {
        let parts = old.iter().filter_map(|segment| self.usage.get(segment));
        let parts = parts.flat_map(|usage| usage.parts()).filter(|(_, part)| part.tombstones > 0);
        let mut found = Tombstones::default();
        for number in parts.map(|(number, _)| *number).collect::<BTreeSet<_>>() {
            let Some(partition) = self.partitions.get(&number) else { continue };
            let spared = self.spared_from(number);
            let (mut needed_from, mut earlier, mut delayed) = (u64::MAX, Vec::new(), (0, 0));
            for (segment, _) in &partition.segments {
                let part = self.usage.get(segment).and_then(|usage| usage.parts().get(&number));
                let Some(part) = part else { continue };
                if let Some(end) = part.end.filter(|_| part.tombstones > 0 && old.contains(segment))
                {
                    let amount = part.kept.some(part.tombstones);
                    if needed_from < end {
                        found.delayed_bytes += amount.bytes;
                        delayed = (earlier.len(), end);
                    } else if end <= spared {
                        let free = found.free.entry(*segment).or_default();
                        free.records += amount.records;
                        free.bytes += amount.bytes;
                    }
                }
                needed_from = needed_from.min(part.replaced.first_successor);
                earlier.push((*segment, part.replaced.first_successor));
            }
            let delaying =
                earlier.into_iter().take(delayed.0).filter(|(_, from)| *from < delayed.1);
            found.delaying.extend(delaying.map(|(segment, _)| segment));
        }
        found
    }

    /// Returns the offset from which a cleaning of a run must keep the tombstones of a partition. Values in the run go
    /// together with their tombstones, unless it is cleaned only to make way for them.
    pub(crate) fn tombstones_needed_from(&self, number: u32, run: &[u64], makes_way: bool) -> u64 {
        let segments = self.partitions.get(&number).map_or(&[][..], |known| &known.segments);
        let Some(first) = segments.iter().position(|(segment, _)| run.contains(segment)) else {
            return 0;
        };
        let earlier = segments.iter().take(first + usize::from(makes_way));
        let parts =
            earlier.filter_map(|(segment, _)| self.usage.get(segment)?.parts().get(&number));
        let parts = parts.filter(|_| !bug!(TombstoneBeforeReplaced));
        parts.map(|part| part.replaced.first_successor).fold(self.spared_from(number), u64::min)
    }

    fn spared_from(&self, partition: u32) -> u64 {
        let spared = self.spared.get(&partition).into_iter().flatten();
        spared.map(|spared| spared.from).min().unwrap_or(u64::MAX)
    }

    /// Spares the tombstones that may delete a value in a segment, which is cleaned to make way for them.
    pub(crate) fn spare_tombstones(&mut self, segment: u64, now_ms: i64) {
        for (partition, part) in self.usage.get(&segment).into_iter().flat_map(|it| it.parts()) {
            let from = part.replaced.first_successor;
            if from < u64::MAX {
                let spared = Spared { from, since_ms: now_ms, has_started: false };
                self.spared.entry(*partition).or_default().push(spared);
            }
        }
    }

    /// Ends the wait of the tombstones that were spared for long enough.
    pub(crate) fn age_spared(&mut self, now_ms: i64, grace_ms: u64) {
        self.spared.retain(|_, all| {
            all.retain_mut(|spared| {
                if !spared.has_started && now_ms > spared.since_ms {
                    (spared.since_ms, spared.has_started) = (now_ms, true);
                }
                !spared.has_started || now_ms < spared.since_ms.saturating_add_unsigned(grace_ms)
            });
            !all.is_empty()
        });
    }
}
