//! The obsolete records of marked partitions, and when a partition is marked again.
//!
//! None of this is saved: after a start, each partition is marked from its beginning.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_types::RecordView;

use super::index::StreamIndex;
use crate::{bug::bug, kv::compaction::Rules};

/// The obsolete records of one partition in one segment.
#[derive(Debug, Default)]
pub(crate) struct Obsolete {
    /// An offset divided by 64, and a bit for each of the 64 offsets. In order.
    words: Vec<(u64, u64)>,
    count: u64,
    /// The offset of the first one that is no tombstone.
    first_value: Option<u64>,
    /// The offset after the last [`ObsoleteKind::FinalTombstone`].
    final_tombstones_end: u64,
}

/// What an obsolete record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ObsoleteKind {
    Value,
    /// A tombstone that is obsolete only because its key has a later record in the partition, which readers get instead.
    ReplacedTombstone,
    /// Any other tombstone. A reader that has not reached it can miss a deletion.
    FinalTombstone,
}

impl ObsoleteKind {
    pub(crate) fn of(record: &RecordView<'_>, is_final: bool) -> Self {
        match record.value {
            Some(_) => Self::Value,
            None if is_final => Self::FinalTombstone,
            None => Self::ReplacedTombstone,
        }
    }
}

/// The obsolete records of one partition, by segment.
pub(crate) type BySegment = BTreeMap<u64, Arc<Obsolete>>;

impl Obsolete {
    /// Adds a record after the others.
    pub(crate) fn push(&mut self, offset: u64, kind: ObsoleteKind) {
        let (word, bit) = (offset / 64, 1 << (offset % 64));
        match self.words.last_mut() {
            Some((last, bits)) if *last == word => *bits |= bit,
            last => {
                assert!(last.is_none_or(|(last, _)| *last < word), "offsets are marked in order");
                self.words.push((word, bit));
            }
        }
        self.count += 1;
        match kind {
            ObsoleteKind::Value => self.first_value = self.first_value.or(Some(offset)),
            ObsoleteKind::ReplacedTombstone => {}
            ObsoleteKind::FinalTombstone => self.final_tombstones_end = offset + 1,
        }
    }

    /// Returns whether an obsolete tombstone is final, or is before one that is.
    pub(crate) fn is_final(&self, offset: u64) -> bool {
        offset < self.final_tombstones_end
    }

    pub(crate) fn contains(&self, offset: u64) -> bool {
        let at = self.words.binary_search_by_key(&(offset / 64), |(word, _)| *word);
        let word = at.ok().and_then(|at| self.words.get(at));
        word.is_some_and(|(_, bits)| bits & (1 << (offset % 64)) != 0)
    }
}

/// How far a partition is marked.
#[derive(Debug)]
pub(super) struct Marking {
    rules: Rules,
    /// Every record that one before this offset replaces is marked, or removed.
    marked_to: u64,
    /// The end of the last pass, which its table of keys may not have reached.
    due_to: u64,
    pub(super) obsolete: BySegment,
    /// The first tombstone that the last pass did not mark.
    first_tombstone: Option<u64>,
    /// Tombstones before this offset have been kept long enough.
    tombstones_before: u64,
    waiting: Option<Waiting>,
    /// The end and the `tombstones_before` of a pass that did not pay off, or failed.
    skipped: Option<(u64, u64)>,
    /// Tombstones from this offset on may delete values that the parent of a split still shows.
    settled_to: u64,
    /// The fingerprint of the records that it has withdrawn as a parent, and whether a pass has still to mark them.
    withdrawn: (u64, bool),
    /// [`StreamIndex::passes`] after its last pass.
    last_pass: u64,
}

/// Tombstones whose values are removed, and whose retention runs.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    before: u64,
    since_ms: i64,
    /// The log's time stands still without writes, so the retention starts when that time has moved.
    has_started: bool,
}

/// The work of one pass.
#[derive(Debug)]
pub(crate) struct Pass {
    pub(crate) log_start: u64,
    /// The records from this offset up to `end` may replace others that are not marked yet.
    pub(crate) new_from: u64,
    pub(crate) end: u64,
    pub(crate) tombstones_before: u64,
    pub(crate) known: BySegment,
}

