//! Chooses the partition of records without a key: the same one until a batch is full, then the next one.
//!
//! This depends only on the records and the limits of a batch. A resumed run, which starts with the stored state,
//! therefore chooses the same partitions as the first run.

use serde::{Deserialize, Serialize};

use super::lane::Cut;

/// The current partition, and the amount of records since it was chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sticky {
    /// Number of the partition.
    pub partition: u32,
    /// Number of records since then.
    pub records: usize,
    /// Their largest possible size in a batch.
    pub bytes: usize,
}

impl Sticky {
    /// Chooses the first partition by the producer's id, so that many short runs use all partitions evenly.
    pub(crate) fn begin(producer_id: u64, partitions: u32) -> Self {
        let partition = producer_id % u64::from(partitions.max(1));
        Self { partition: u32::try_from(partition).unwrap_or_default(), ..Self::default() }
    }

    /// Adds a record of `length` bytes; if it needs a new partition, returns the previous one.
    pub(crate) fn place(&mut self, length: usize, cut: Cut, partitions: u32) -> Option<u32> {
        let is_full = self.records > 0
            && (self.records >= cut.records || self.bytes.saturating_add(length) > cut.bytes);
        let left = is_full.then_some(self.partition);
        if is_full {
            let next = self.partition.saturating_add(1) % partitions.max(1);
            *self = Self { partition: next, ..Self::default() };
        }
        self.records += 1;
        self.bytes = self.bytes.saturating_add(length);
        left
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CUT: Cut = Cut { records: 3, bytes: 100 };

    fn places(from: Sticky, lengths: &[usize]) -> Vec<(u32, Sticky)> {
        let mut sticky = from;
        let mut places = Vec::new();
        for length in lengths {
            let before = sticky;
            sticky.place(*length, CUT, 3);
            places.push((sticky.partition, before));
        }
        places
    }

    /// Each partition in turn gets as many records as fit into a batch, and at least one.
    fn expected_partitions(lengths: &[usize]) -> Vec<u32> {
        let mut partitions: Vec<u32> = Vec::new();
        while partitions.len() < lengths.len() {
            let rest = &lengths[partitions.len()..];
            let fits = |count: &usize| rest[..*count].iter().sum::<usize>() <= CUT.bytes;
            let count = (1..=CUT.records.min(rest.len())).rfind(fits).unwrap_or(1);
            let next = partitions.last().map_or(0, |last| (last + 1) % 3);
            partitions.resize(partitions.len() + count, next);
        }
        partitions
    }

    #[test]
    fn it_changes_with_each_batch_and_comes_round() {
        let placed = places(Sticky::default(), &[1, 1, 1, 60, 60, 1, 1, 500, 1]);
        let numbers: Vec<u32> = placed.iter().map(|(partition, _)| *partition).collect();
        assert_eq!(numbers, [0, 0, 0, 1, 2, 2, 2, 0, 1]);
    }

    proptest! {
        #[test]
        fn a_run_that_goes_on_places_records_as_the_first_did(
            lengths in prop::collection::vec(1_usize..80, 1..40),
            at in any::<prop::sample::Index>(),
        ) {
            let all = places(Sticky::default(), &lengths);
            let partitions: Vec<u32> = all.iter().map(|(partition, _)| *partition).collect();
            prop_assert_eq!(partitions, expected_partitions(&lengths));
            let at = at.index(all.len());
            let later = places(all[at].1, &lengths[at..]);
            prop_assert_eq!(&later, &all[at..]);
        }
    }

    #[test]
    fn it_begins_at_a_partition_there_is() {
        assert!((0..100).all(|id| Sticky::begin(u64::MAX - id, 7).partition < 7));
        assert_eq!(Sticky::begin(5, 0).partition, 0);
    }
}
