//! Decides whether the log still has the beginning of the selected records in each partition. Timestamps never prove that,
//! because clients choose them.

use std::collections::{BTreeMap, HashMap, HashSet};

use prkdb_types::headers::Operation;

use super::{history::Version, plan::Selection};
use crate::support::{log::Entry, writer::Writer};

#[derive(Debug, Default)]
struct Partition {
    /// The offset of its first record.
    first: u64,
    first_selected: Option<u64>,
    /// The offset after its last `trimmed` tombstone.
    after_trimmed: u64,
    /// For each selected writer, an offset at or before its first record, as far as the log proves it.
    of_writers: HashMap<Writer, u64>,
    /// The lanes of the selected writers that have a record here.
    lanes: HashSet<i64>,
    /// The first record of such a lane is missing.
    is_cut: bool,
}

/// What the records that were read show about the beginning of the selection.
#[derive(Debug, Default)]
pub(super) struct Beginnings(BTreeMap<u32, Partition>);

impl Beginnings {
    /// Adds the next record of a partition. `replaced` is the previous record of its key, if that key is selected.
    pub(super) fn add(
        &mut self,
        selection: &Selection,
        entry: &Entry<'_>,
        replaced: Option<Version>,
    ) {
        let new = || Partition { first: entry.offset, ..Partition::default() };
        let partition = self.0.entry(entry.partition).or_insert_with(new);
        if partition.first_selected.is_none() && selection.matches(entry) {
            partition.first_selected = Some(entry.offset);
        }
        if entry.operation == Some(Operation::Trimmed) {
            partition.after_trimmed = entry.offset + 1;
        }
        let Some(writer) = selection.writer_of(entry) else { return };
        // With a period, a long-running writer may well have older records that are not selected.
        if selection.between.is_none() && partition.lanes.insert(entry.lane) {
            partition.is_cut |= !entry.is_first_of_producer;
        }
        // The first record of one lane proves nothing about the other lanes.
        let is_first = entry.is_first_of_producer
            && (!writer.has_lanes() || prkdb_storage::bug!(RevertTrustsOneLane));
        let beginning =
            partition.of_writers.entry(writer).or_insert(if is_first { entry.offset } else { 0 });
        // A revert has begun after the records that it replaces.
        if let Some(replaced) = replaced.filter(|it| writer.is_revert() && !it.is_selected) {
            *beginning = replaced.offset.max(*beginning);
        }
    }

    /// Returns whether every selected writer has begun in a partition after a hole that ends at `hole_end`.
    pub(super) fn follow_hole(&self, selection: &Selection, partition: u32, hole_end: u64) -> bool {
        let follow = |it: &Partition| {
            let intact_from = hole_end.max(it.after_trimmed);
            selection.writers.iter().all(|writer| it.of_writers.get(writer) >= Some(&intact_from))
        };
        hole_end == 0 || !selection.writers.is_empty() && self.0.get(&partition).is_some_and(follow)
    }

    /// Returns whether the selected records of a partition, if it has any, begin after another record. A retention keeps the
    /// newest batch, so without such a record the selected ones may have caused the removal of their earlier values.
    pub(super) fn follow_record(&self, partition: u32) -> bool {
        let is_preceded = |it: &Partition| {
            it.first_selected != Some(it.first) || prkdb_storage::bug!(RevertTrustsLogStart)
        };
        self.0.get(&partition).is_none_or(|it| is_preceded(it) && !it.is_cut)
    }

    /// Returns whether a sequence number shows that a selected writer has lost records.
    pub(super) fn are_cut(&self) -> bool {
        self.0.values().any(|it| it.is_cut)
    }

    /// Returns each partition that has selected records, with the offset of the first one.
    pub(super) fn first_selected(&self) -> Vec<(u32, u64)> {
        self.0.iter().filter_map(|(number, it)| Some((*number, it.first_selected?))).collect()
    }
}
