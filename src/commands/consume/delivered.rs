//! Tracks which printed records the reader of the output has taken, so that only those are committed.
//!
//! A record in a file or on a terminal counts as taken once it is flushed. A record in a pipe counts only after the
//! reader has read all of its bytes, because the reader may fail before it gets there.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use prkdb_client::{CollectionPartition, FetchedBatch, GroupConsumer};

use super::stopping;
use crate::support::output::{Format, Output};

/// The records of a partition before `next` end at `position` of the output.
struct Mark {
    position: u64,
    partition: u32,
    next: u64,
}

/// The printed records of a group member that are not taken yet.
pub(super) struct Undelivered {
    collection: Option<Arc<str>>,
    marks: VecDeque<Mark>,
    /// The offset of the latest mark of each partition.
    printed: BTreeMap<u32, u64>,
    is_pipe: bool,
}

impl Undelivered {
    pub(super) fn new(is_pipe: bool) -> Self {
        Self { collection: None, marks: VecDeque::new(), printed: BTreeMap::new(), is_pipe }
    }

    /// Returns whether the reader can take a part of the flushed output, so that each record needs its own mark.
    pub(super) fn is_pipe(&self) -> bool {
        self.is_pipe
    }

    pub(super) fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    /// Notes that the records of a batch before `next` are printed.
    pub(super) fn add(&mut self, batch: &FetchedBatch, next: u64, output: &Output) {
        self.collection.get_or_insert_with(|| Arc::clone(batch.collection()));
        if self.printed.insert(batch.partition, next).is_some_and(|before| next < before) {
            // The partition has started again, after a reset for example. An older mark would skip the repeated records.
            self.marks.retain(|mark| mark.partition != batch.partition);
        }
        // A table keeps its rows until it is flushed, so their position is not known yet.
        let is_known = self.is_pipe && output.options.format != Format::Table;
        let position = if is_known { output.position() } else { u64::MAX };
        self.marks.push_back(Mark { position, partition: batch.partition, next });
    }

    /// Notes that everything was flushed.
    pub(super) fn flushed(&mut self, output: &Output) {
        for mark in self.marks.iter_mut().rev().take_while(|mark| mark.position == u64::MAX) {
            mark.position = output.position();
        }
    }

    /// Marks the records that the reader has taken as processed.
    pub(super) fn settle(&mut self, member: &mut GroupConsumer) {
        let Some(collection) = self.collection.as_ref().filter(|_| !self.marks.is_empty()) else {
            return;
        };
        let taken = if self.is_pipe { stopping::taken_bytes() } else { u64::MAX - 1 };
        while let Some(mark) = self.marks.pop_front_if(|mark| mark.position <= taken) {
            let is_superseded = (self.marks.front())
                .is_some_and(|later| later.position <= taken && later.partition == mark.partition);
            if !is_superseded {
                let (collection, partition) = (Arc::clone(collection), mark.partition);
                member.mark_done_before(&CollectionPartition { collection, partition }, mark.next);
            }
        }
    }
}
