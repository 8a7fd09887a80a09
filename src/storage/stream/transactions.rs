//! What Kafka transactions mean for the segments that cleaning may take.

use std::collections::BTreeSet;

use super::index::StreamIndex;
use crate::kv::{
    role::Phase,
    state::{Replaced, State},
    transactions::ALL_OFFSETS,
};

impl StreamIndex {
    /// Lets readers see only the committed records of a state's transactions.
    pub(crate) fn follow(&mut self, state: &State) {
        self.visibility = state.transactions().visibility.clone();
    }

    /// Returns each segment of a partition with its first offset there, and that of the next segment.
    fn spans(&self, partition: u32) -> impl Iterator<Item = (u64, u64, u64)> {
        let segments = self.partitions.get(&partition).map_or(&[][..], |known| &known.segments);
        let ends = segments.iter().skip(1).map(|(_, first)| *first).chain([u64::MAX]);
        segments.iter().zip(ends).map(|((segment, first), end)| (*segment, *first, end))
    }

    /// Counts the records of aborted batches as garbage.
    pub(super) fn count_aborted(&mut self, partition: u32, from: u64, to: u64) {
        let count = |(segment, first, end): (u64, u64, u64)| {
            (segment, end.min(to).saturating_sub(first.max(from)))
        };
        let counts: Vec<_> =
            self.spans(partition).map(count).filter(|(_, count)| *count > 0).collect();
        for (segment, records) in counts {
            if let Some(usage) = self.usage.get_mut(&segment) {
                usage.kill(records);
                usage.changes += 1;
                // A reader of uncommitted records sees aborted values, and so needs their tombstones.
                usage.replace(partition, Replaced::since(from, 0));
            }
        }
    }

    /// Joins the aborted runs around some offsets between which cleaning has left no record.
    pub(super) fn join_aborted(&self, partition: u32, offsets: (u64, u64)) {
        for (from, to) in self.visibility.between_runs(partition, offsets) {
            let next = self.frames_from(partition, from, 1).frames;
            let is_empty = next.first().is_none_or(|frame| frame.base_offset >= to);
            if is_empty && to <= self.cleaned_end(partition) && self.damaged.get().is_none() {
                self.visibility.abort(partition, (from, to));
            }
        }
    }

    /// Returns the segments that must not be cleaned now: those with records that readers cannot reach yet, or with
    /// records that one of those has replaced.
    pub(crate) fn held_segments(&self, state: &State) -> BTreeSet<u64> {
        let catalog = state.catalog();
        let compacts = |partition: &u32| {
            catalog.partitions.get(partition).is_some_and(|put| put.compact && put.key_index)
        };
        let mut held = BTreeSet::new();
        // An open transaction may be among what a copy still lacks.
        for (put, _) in catalog.reshaping().filter(|(_, phase)| *phase == Phase::Arriving) {
            let spans = self.spans(put.partition).filter(|_| compacts(&put.partition));
            held.extend(spans.map(|(segment, ..)| segment));
        }
        for ((partition, _), open) in &state.transactions().open {
            let is_held = |(_, first, end): &(u64, u64, u64)| {
                *end > open.head.first
                    || (open.held.contains(&ALL_OFFSETS) && compacts(partition))
                    || open.held.range(*first..).next().is_some_and(|offset| offset < end)
            };
            held.extend(self.spans(*partition).filter(is_held).map(|(segment, ..)| segment));
        }
        held
    }
}
