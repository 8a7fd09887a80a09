//! What Kafka transactions mean for the segments that cleaning may take.

use std::collections::BTreeSet;

use super::index::StreamIndex;
use crate::kv::state::State;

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
            }
        }
    }

    /// Returns the segments that must not be cleaned now: those with records that readers cannot reach yet, or with
    /// records that one of those has replaced.
    pub(crate) fn held_segments(&self, state: &State) -> BTreeSet<u64> {
        let mut held = BTreeSet::new();
        for ((partition, _), open) in &state.transactions().open {
            let is_held = |(_, first, end): &(u64, u64, u64)| {
                *end > open.head.first
                    || open.held.range(*first..).next().is_some_and(|offset| offset < end)
            };
            held.extend(self.spans(*partition).filter(is_held).map(|(segment, ..)| segment));
        }
        held
    }
}
