//! The records of one partition, from reading to acknowledgement, in order.

use std::collections::VecDeque;

use bytes::Bytes;
use prkdb_types::{BatchBuilder, BatchError, Compression, ProducerStamp};

use super::{
    read::{InputPosition, Record},
    sticky::Sticky,
};

/// Largest size of a record in a batch besides its key, value and headers.
const RECORD_OVERHEAD: usize = 32;
/// Largest size of a header besides its name and value.
const HEADER_OVERHEAD: usize = 10;

/// Returns the largest possible size of a record in a batch.
pub(crate) fn length(record: &Record) -> usize {
    record.payload() + RECORD_OVERHEAD + record.headers.len() * HEADER_OVERHEAD
}

/// A record without an acknowledgement.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// Key, value and headers.
    pub record: Record,
    /// Timestamp in milliseconds since 1970.
    pub timestamp_ms: i64,
    /// Position in the input.
    pub start: InputPosition,
    /// Its original bytes, if they may be needed for a file of rejected records.
    pub raw: Vec<u8>,
}

/// Records that are stored together.
#[derive(Clone, Debug, Default)]
pub(crate) struct Batch {
    /// The records.
    pub entries: Vec<Entry>,
    bytes: usize,
    /// Partition for records without a key, before its first record.
    sticky: Sticky,
}

impl Batch {
    /// Returns the position of its first record, and the partition for records without a key at that point.
    pub(crate) fn start(&self) -> Option<(InputPosition, Sticky)> {
        self.entries.first().map(|entry| (entry.start, self.sticky))
    }

    /// Encodes the batch: the same records and producer always give the same bytes.
    ///
    /// # Errors
    /// Errors of the encoder.
    pub(crate) fn encode(
        &self,
        stamp: ProducerStamp,
        compression: Compression,
    ) -> Result<Bytes, BatchError> {
        let mut builder = BatchBuilder::with_capacity(stamp, compression, self.bytes);
        let mut headers = Vec::new();
        for Entry { record, timestamp_ms, .. } in &self.entries {
            let (key, value) = (record.key.as_deref(), record.value.as_deref());
            headers.clear();
            headers.extend(
                record.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())),
            );
            builder.push_with(*timestamp_ms, key, value, &headers)?;
        }
        builder.finish_bytes()
    }
}

/// State of a partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lane {
    /// The batch that is being filled.
    open: Batch,
    /// Number of records in the batch before it, which is likely its own.
    last_count: usize,
    /// Complete batches that were not sent yet.
    pub waiting: VecDeque<Batch>,
    /// Batches without an acknowledgement.
    pub in_flight: VecDeque<Batch>,
    /// Batches that were not stored because an earlier one failed; if that ends the run, this begins with the failed
    /// one.
    pub returned: VecDeque<Batch>,
    /// The first returned batch was refused because the partition was split.
    pub is_split: bool,
    /// Sequence number of the first unacknowledged record.
    pub sequence: u32,
    /// Number of batches that were acknowledged since the last checkpoint.
    pub unsaved: usize,
    /// An earlier run has sent the records before this position.
    pub done_to: u64,
    /// First and last offset of its records.
    pub offsets: Option<(u64, u64)>,
}

/// Limits of a batch. Nothing else determines where a batch ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cut {
    /// Largest number of records.
    pub records: usize,
    /// Largest size in bytes; a longer record gets a batch of its own.
    pub bytes: usize,
}

impl Lane {
    /// Adds a record; returns whether a batch is complete. `sticky` is the partition for records without a key before
    /// this record.
    pub(crate) fn push(&mut self, entry: Entry, cut: Cut, sticky: Sticky) -> bool {
        let length = length(&entry.record);
        let ready = self.waiting.len();
        if !self.open.entries.is_empty() && self.open.bytes + length > cut.bytes {
            self.close();
        }
        if self.open.entries.is_empty() {
            self.open.sticky = sticky;
            self.open.entries.reserve_exact(self.last_count);
        }
        self.open.bytes += length;
        self.open.entries.push(entry);
        if self.open.entries.len() >= cut.records {
            self.close();
        }
        self.waiting.len() > ready
    }

    /// Completes the batch that is being filled.
    pub(crate) fn close(&mut self) {
        if !self.open.entries.is_empty() {
            self.last_count = self.open.entries.len();
            self.waiting.push_back(std::mem::take(&mut self.open));
        }
    }

    /// Puts returned batches back at the front of the queue.
    pub(crate) fn requeue(&mut self) {
        while let Some(batch) = self.returned.pop_back() {
            self.waiting.push_front(batch);
        }
    }

    /// Records that a batch was stored.
    pub(crate) fn applied(&mut self, base_offset: u64, records: u32) {
        let last = base_offset.saturating_add(u64::from(records)).saturating_sub(1);
        let (first, before) = self.offsets.unwrap_or((base_offset, last));
        self.offsets = Some((first.min(base_offset), before.max(last)));
    }

    /// Returns the position of the first unacknowledged record, and the partition for records without a key at that
    /// point.
    pub(crate) fn first_unanswered(&self) -> Option<(InputPosition, Sticky)> {
        // Returned batches were sent before those in flight.
        let sent = self.returned.front().or(self.in_flight.front());
        sent.or(self.waiting.front()).unwrap_or(&self.open).start()
    }