/// The result of one pass.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) marked_to: u64,
    /// Includes the records that were known.
    pub(crate) obsolete: BTreeMap<u64, Obsolete>,
    pub(crate) first_tombstone: Option<u64>,
}

impl Marking {
    fn new(rules: Rules) -> Self {
        Self {
            rules,
            marked_to: 0,
            due_to: 0,
            obsolete: BySegment::new(),
            first_tombstone: None,
            tombstones_before: 0,
            waiting: None,
            skipped: None,
            settled_to: u64::MAX,
            withdrawn: (0, false),
            last_pass: 0,
        }
    }

    /// Returns whether passes mark more than the withdrawn records.
    pub(super) fn compacts(&self) -> bool {
        self.rules.compacts
    }

    /// Returns whether a later pass may mark a record before an offset, even if nothing more is written.
    pub(super) fn is_undecided_before(&self, end: u64) -> bool {
        self.marked_to < end || self.first_tombstone.is_some_and(|first| first < end)
    }

    /// Starts and ends the retention of tombstones. It starts when no obsolete value is left before them: a reader may
    /// have seen such a value until then, and needs the time to reach its tombstone.
    fn age_tombstones(&mut self, now_ms: i64) {
        let Some(waiting) = &mut self.waiting else {
            let Some(first) = self.first_tombstone else { return };
            let values = self.obsolete.values().filter_map(|obsolete| obsolete.first_value);
            let values = values.filter(|_| !bug!(TombstoneBeforeValue));
            let before = values.fold(self.marked_to.min(self.settled_to), u64::min);
            if before > first.max(self.tombstones_before) {
                self.waiting = Some(Waiting { before, since_ms: now_ms, has_started: false });
            }
            return;
        };
        if !waiting.has_started && now_ms > waiting.since_ms {
            (waiting.since_ms, waiting.has_started) = (now_ms, true);
        }
        let end_ms = waiting.since_ms.saturating_add_unsigned(self.rules.tombstone_retention_ms);
        if waiting.has_started && end_ms <= now_ms {
            self.tombstones_before = waiting.before;
            self.waiting = None;
        }
    }
}

