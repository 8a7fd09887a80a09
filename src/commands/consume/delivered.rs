//! Tracks which printed records the reader of the output has taken, so that only those are committed.
//!
//! A record in a file or on a terminal counts as taken once it is flushed. A record in a pipe counts only after the
//! reader has read all of its bytes, because the reader may fail before it gets there.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use prkdb_client::{CollectionPartition, FetchedBatch, GroupConsumer};

use super::pipe::{self, Queue};
use crate::support::output::Output;

/// The position of a mark whose record is not flushed yet.
const UNKNOWN: u64 = u64::MAX;

/// The records of a partition before `next` end at `position` of the output.
struct Mark {
    position: u64,
    partition: u32,
    next: u64,
    /// The mark belongs to one row of a table.
    is_row: bool,
}

/// The printed records of a group member that are not taken yet.
pub(super) struct Undelivered {
    collection: Option<Arc<str>>,
    marks: VecDeque<Mark>,
    /// The offset of the latest mark of each partition, except for the partition of the last mark.
    printed: BTreeMap<u32, u64>,
    is_pipe: bool,
    /// A table keeps its rows until it is flushed, so their positions are not known before.
    is_table: bool,
}

impl Undelivered {
    pub(super) fn new(is_pipe: bool, is_table: bool) -> Self {
        Self {
            collection: None,
            marks: VecDeque::new(),
            printed: BTreeMap::new(),
            is_pipe,
            is_table,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    /// Notes that one record is printed.
    pub(super) fn add_record(&mut self, batch: &FetchedBatch, offset: u64, output: &Output) {
        self.push(batch, offset + 1, self.is_table, output);
    }

    /// Notes that the records of a batch before `next` are printed.
    pub(super) fn add(&mut self, batch: &FetchedBatch, next: u64, output: &Output) {
        self.push(batch, next, false, output);
    }

    fn push(&mut self, batch: &FetchedBatch, next: u64, is_row: bool, output: &Output) {
        self.collection.get_or_insert_with(|| Arc::clone(batch.collection()));
        let partition = batch.partition;
        let before = self.marks.back().and_then(|last| {
            if last.partition == partition {
                return Some(last.next);
            }
            self.printed.insert(last.partition, last.next);
            self.printed.get(&partition).copied()
        });
        if before.is_some_and(|before| next < before) {
            // The partition has started again, after a reset for example. An older mark would skip the repeated records.
            self.marks.retain(|mark| mark.partition != partition);
        }
        let position = if self.is_pipe && !self.is_table { output.position() } else { UNKNOWN };
        self.marks.push_back(Mark { position, partition, next, is_row });
    }

    /// Notes that everything was flushed. The last lines of `queue` are the new rows of a table.
    pub(super) fn flushed(&mut self, output: &Output, queue: Option<&Queue>) {
        let mut lines =
            queue.filter(|_| self.is_table).map(Queue::line_lengths).unwrap_or_default();
        let mut position = output.position();
        for mark in self.marks.iter_mut().rev().take_while(|mark| mark.position == UNKNOWN) {
            mark.position = position;
            if mark.is_row {
                position -= lines.pop().unwrap_or_default();
            }
        }
    }

    /// Marks the records that the reader has taken as processed. Returns whether there were any.
    pub(super) fn settle(&mut self, member: &mut GroupConsumer) -> bool {
        let count = self.marks.len();
        let Some(collection) = self.collection.as_ref().filter(|_| !self.marks.is_empty()) else {
            return false;
        };
        let taken = if self.is_pipe { pipe::taken_bytes() } else { UNKNOWN - 1 };
        while let Some(mark) = self.marks.pop_front_if(|mark| mark.position <= taken) {
            let is_superseded = (self.marks.front())
                .is_some_and(|later| later.position <= taken && later.partition == mark.partition);
            if !is_superseded {
                let (collection, partition) = (Arc::clone(collection), mark.partition);
                member.mark_done_before(&CollectionPartition { collection, partition }, mark.next);
            }
        }
        self.marks.len() < count
    }

    /// Forgets the records of a partition that the member has lost, and returns that partition. Only the first and the
    /// last record are checked, because the others become the first when the reader gets there.
    pub(super) fn take_lost(&mut self, member: &GroupConsumer) -> Option<u32> {
        let collection = self.collection.as_ref()?;
        let ends = [self.marks.front()?.partition, self.marks.back()?.partition];
        let lost = ends.into_iter().find(|&partition| {
            let collection = Arc::clone(collection);
            !member.has_unprocessed(&CollectionPartition { collection, partition })
        })?;
        self.marks.retain(|mark| mark.partition != lost);
        Some(lost)
    }
}
