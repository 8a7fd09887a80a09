//! A set of offsets, stored as ranges.

use std::{collections::BTreeMap, ops::Range};

/// The starts and ends of ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default)]
pub(super) struct Ranges(BTreeMap<u64, u64>);

impl Ranges {
    pub(super) fn insert(&mut self, Range { mut start, mut end }: Range<u64>) {
        if start >= end {
            return;
        }
        while let Some((&from, &to)) = self.0.range(..=end).next_back().filter(|it| *it.1 >= start)
        {
            self.0.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        self.0.insert(start, end);
    }

    /// Returns the first offset from `offset` on that is not in the set.
    pub(super) fn pass(&self, offset: u64) -> u64 {
        self.0.range(..=offset).next_back().map_or(offset, |(_, end)| offset.max(*end))
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.0.keys().next().copied()
    }

    /// Removes the offsets from `offset` on.
    pub(super) fn truncate(&mut self, offset: u64) {
        self.0.retain(|start, end| {
            *end = offset.min(*end);
            start < end
        });
    }

    /// Removes the ranges that end at or before `offset`.
    pub(super) fn forget_before(&mut self, offset: u64) {
        while let Some(first) = self.0.first_entry().filter(|it| *it.get() <= offset) {
            first.remove();
        }
    }

    /// Moves all offsets of another set into this set.
    pub(super) fn append(&mut self, other: &mut Self) {
        for (start, end) in std::mem::take(&mut other.0) {
            self.insert(start..end);
        }
    }
}