impl StreamIndex {
    /// Sets which partitions are marked. One whose rules have changed is marked anew.
    pub(crate) fn follow_rules(&mut self, marked: &BTreeMap<u32, Rules>) {
        let changed = self.partitions.iter().filter(|(number, partition)| {
            partition.marking.as_ref().map(|marking| &marking.rules) != marked.get(number)
        });
        for number in changed.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.set_obsolete(number, BySegment::new());
            if let Some(partition) = self.partitions.get_mut(&number) {
                partition.marking = marked.get(&number).copied().map(Marking::new);
            }
        }
    }

    /// Passes on the state of a marked partition as the child and the parent of splits.
    pub(crate) fn follow_lineage(&mut self, partition: u32, settled_to: u64, withdrawn: u64) {
        let Some(marking) = self.marking(partition) else { return };
        marking.settled_to = settled_to;
        if marking.withdrawn.0 != withdrawn {
            (marking.withdrawn, marking.skipped) = ((withdrawn, true), None);
        }
    }

    fn marking(&mut self, partition: u32) -> Option<&mut Marking> {
        self.partitions.get_mut(&partition)?.marking.as_mut()
    }

    /// Returns the obsolete records of a partition.
    pub(crate) fn obsolete(&self, partition: u32) -> BySegment {
        let marking = self.partitions.get(&partition).and_then(|known| known.marking.as_ref());
        marking.map_or_default(|marking| marking.obsolete.clone())
    }

    fn set_obsolete(&mut self, partition: u32, now: BySegment) {
        let Some(marking) = self.partitions.get_mut(&partition).and_then(|it| it.marking.as_mut())
        else {
            return;
        };
        for segment in marking.obsolete.keys() {
            if let Some(usage) = self.usage.get_mut(segment) {
                usage.change_part(partition, |part| part.marked = 0);
            }
        }
        for (segment, obsolete) in &now {
            if let Some(usage) = self.usage.get_mut(segment) {
                usage.change_part(partition, |part| part.marked = obsolete.count);
            }
        }
        marking.obsolete = now;
    }

    /// Returns the next pass over a partition, if enough of it is new or tombstones can be removed.
    pub(crate) fn next_pass(&mut self, number: u32, now_ms: i64) -> Option<Pass> {
        let marking = self.marking(number)?;
        marking.age_tombstones(now_ms);
        let Marking {
            rules, marked_to, due_to, tombstones_before, first_tombstone, skipped, ..
        } = *marking;
        let end = self
            .old_enough_to(number, now_ms.saturating_sub_unsigned(rules.lag_ms))?
            .min(self.bounds(number).high_watermark)
            .max(marked_to);
        if skipped == Some((end, tombstones_before)) {
            return None;
        }
        let sizes = self.sizes(number)?;
        let bytes_after = |offset: u64| -> u64 {
            let old_enough = sizes.iter().filter(|size| size.first < end);
            old_enough.filter(|size| size.end > offset).map(|size| size.bytes).sum()
        };
        let is_due = due_to > marked_to
            || bytes_after(marked_to) * 100 >= bytes_after(0) * rules.dirty_percent;
        let is_dirty = end > marked_to && is_due;
        let marking = self.marking(number)?;
        // Stays so if the pass fails.
        marking.skipped = Some((end, tombstones_before));
        let has_withdrawn = std::mem::take(&mut marking.withdrawn.1);
        if !is_dirty
            && !has_withdrawn
            && first_tombstone.is_none_or(|first| first >= tombstones_before)
        {
            return None;
        }
        self.pass_to(number, end)
    }

    /// Returns a pass up to an offset, whether it pays off or not.
    pub(crate) fn pass_to(&mut self, number: u32, end: u64) -> Option<Pass> {
        let log_start = self.bounds(number).log_start;
        let marking = self.marking(number)?;
        let Marking { marked_to, tombstones_before, .. } = *marking;
        let (new_from, end) = (marked_to.max(log_start), end.max(marked_to));
        marking.due_to = end;
        Some(Pass { log_start, new_from, end, tombstones_before, known: marking.obsolete.clone() })
    }

    /// Returns whether a pass has marked a partition up to an offset, since so many passes were made.
    pub(crate) fn is_marked_to(&self, number: u32, end: u64, passes: u64) -> bool {
        let marking = self.partitions.get(&number).and_then(|known| known.marking.as_ref());
        marking.is_none_or(|marking| marking.last_pass > passes && marking.marked_to >= end)
    }

    /// Starts and ends the retention of the tombstones in all marked partitions.
    pub(crate) fn age_marked_tombstones(&mut self, now_ms: i64) {
        for marking in self.partitions.values_mut().filter_map(|it| it.marking.as_mut()) {
            marking.age_tombstones(now_ms);
        }
    }

    /// Returns the offset up to which a partition is in finished segments that have nothing later than a time.
    fn old_enough_to(&self, partition: u32, time_ms: i64) -> Option<u64> {
        let partition = self.partitions.get(&partition)?;
        let old = partition.segments.partition_point(|(segment, _)| {
            let is_old = self.usage.get(segment).is_some_and(|usage| usage.last_ms <= time_ms);
            *segment != self.current && (is_old || bug!(LagIgnored))
        });
        Some(
            partition
                .segments
                .get(old)
                .map_or(partition.bounds.high_watermark, |(_, first)| *first),
        )
    }

    /// Records the result of a pass.
    pub(crate) fn passed(&mut self, partition: u32, findings: Findings) {
        let Findings { marked_to, obsolete, first_tombstone } = findings;
        self.passes += 1;
        let last_pass = self.passes;
        let Some(marking) = self.marking(partition) else { return };
        assert!(marked_to >= marking.marked_to, "a pass continues the one before");
        (marking.marked_to, marking.first_tombstone) = (marked_to, first_tombstone);
        (marking.skipped, marking.last_pass) = (None, last_pass);
        let shared = obsolete.into_iter().map(|(segment, found)| (segment, Arc::new(found)));
        self.set_obsolete(partition, shared.collect());
    }
}
