//! The cursors of a consumer: pure state.
//!
//! A cursor moves when a batch is returned to the caller, never before. New streams that start at the cursors
//! therefore deliver every record exactly once.

use std::collections::BTreeMap;

use prkdb_proto::v1::fetch_request::Start;
use prkdb_types::Batch;

use crate::consumer::StartAt;

/// The cursors of all partitions that are read.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    cursors: BTreeMap<u32, Cursor>,
    /// Number of partitions that have not reached their end.
    live: usize,
}

/// The position in one partition.
#[derive(Debug)]
pub(super) struct Cursor {
    /// Where to start, until the first reply about the partition.
    start: Option<StartAt>,
    next: u64,
    /// Stop before this offset; `u64::MAX`: never.
    until: u64,
    high_watermark: u64,
    /// The next batch is the first of its stream, which may begin before the cursor.
    is_first: bool,
}

/// What to do with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// Return its records in this range of offsets.
    Range { from: u64, until: u64 },
    /// Drop the batch: it is after the end.
    AfterEnd,
}

impl Cursors {
    /// Adds a partition. `start` is sent to the server; `next` is the offset that this means, as far as known.
    pub(super) fn insert(
        &mut self,
        partition: u32,
        (start, next): (StartAt, u64),
        until: Option<u64>,
        high_watermark: u64,
    ) {
        let until = until.unwrap_or(u64::MAX);
        let cursor = Cursor { start: Some(start), next, until, high_watermark, is_first: true };
        self.live += usize::from(!cursor.has_ended());
        self.cursors.insert(partition, cursor);
    }

    /// Makes a partition that was just added start at its oldest record, even if that is after its cursor by then.
    pub(super) fn start_at_earliest(&mut self, partition: u32) {
        if let Some(cursor) = self.cursors.get_mut(&partition) {
            cursor.start = Some(StartAt::Earliest);
        }
    }

    /// Removes a partition.
    pub(super) fn remove(&mut self, partition: u32) {
        if self.cursors.remove(&partition).is_some_and(|cursor| !cursor.has_ended()) {
            self.live -= 1;
        }
    }

    pub(super) fn get(&self, partition: u32) -> Option<&Cursor> {
        self.cursors.get(&partition)
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = u32> {
        self.cursors.keys().copied()
    }

    /// Returns whether every partition has reached its end.
    pub(super) fn have_ended(&self) -> bool {
        self.live == 0
    }

    /// Returns whether some partition is read without an end.
    pub(super) fn are_followed(&self) -> bool {
        self.cursors.values().any(|cursor| cursor.until == u64::MAX)
    }

    /// Returns whether a partition has not reached its end.
    pub(super) fn is_live(&self, partition: u32) -> bool {
        self.get(partition).is_some_and(|cursor| !cursor.has_ended())
    }

    /// Returns the position for a new stream, and expects the first batch of that.
    pub(super) fn start(&mut self, partition: u32) -> Option<Start> {
        let cursor = self.cursors.get_mut(&partition).filter(|cursor| !cursor.has_ended())?;
        cursor.is_first = true;
        let start = cursor.start.unwrap_or(StartAt::Offset(cursor.next));
        Some(Start { partition, from: Some(start.position()) })
    }

    /// Stores the end of a partition from a reply.
    pub(super) fn set_end(&mut self, partition: u32, high_watermark: u64) {
        if let Some(cursor) = self.cursors.get_mut(&partition) {
            cursor.high_watermark = cursor.high_watermark.max(high_watermark);
        }
    }

    /// Decides what to do with the next batch of a partition.
    ///
    /// # Errors
    /// The reason why the batch cannot follow the previous one.
    pub(super) fn admit(&self, partition: u32, batch: &Batch) -> Result<Admission, String> {
        let Some(cursor) = self.get(partition) else { return Ok(Admission::AfterEnd) };
        let (base, next) = (batch.base_offset(), batch.next_offset());
        if next <= cursor.next || (base < cursor.next && !cursor.is_first) {
            return Err(format!(
                "partition {partition} goes back from offset {} to a batch at {base}",
                cursor.next
            ));
        }
        if base >= cursor.until {
            return Ok(Admission::AfterEnd);
        }
        Ok(Admission::Range { from: cursor.next, until: cursor.until })
    }

    /// Moves the cursor of a partition past a batch.
    pub(super) fn pass(&mut self, partition: u32, batch: &Batch) {
        if let Some(cursor) = self.cursors.get_mut(&partition) {
            cursor.is_first = false;
        }
        self.advance(partition, batch.next_offset());
    }

    /// Moves the cursor of a partition forward, over offsets without records.
    pub(super) fn advance(&mut self, partition: u32, next: u64) {
        let Some(cursor) = self.cursors.get_mut(&partition).filter(|cursor| !cursor.has_ended())
        else {
            return;
        };
        // The first reply about a partition settles where it starts.
        cursor.start = None;
        cursor.next = next.min(cursor.until).max(cursor.next);
        if cursor.has_ended() {
            self.live -= 1;
        }
    }
}

impl Cursor {
    /// Returns the next offset to read.
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    pub(super) fn high_watermark(&self) -> u64 {
        self.high_watermark
    }

