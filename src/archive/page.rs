//! A page of the journal: what the archive has of each shard, and which points it keeps.

use serde::{Deserialize, Serialize};

/// A step of the clock by this much or more is recorded. Times of a clock that differs this much from the logs are doubtful.
pub(crate) const CLOCK_STEP_MS: i64 = 1000;
/// A page lists so many gaps, and so many steps of the clock. Older ones are left out.
const LISTED_MAX: usize = 24;

/// A state that can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The number of its page.
    pub page: u64,
    /// The time of its page, which does not jump. The window is measured by it.
    pub time_ms: i64,
    /// How far the writer's clock was ahead of that time. Version 0.1.5 stores none, and shows the time of the page.
    #[serde(default)]
    pub clock_offset_ms: i64,
}

/// A period whose writes were not archived in time, so that none of its moments can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The earliest time of a write that the restore point before the gap does not have, by the clock of that point.
    pub from_ms: i64,
    /// The restore point after the gap.
    pub end: Point,
}

impl Point {
    /// Returns its time by the clock, which is the time that operators see and specify.
    pub fn clock_ms(&self) -> i64 {
        self.time_ms.saturating_add(self.clock_offset_ms)
    }
}

/// One page. The default is the state of an empty journal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// From 1, without holes.
    pub number: u64,
    /// The time of the logs, as if retention were never paused. It rises with each page.
    pub time_ms: i64,
    /// How far the writer's clock was ahead of that time.
    pub clock_offset_ms: i64,
    /// The number of the cluster's last recovery, which may have taken archived entries from it.
    pub recovery: u64,
    pub oldest: Option<Point>,
    pub newest: Option<Point>,
    /// Whether the archive has nothing beyond the newest point.
    pub ends_at_point: bool,
    /// By number; `None` for a new shard that has no partitions yet.
    pub shards: Vec<Option<Row>>,
    /// The latest gaps between kept points, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<Gap>,
    /// The latest pairs of kept points between which the clock was set, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clock_steps: Vec<(Point, Point)>,
}

/// What the archive has of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// A full copy, from which the archived log leads to `mark`.
    pub base: Option<Base>,
    /// The last archived entry; `None` until the shard's leader has said where the log begins.
    pub mark: Option<Mark>,
    /// The log after this entry is archived without a gap.
    pub start: u64,
    /// A base that was begun before this page is not taken: a sweep may delete it.
    pub base_page_min: u64,
    /// No earlier page names log that is needed after the base.
    pub log_page: u64,
    /// The log that was archived since the base was taken.
    pub log_bytes: u64,
    /// The objects that are new in this page.
    pub logs: Vec<LogObject>,
    /// The log's time of the first write after the newest point; 0 if that entry is not archived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_write_ms: Option<i64>,
}

/// The end of a shard's archived log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub term: u64,
    pub index: u64,
    /// The index and the checksum of the last entry with records. A copy of the cluster can have the same terms.
    pub witness: Option<(u64, u32)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    pub name: String,
    /// Its last entry.
    pub index: u64,
    /// The number of the next page, and the time, when it was begun.
    pub page: u64,
    pub time_ms: i64,
    /// The number of its checkpoint at the replica that took it.
    pub generation: u64,
    pub parts: u32,
    /// Bytes of its files.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogObject {
    pub name: String,
    pub first: u64,
    pub last: u64,
    /// Bytes of its entries, without compression.
    pub bytes: u64,
}

impl Page {
    pub fn is_point(&self) -> bool {
        self.newest.is_some_and(|point| point.page == self.number)
    }

    /// Returns the next page, with the same state and without new objects.
    #[must_use]
    pub fn next(&self) -> Self {
        let mut next = Self { number: self.number + 1, time_ms: self.time_ms + 1, ..self.clone() };
        next.ends_at_point = false;
        let oldest = self.oldest.map_or(0, |point| point.page);
        next.gaps.retain(|gap| gap.end.page > oldest);
        next.clock_steps.retain(|(_, after)| after.page > oldest);
        for row in next.shards.iter_mut().flatten() {
            row.logs.clear();
            if row.needed_log().is_none() && row.base.is_some() {
                // A shard that is idle for long keeps no old pages.
                row.log_page = next.number;
            }
        }
        next
    }

