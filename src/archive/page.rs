//! A page of the journal: what the archive has of each shard, and which points it keeps.

use serde::{Deserialize, Serialize};

/// A state that can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The number of its page.
    pub page: u64,
    pub time_ms: i64,
}

/// One page. The default is the state of an empty journal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// From 1, without holes.
    pub number: u64,
    /// The time of the logs. It rises with each page.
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
        for row in next.shards.iter_mut().flatten() {
            row.logs.clear();
            if row.needed_log().is_none() && row.base.is_some() {
                // A shard that is idle for long keeps no old pages.
                row.log_page = next.number;
            }
        }
        next
    }

    /// Makes this page the newest point.
    pub fn make_point(&mut self) {
        assert!(self.rows().all(|(_, row)| row.base.is_some()), "a point has a base of each shard");
        self.newest = Some(Point { page: self.number, time_ms: self.time_ms });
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
        *self = Self { mark, start: after.index, base_page_min, ..Self::new(page) };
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
