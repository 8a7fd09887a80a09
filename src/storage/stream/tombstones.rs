//! Which tombstones may be removed, in the partitions that the key index compacts.
//!
//! A tombstone stays while an older value of its key may be left. Such a value was replaced by a record no later than
//! the tombstone. So each segment notes, for each partition, the first offset that has replaced one of its records.
//! When the value is removed, a reader may have just seen it. So the tombstone is *spared* for its retention once more.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    index::StreamIndex,
    usage::{Amount, Part, Usage, share},
};
use crate::{
    bug::bug,
    kv::{catalog::Catalog, state::Replaced},
};

/// The waits of a partition are merged if they start within the same of so many parts of the retention.
const WAITS_PER_RETENTION: u64 = 16;

/// The tombstones from an offset on, whose values may have been removed at a time.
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
    /// the replaced values of a segment, and any of its tombstones may delete them. The tombstones of a segment wait
    /// from the time that the checkpoint has for it.
    pub(crate) fn divide_usage(&mut self, catalog: &Catalog) {
        let mut by_segment = BTreeMap::<u64, (u64, Vec<(u32, u64)>)>::new();
        for (number, partition) in &self.partitions {
            let is_keyed =
                catalog.partitions.get(number).is_some_and(|it| it.compact && it.key_index);
            for (segment, from) in partition.segments.iter().filter(|_| is_keyed) {
                if let Some(usage) = self.usage.get(segment).filter(|usage| usage.tombstones > 0) {
                    let spared = Spared { from: *from, since_ms: usage.last_ms, has_started: true };
                    self.spared.entry(*number).or_default().push(spared);
                }
            }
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

    /// Returns the number of old tombstones in a segment, and their estimated size. `is_old` takes a partition and the segment's
    /// last append time.
    pub(crate) fn tombstones_of(&self, segment: u64, is_old: impl Fn(u32, i64) -> bool) -> Amount {
        let Some(usage) = self.usage.get(&segment).filter(|usage| usage.tombstones > 0) else {
            return Amount::default();
        };
        let mut old = Amount { records: usage.tombstones, bytes: 0 };
        for (partition, part) in usage.parts().iter().filter(|(_, part)| part.tombstones > 0) {
            if is_old(*partition, usage.last_ms) {
                old.bytes += part.kept.some(part.tombstones).bytes;
            } else {
                old.records = old.records.saturating_sub(part.tombstones);
            }
        }
        old
    }

    /// Examines the old tombstones of some segments.
    pub(crate) fn tombstones_in(
        &self,
        old: &BTreeSet<u64>,
        is_old: impl Fn(u32, i64) -> bool,
    ) -> Tombstones {
        let parts = old.iter().filter_map(|segment| self.usage.get(segment));
        let parts = parts.flat_map(Usage::parts).filter(|(_, part)| part.tombstones > 0);
        let mut found = Tombstones::default();
        for number in parts.map(|(number, _)| *number).collect::<BTreeSet<_>>() {
            let Some(partition) = self.partitions.get(&number) else { continue };
            let spared = self.spared_from(number);
            let (mut needed_from, mut earlier, mut delayed) = (u64::MAX, Vec::new(), (0, 0));
            for (segment, first) in &partition.segments {
                let Some(part) = self.part(*segment, number) else { continue };
                let from = part.replaced.first_successor.max(*first);
                needed_from = needed_from.min(from);
                earlier.push((*segment, from));
                if let Some(end) = part.end.filter(|_| part.tombstones > 0 && old.contains(segment))
                    && self.usage.get(segment).is_some_and(|usage| is_old(number, usage.last_ms))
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
            }
            let delaying =
                earlier.into_iter().take(delayed.0).filter(|(_, from)| *from < delayed.1);
            found.delaying.extend(delaying.map(|(segment, _)| segment));
        }
        found
    }

    fn part(&self, segment: u64, partition: u32) -> Option<&Part> {
        self.usage.get(&segment)?.parts().get(&partition)
    }

    /// Returns the offset from which tombstones may delete the replaced values of some segments of a partition.
    fn first_successor(&self, partition: u32, segments: &[(u64, u64)]) -> u64 {
        let of_segment = |(segment, first): &(u64, u64)| {
            Some(self.part(*segment, partition)?.replaced.first_successor.max(*first))
        };
        segments.iter().filter_map(of_segment).min().unwrap_or(u64::MAX)
    }

    fn segments_of(&self, partition: u32) -> &[(u64, u64)] {
        self.partitions.get(&partition).map_or(&[][..], |known| &known.segments)
    }

    /// Returns the offset from which a cleaning of a run must keep the tombstones of a partition.
    pub(crate) fn tombstones_needed_from(&self, partition: u32, run: &[u64]) -> u64 {
        let segments = self.segments_of(partition);
        let Some(last) = segments.iter().rposition(|(segment, _)| run.contains(segment)) else {
            return 0;
        };
        let so_far = segments.get(..=last).filter(|_| !bug!(TombstoneBeforeReplaced));
        self.first_successor(partition, so_far.unwrap_or_default()).min(self.spared_from(partition))
    }

    fn spared_from(&self, partition: u32) -> u64 {
        let spared = self.spared.get(&partition).into_iter().flatten();
        spared.map(|spared| spared.from).min().unwrap_or(u64::MAX)
    }

    /// Spares the tombstones that may delete a value in a run of segments, which a cleaning replaces.
    pub(crate) fn spare_cleaned(&mut self, run: &[u64], now_ms: i64) {
        let usages = run.iter().filter_map(|segment| self.usage.get(segment));
        let partitions: BTreeSet<u32> = usages.flat_map(|it| it.parts().keys().copied()).collect();
        for partition in partitions {
            let all = self.segments_of(partition).iter().copied();
            let cleaned: Vec<_> = all.filter(|(segment, _)| run.contains(segment)).collect();
            self.spare(partition, self.first_successor(partition, &cleaned), now_ms);
        }
    }

    /// Spares the tombstones that may delete a value in the segments that a trim removes from a partition.
    pub(super) fn spare_trimmed(&mut self, partition: u32, segments: usize) {
        let trimmed = self.segments_of(partition).get(..segments).unwrap_or_default();
        self.spare(partition, self.first_successor(partition, trimmed), self.last_append_ms());
    }

    fn last_append_ms(&self) -> i64 {
        self.usage.get(&self.current).map_or(0, |usage| usage.last_ms)
    }

    fn spare(&mut self, partition: u32, from: u64, now_ms: i64) {
        if from == u64::MAX || bug!(TombstoneRightAfterValue) {
            return;
        }
        let all = self.spared.entry(partition).or_default();
        match all.last_mut().filter(|last| !last.has_started) {
            Some(last) => last.from = last.from.min(from),
            None => all.push(Spared { from, since_ms: now_ms, has_started: false }),
        }
    }

    /// Starts and ends the waits of spared tombstones.
    pub(crate) fn age_spared(&mut self, now_ms: i64, retention_ms: impl Fn(u32) -> u64) {
        self.spared.retain(|partition, all| {
            let grace_ms = retention_ms(*partition);
            let step_ms = i64::try_from(grace_ms / WAITS_PER_RETENTION).unwrap_or(i64::MAX).max(1);
            all.retain_mut(|spared| {
                if !spared.has_started && now_ms > spared.since_ms {
                    (spared.since_ms, spared.has_started) = (now_ms, true);
                }
                !spared.has_started || now_ms < spared.since_ms.saturating_add_unsigned(grace_ms)
            });
            all.dedup_by(|later, kept| {
                let is_near =
                    later.has_started && later.since_ms / step_ms == kept.since_ms / step_ms;
                if is_near {
                    kept.from = kept.from.min(later.from);
                    kept.since_ms = kept.since_ms.max(later.since_ms);
                }
                is_near
            });
            !all.is_empty()
        });
    }

    /// Returns the segments with spared tombstones, each with the time from which these wait.
    pub(super) fn spared_segments(&self) -> BTreeMap<u64, i64> {
        let (mut found, now_ms) = (BTreeMap::new(), self.last_append_ms());
        for (partition, all) in self.spared.iter().filter(|_| !bug!(StartForgetsSpared)) {
            let segments = self.segments_of(*partition);
            let ends = segments.iter().skip(1).map(|(_, first)| *first).chain([u64::MAX]);
            for ((segment, _), end) in segments.iter().zip(ends) {
                if self.part(*segment, *partition).is_none_or(|part| part.tombstones == 0) {
                    continue;
                }
                for spared in all.iter().filter(|spared| spared.from < end) {
                    let since_ms = if spared.has_started {
                        spared.since_ms
                    } else {
                        spared.since_ms.max(now_ms)
                    };
                    let latest = found.entry(*segment).or_insert(since_ms);
                    *latest = since_ms.max(*latest);
                }
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use super::*;
    use crate::disk::sim::SimDisk;

    #[test]
    fn the_waits_of_a_busy_partition_are_few_and_end_on_time() {
        let mut index = StreamIndex::new(Arc::new(SimDisk::new()), Path::new("/"), 1);
        for now in 1..5000_u64 {
            index.age_spared(now.cast_signed(), |_| 1600);
            index.spare(1, now, now.cast_signed());
            assert!(index.spared.get(&1).unwrap().len() <= 18);
            let from = index.spared_from(1);
            assert!(
                from <= now.saturating_sub(1600).max(1) && from + 1701 >= now,
                "{from} at {now}"
            );
        }
    }
}