    /// Makes this page the newest point. The point before it has every write before `covered_ms`. If a later write has waited
    /// longer than `delay_max_ms` for this point, the page records a gap.
    pub fn make_point(&mut self, covered_ms: Option<i64>, delay_max_ms: i64) {
        assert!(self.rows().all(|(_, row)| row.base.is_some()), "a point has a base of each shard");
        let Self { number: page, time_ms, clock_offset_ms, .. } = *self;
        let mut point = Point { page, time_ms, clock_offset_ms };
        let rows = self.shards.iter_mut().flatten();
        let first_write_ms = rows.filter_map(|row| row.first_write_ms.take()).min();
        if let Some(before) = self.newest {
            if (point.clock_offset_ms - before.clock_offset_ms).abs() >= CLOCK_STEP_MS {
                push_listed(&mut self.clock_steps, (before, point));
            } else {
                // Between two steps, times must rise although the clocks of the leaders differ a little.
                point.clock_offset_ms = clock_offset_ms.max(before.clock_ms() + 1 - time_ms);
            }
            let covered_ms = covered_ms.map_or(before.time_ms, |ms| ms.max(before.time_ms));
            let waits_since_ms = first_write_ms.map(|ms| ms.max(covered_ms));
            if let Some(since_ms) = waits_since_ms.filter(|ms| time_ms - ms > delay_max_ms) {
                let from_ms = since_ms + before.clock_offset_ms;
                push_listed(&mut self.gaps, Gap { from_ms, end: point });
            }
        }
        self.newest = Some(point);
        (self.oldest, self.ends_at_point) = (self.oldest.or(self.newest), true);
    }

    /// Returns the shards that have begun.
    pub fn rows(&self) -> impl Iterator<Item = (u32, &Row)> {
        (0..).zip(&self.shards).filter_map(|(shard, row)| Some((shard, row.as_ref()?)))
    }

    /// Returns the first page that this point or a later one needs.
    pub fn first_needed(&self) -> u64 {
        self.rows().map(|(_, row)| row.log_page).fold(self.number, u64::min)
    }
}

impl Row {
    /// Returns the row of a shard of which nothing counts that came before a page.
    pub fn new(page: u64) -> Self {
        Self { base_page_min: page, log_page: page, ..Self::default() }
    }

    /// Begins the log again after an entry. The base is useless from then on.
    pub fn restart(&mut self, page: u64, after: Mark) {
        let (mark, base_page_min) = (Some(after), self.base_page_min);
        let (start, first_write_ms) = (after.index, self.first_write_ms.or(Some(0)));
        *self = Self { mark, start, base_page_min, first_write_ms, ..Self::new(page) };
    }

    /// Adds the objects that continue the log up to a mark.
    pub fn extend(&mut self, logs: Vec<LogObject>, mark: Mark) {
        let mut last = self.mark.expect("the log has a beginning").index;
        for object in &logs {
            assert_eq!(object.first, last + 1, "the archived log has no gap");
            (last, self.log_bytes) = (object.last, self.log_bytes + object.bytes);
        }
        assert_eq!(last, mark.index, "the mark is the last archived entry");
        self.mark = Some(mark);
        self.logs.extend(logs);
    }

    /// Returns whether a base would be of use that was begun at a page, and ends at an entry or later.
    pub fn can_use(&self, page: u64, index: u64) -> bool {
        let least = self.base.as_ref().map_or(self.start, |base| base.index);
        page >= self.base_page_min && index >= least
    }

    /// Takes a new base, if the archived log reaches its end.
    pub fn adopt(&mut self, base: Base) {
        let is_reached = self.mark.is_some_and(|mark| base.index <= mark.index);
        if is_reached && self.can_use(base.page, base.index) {
            (self.base_page_min, self.log_page) = (base.page, self.log_page.max(base.page));
            (self.base, self.log_bytes) = (Some(base), 0);
        }
    }

    /// Returns the last entry of the base and the last archived one, if there are entries between them.
    pub fn needed_log(&self) -> Option<(u64, u64)> {
        Some((self.base.as_ref()?.index, self.mark?.index)).filter(|(base, last)| base < last)
    }
}

impl Mark {
    /// Returns the last entry that a replica may purge.
    pub fn purge_limit(&self) -> u64 {
        self.witness.map_or(self.index, |(index, _)| index.saturating_sub(1))
    }
}

fn push_listed<T>(list: &mut Vec<T>, item: T) {
    list.push(item);
    list.drain(..list.len().saturating_sub(LISTED_MAX));
}