    /// Returns whether a batch can be sent. If sending stops at a position, the batch must end before that.
    pub(crate) fn has_next(&self, stop_at: Option<u64>) -> bool {
        let Some(stop_at) = stop_at else { return !self.waiting.is_empty() };
        let last = self.waiting.front().and_then(|batch| batch.entries.last());
        self.returned.is_empty() && last.is_some_and(|last| last.start.offset < stop_at)
    }

    /// Returns whether a batch is being filled.
    pub(crate) fn is_open(&self) -> bool {
        !self.open.entries.is_empty()
    }

    /// Returns whether all batches that can be sent are acknowledged.
    pub(crate) fn is_settled(&self, stop_at: Option<u64>) -> bool {
        self.in_flight.is_empty() && !self.has_next(stop_at)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry(offset: u64, length: usize) -> Entry {
        let record = Record::new(b"k".to_vec(), vec![b'v'; length]);
        let start = InputPosition { offset, ..InputPosition::default() };
        Entry { record, timestamp_ms: 9, start, raw: Vec::new() }
    }

    fn starts(lengths: &[usize], cut: Cut) -> Vec<u64> {
        let mut lane = Lane::default();
        for (offset, length) in lengths.iter().enumerate() {
            lane.push(entry(u64::try_from(offset).unwrap(), *length), cut, Sticky::default());
        }
        lane.close();
        lane.waiting.iter().filter_map(Batch::start).map(|(place, _)| place.offset).collect()
    }

    /// Each batch has as many records as its limits allow, and at least one.
    fn expected_starts(lengths: &[usize], cut: Cut) -> Vec<u64> {
        let sizes: Vec<usize> = lengths.iter().map(|it| length(&entry(0, *it).record)).collect();
        let mut starts = Vec::new();
        let mut begin = 0;
        while begin < sizes.len() {
            starts.push(u64::try_from(begin).unwrap());
            let rest = &sizes[begin..];
            let fits = |count: &usize| rest.iter().take(*count).sum::<usize>() <= cut.bytes;
            begin += (1..=cut.records).rfind(fits).unwrap_or(1);
        }
        starts
    }

    #[test]
    fn batches_are_cut_by_count_and_by_bytes() {
        let cut = Cut { records: 2, bytes: 200 };
        assert_eq!(starts(&[1, 1, 1, 150, 20, 500, 1], cut), [0, 2, 3, 4, 5, 6]);
    }

    proptest! {
        #[test]
        fn a_run_that_begins_at_a_batch_cuts_the_rest_in_the_same_way(
            lengths in prop::collection::vec(0_usize..120, 1..60),
            at in any::<prop::sample::Index>(),
        ) {
            let cut = Cut { records: 5, bytes: 300 };
            let all = starts(&lengths, cut);
            prop_assert_eq!(&all, &expected_starts(&lengths, cut));
            let at = at.index(all.len());
            let begin = usize::try_from(all[at]).unwrap();
            let later = starts(&lengths[begin..], cut);
            let shifted: Vec<u64> = later.iter().map(|start| start + all[at]).collect();
            prop_assert_eq!(shifted, all[at..].to_vec());
        }
    }

    /// A lane with complete batches of two records of ten bytes each.
    fn lane(batches: u64) -> Lane {
        let mut lane = Lane::default();
        for offset in 0..batches * 2 {
            lane.push(entry(offset * 10, 1), Cut { records: 2, bytes: 1000 }, Sticky::default());
        }
        lane
    }

    #[test]
    fn what_came_back_stands_before_what_is_under_way() {
        let mut lane = lane(3);
        let first = |lane: &Lane| lane.first_unanswered().map(|(place, _)| place.offset);
        let batches = [lane.waiting.pop_front(), lane.waiting.pop_front()];
        let [Some(returned), Some(in_flight)] = batches else { panic!("two batches") };
        assert_eq!(first(&lane), Some(40));
        lane.in_flight.push_back(in_flight);
        assert_eq!(first(&lane), Some(20));
        lane.returned.push_back(returned);
        assert_eq!(first(&lane), Some(0));
    }

    #[test]
    fn only_what_stands_whole_before_the_stop_is_sent() {
        let mut lane = lane(2);
        assert!(lane.has_next(None));
        for (stop_at, has_next) in [(0, false), (10, false), (11, true), (20, true)] {
            assert_eq!(lane.has_next(Some(stop_at)), has_next, "{stop_at}");
        }
        let sent = lane.waiting.pop_front();
        assert!(!lane.has_next(Some(20)));
        // A lane with returned batches does not continue.
        lane.returned.extend(sent);
        assert!(!lane.has_next(Some(100)) && lane.is_settled(Some(100)));
    }

    #[test]
    fn the_same_records_are_the_same_bytes() {
        let stamp = ProducerStamp { id: 7, epoch: 0, base_sequence: 3 };
        let batch = Batch { entries: vec![entry(0, 3)], ..Batch::default() };
        for compression in Compression::ALL {
            let encoded = || batch.encode(stamp, *compression).unwrap();
            assert_eq!(encoded(), encoded());
        }
    }
}
