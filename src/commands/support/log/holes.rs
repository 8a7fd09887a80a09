//! Finds the holes of a log: ranges of offsets without records, where earlier values of a key may have been.

use std::ops::Range;

use super::{Span, State};

#[derive(Clone, Debug, Default)]
struct Partition {
    /// The offset after the last record that was read.
    next: u64,
    /// These offsets never had a record, so they are not a hole.
    gaps: Vec<Range<u64>>,
    parent: Option<u32>,
    /// The partitions that were split from it, each with the offset of that split.
    children: Vec<(u32, u64)>,
    /// The end of its last hole; 0 without one.
    own: u64,
    /// The end of the parent's last hole before the split.
    inherited: u64,
}

/// The last hole of each partition, among the offsets that were read.
#[derive(Clone, Debug)]
pub(crate) struct Holes {
    partitions: Vec<Partition>,
}

impl Holes {
    pub(crate) fn new(state: &State) -> Self {
        let mut partitions = vec![Partition::default(); state.bounds.len()];
        for gap in &state.gaps {
            if let Some(it) = partitions.get_mut(gap.partition as usize) {
                it.gaps.push(gap.start..gap.end);
            }
        }
        for (number, range) in (0..).zip(&state.collection.ranges) {
            let parent = range.parent.filter(|parent| *parent < number);
            if let Some(child) = partitions.get_mut(number as usize) {
                (child.next, child.parent) = (range.first_offset, parent);
            }
            if let Some(parent) = parent.and_then(|it| partitions.get_mut(it as usize)) {
                // The offset is 0 until the split has ended, so any hole may precede it.
                let split = if range.first_offset == 0 { u64::MAX } else { range.first_offset };
                parent.children.push((number, split));
            }
        }
        Self { partitions }
    }

    /// As [`Holes::new`], but the offsets before the start of each span are not a hole.
    pub(crate) fn within(state: &State, spans: &[Span]) -> Self {
        let mut holes = Self::new(state);
        for (it, (_, offsets)) in holes.partitions.iter_mut().zip(spans) {
            it.next = it.next.max(offsets.start);
        }
        holes
    }

    /// Returns only the holes below the log starts of `state`, as if the log had been read up to `ends`.
    pub(crate) fn below_log_starts(state: &State, ends: &[u64]) -> Self {
        let mut holes = Self::new(state);
        (0..).zip(&state.bounds).for_each(|(partition, it)| holes.skip_to(partition, it.start));
        holes.partitions.iter_mut().zip(ends).for_each(|(it, end)| it.next = it.next.max(*end));
        holes
    }

    /// Adds the next record of a partition.
    pub(crate) fn add_record(&mut self, partition: u32, offset: u64) {
        self.skip_to(partition, offset);
        if let Some(it) = self.partitions.get_mut(partition as usize) {
            it.next = offset.saturating_add(1);
        }
    }

    /// States that a partition has no further records before `end`.
    pub(crate) fn skip_to(&mut self, partition: u32, end: u64) {
        let Some(it) = self.partitions.get_mut(partition as usize).filter(|it| it.next < end)
        else {
            return;
        };
        let start = std::mem::replace(&mut it.next, end);
        let before_gap = it.gaps.iter().find(|gap| gap.contains(&(end - 1)));
        let end = before_gap.map_or(end, |gap| gap.start);
        if end <= start || prkdb_storage::bug!(RevertIgnoresHoles) {
            return;
        }
        it.own = end;
        for (child, split) in it.children.clone() {
            if let Some(child) = self.partitions.get_mut(child as usize).filter(|_| start < split) {
                child.inherited = end.min(split);
            }
        }
    }

    /// Returns the end of the last hole in the partition itself; 0 without one.
    pub(crate) fn own_end(&self, partition: u32) -> u64 {
        self.partitions.get(partition as usize).map_or(0, |it| it.own)
    }

    /// Returns the end of the last hole in the history of a partition's keys; 0 without one.
    pub(crate) fn end(&self, partition: u32) -> u64 {
        let lineage = self.lineage(partition).filter_map(|it| self.partitions.get(it as usize));
        lineage.map(|it| it.inherited).fold(self.own_end(partition), u64::max)
    }

    /// Returns a partition, and then those that it was split from.
    pub(crate) fn lineage(&self, partition: u32) -> impl Iterator<Item = u32> {
        std::iter::successors(Some(partition), |it| self.partitions.get(*it as usize)?.parent)
    }
}

#[cfg(test)]
mod tests {
    use prkdb_client::wire::{Gap, PartitionRange};

    use super::*;
    use crate::support::log::Bounds;

    #[test]
    fn child_inherits_only_the_holes_before_its_split() {
        let mut state = State { bounds: vec![Bounds::default(); 3], ..State::default() };
        state.collection.ranges = [(None, 0), (Some(0), 5), (Some(1), 6)]
            .map(|(parent, first_offset)| PartitionRange {
                parent,
                first_offset,
                ..PartitionRange::default()
            })
            .into();
        let mut holes = Holes::new(&state);
        for (partition, offset) in [(0, 0), (0, 3), (0, 4), (0, 9), (1, 5), (1, 8), (2, 6)] {
            holes.add_record(partition, offset);
        }
        assert_eq!([0, 1, 2].map(|partition| holes.end(partition)), [9, 8, 3]);
    }

    #[test]
    fn gap_is_not_a_hole_but_missing_records_beside_it_are() {
        let gaps = vec![Gap { partition: 1, start: 2, end: 100 }];
        let state = State { bounds: vec![Bounds::default(); 2], gaps, ..State::default() };
        for (partition, offsets, end) in [
            (1, &[0, 1, 100, 101][..], 0),
            (1, &[0, 100], 2),
            (1, &[100], 2),
            (1, &[0, 1, 101], 101),
            (0, &[0, 1, 100], 100),
        ] {
            let mut holes = Holes::new(&state);
            offsets.iter().for_each(|offset| holes.add_record(partition, *offset));
            assert_eq!(holes.end(partition), end, "{offsets:?}");
        }
    }
}