    fn has_ended(&self) -> bool {
        self.next >= self.until
    }
}

#[cfg(test)]
mod tests {
    use prkdb_proto::v1::position::Place as Wire;
    use prkdb_types::{BatchBuilder, Compression, ProducerStamp};

    use super::*;

    fn batch(base_offset: u64, records: u32) -> Batch {
        let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
        for _ in 0..records {
            builder.push(7, None, Some(b"value"), &[]).unwrap();
        }
        let mut batch = builder.finish().unwrap();
        batch.set_base_offset(base_offset);
        batch
    }

    fn cursors(start: StartAt, next: u64, until: Option<u64>) -> Cursors {
        let mut cursors = Cursors::default();
        cursors.insert(3, (start, next), until, 100);
        cursors
    }

    fn asked(cursors: &mut Cursors) -> Option<Wire> {
        cursors.start(3)?.from?.place
    }

    #[test]
    fn the_first_batch_of_a_stream_may_begin_before_the_place_and_no_later_one() {
        let mut cursors = cursors(StartAt::Offset(5), 5, None);
        let range = Admission::Range { from: 5, until: u64::MAX };
        assert_eq!(cursors.admit(3, &batch(0, 10)), Ok(range));
        cursors.pass(3, &batch(0, 10));
        assert!(
            cursors.admit(3, &batch(9, 3)).unwrap_err().contains("from offset 10 to a batch at 9")
        );
        assert!(cursors.admit(3, &batch(12, 1)).is_ok(), "a gap is no error");
        assert_eq!(asked(&mut cursors), Some(Wire::Offset(10)));
        assert!(cursors.admit(3, &batch(9, 3)).is_ok(), "it is the first again");
        assert!(cursors.admit(3, &batch(0, 10)).is_err(), "everything in it was read");
    }

    #[test]
    fn the_earliest_is_asked_for_until_something_was_heard() {
        let mut cursors = cursors(StartAt::Earliest, 4, None);
        assert_eq!(asked(&mut cursors), Some(Wire::Earliest(true)));
        cursors.advance(3, 6);
        assert_eq!(asked(&mut cursors), Some(Wire::Offset(6)));
        assert!(cursors.admit(3, &batch(5, 3)).is_ok(), "the start may lie inside of a batch");
    }

    #[test]
    fn a_partition_ends_at_its_end_whether_a_record_reaches_it_or_not() {
        for reach in [8, 9, 20] {
            let mut cursors = cursors(StartAt::Offset(5), 5, Some(8));
            cursors.advance(3, 7);
            assert!(cursors.is_live(3) && !cursors.have_ended());
            cursors.advance(3, reach);
            assert!(cursors.have_ended());
            assert_eq!(cursors.get(3).map(Cursor::next), Some(8));
            assert_eq!(asked(&mut cursors), None);
        }
        assert!(cursors(StartAt::Offset(9), 9, Some(8)).have_ended());
    }

    #[test]
    fn a_batch_at_the_end_or_behind_is_dropped() {
        let mut cursors = cursors(StartAt::Offset(5), 5, Some(8));
        assert_eq!(cursors.admit(3, &batch(8, 1)), Ok(Admission::AfterEnd));
        assert_eq!(cursors.admit(3, &batch(6, 5)), Ok(Admission::Range { from: 5, until: 8 }));
        cursors.set_end(3, 101);
        cursors.set_end(3, 90);
        assert_eq!(cursors.get(3).map(Cursor::high_watermark), Some(101));
    }
}
