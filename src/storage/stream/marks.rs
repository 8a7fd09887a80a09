//! Coarse append times of a partition, from which a retention by age finds where to cut.
//!
//! A mark says that everything before its offset was appended at its time or earlier. Each batch gets one, and marks are
//! merged as they age: a record's mark is later than its append by at most a 64th of the mark's age. That precision holds
//! for any retention, also for one that is shortened later.

use std::collections::VecDeque;

use crate::{
    bug::bug,
    checkpoint::codec::{Malformed, Put as _, Take},
};

/// A mark may cover this part of its age.
const PARTS_OF_AGE: i64 = 64;
/// Any mark may cover this time: retention is not checked more often.
const SPAN_MIN_MS: i64 = 500;
/// Marks are merged each time that this many were added.
const MERGE_EVERY: u8 = 64;

/// The marks of one partition, by rising time and offset.
#[derive(Clone, Debug, Default)]
pub(super) struct Marks {
    marks: VecDeque<Mark>,
    added: u8,
}

/// Everything before `offset` was appended at `time_ms` or earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    time_ms: i64,
    offset: u64,
}

impl Marks {
    /// Notes that the partition ended at `offset` at a time.
    pub(super) fn push(&mut self, time_ms: i64, offset: u64) {
        if bug!(OldPartitionUnmarked) && self.is_within_a_part_of_its_age(time_ms) {
            return;
        }
        let before = self.marks.len();
        while self.marks.back().is_some_and(|last| last.time_ms >= time_ms) {
            self.marks.pop_back();
        }
        self.marks.push_back(Mark { time_ms, offset });
        self.added += u8::from(self.marks.len() > before);
        if self.added == MERGE_EVERY {
            self.added = 0;
            self.merge(time_ms);
        }
    }

    fn is_within_a_part_of_its_age(&self, time_ms: i64) -> bool {
        self.marks.front().zip(self.marks.back()).is_some_and(|(first, last)| {
            time_ms - last.time_ms < (time_ms - first.time_ms) / PARTS_OF_AGE
        })
    }

    /// Drops each mark whose neighbours are close enough for their age.
    fn merge(&mut self, now_ms: i64) {
        let mut kept: Vec<Mark> = Vec::with_capacity(self.marks.len() + usize::from(MERGE_EVERY));
        for &next in &self.marks {
            let span_ms = (now_ms.saturating_sub(next.time_ms) / PARTS_OF_AGE).max(SPAN_MIN_MS);
            match kept.as_mut_slice() {
                [.., before, last] if next.time_ms.saturating_sub(before.time_ms) <= span_ms => {
                    *last = next;
                }
                _ => kept.push(next),
            }
        }
        self.marks = kept.into();
    }

    /// Returns an offset before which everything was appended before a time.
    pub(super) fn appended_before(&self, time_ms: i64) -> Option<u64> {
        let older = self.marks.partition_point(|mark| mark.time_ms < time_ms);
        self.marks.get(older.checked_sub(1)?).map(|mark| mark.offset)
    }

    /// Returns the time of the mark that covers an offset.
    pub(super) fn time_of(&self, offset: u64) -> Option<i64> {
        let earlier = self.marks.partition_point(|mark| mark.offset <= offset);
        self.marks.get(earlier).map(|mark| mark.time_ms)
    }

    /// Records that a partition begins at `log_start`.
    pub(super) fn trimmed(&mut self, log_start: u64) {
        while self.marks.get(1).is_some_and(|next| next.offset <= log_start) {
            self.marks.pop_front();
        }
    }

    /// The zeros are counts of bytes and a distance of marks, which only earlier releases use.
    pub(super) fn save(&self, to: &mut Vec<u8>) {
        to.put_number(0);
        to.put_signed(0);
        to.put_number(self.marks.len() as u64);
        for mark in &self.marks {
            to.put_signed(mark.time_ms);
            to.put_number(mark.offset);
            to.put_number(0);
        }
    }

    /// Reads the marks of a partition that ends at `end`.
    pub(super) fn load(from: &mut Take<'_>, end: u64) -> Result<Self, Malformed> {
        let (_bytes, distance_ms) = (from.number()?, from.signed()?);
        let mut marks = VecDeque::new();
        for _ in 0..from.count()? {
            marks.push_back(Mark { time_ms: from.signed()?, offset: from.number()? });
            let _bytes = from.number()?;
        }
        // Earlier releases made no mark for the records that followed the last one within the distance.
        if let Some(last) = marks.back().filter(|last| last.offset < end)
            && !bug!(OldPartitionUnmarked)
        {
            let time_ms = last.time_ms.saturating_add(distance_ms);
            marks.push_back(Mark { time_ms, offset: end });
        }
        Ok(Self { marks, added: 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    #[test]
    fn every_age_is_known_within_a_64th_however_old_the_partition_is() {
        // A year of records, each a thousandth of its age after the one before.
        let ages = std::iter::successors(Some(365 * DAY_MS), |age| Some(age - age / 1000 - 1));
        let times: Vec<i64> = ages.take_while(|age| *age >= 0).map(|age| -age).collect();
        let mut marks = Marks::default();
        for (end, time_ms) in (1..).zip(&times) {
            marks.push(*time_ms, end);
        }
        // Two marks for each 64th of an age, from half a minute to a year.
        assert!(marks.marks.len() < 2000, "{} marks", marks.marks.len());
        for retention_ms in [2000, 60_000, 3_600_000, DAY_MS, 90 * DAY_MS] {
            let start = usize::try_from(marks.appended_before(-retention_ms).unwrap()).unwrap();
            assert!(-times[start - 1] > retention_ms, "a younger record is cut");
            let late_ms = -times[start] - retention_ms;
            assert!(late_ms <= (retention_ms / 64).max(SPAN_MIN_MS), "{late_ms} ms late");
        }
        assert_eq!(marks.appended_before(1), Some(times.len() as u64), "without further writes");
    }

    #[test]
    fn records_after_the_last_mark_of_an_earlier_release_have_an_age() {
        let mut saved = Vec::new();
        saved.put_number(9000);
        saved.put_signed(50);
        saved.put_number(1);
        saved.put_signed(1000);
        saved.put_number(7);
        saved.put_number(700);
        let marks = Marks::load(&mut Take(&saved), 90).unwrap();
        let cuts = [1000, 1050, 1051].map(|time_ms| marks.appended_before(time_ms));
        assert_eq!(cuts, [None, Some(7), Some(90)]);
        saved.clear();
        marks.save(&mut saved);
        assert_eq!(Marks::load(&mut Take(&saved), 90).unwrap().marks, marks.marks);
    }
}
