//! Combines single puts that are consecutive in the queue, so that the puts to one partition share a batch.
//!
//! Each put has passed its own permission and quota checks, and keeps its own reply. If the sequencer does not accept a
//! combined batch, its puts return to the front of the queue, and are decided one by one.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_storage::sequencer::{PutRun, RunPut, Verdict, WriteRequest};
use prkdb_types::limits::{RUN_BYTES_MAX, RUN_PUTS_MAX};
use tokio::time::Instant;

use super::{Proposer, queue::QueueReceiver, term::Term};
use crate::{
    core::Submission,
    outcome::{Reply, Written},
};

/// Returns the run and the only put of a write, if that write may share a batch.
fn single_put(write: &Submission) -> Option<(&PutRun, &RunPut)> {
    let WriteRequest::Puts(run) = &write.request else { return None };
    let [put] = run.puts.as_slice() else { return None };
    (run.producer.is_none() && write.refusal.is_none()).then_some((run, put))
}

/// Takes the writes that follow `first` in the queue and may be combined with it.
pub(super) fn take_following(queue: &QueueReceiver, first: &Submission) -> Vec<Submission> {
    let size = |put: &RunPut| put.key.len() + put.value.len();
    let Some((_, put)) = single_put(first) else { return Vec::new() };
    let [route] = first.routes.as_slice() else { return Vec::new() };
    let mut count = 1;
    let mut bytes = size(put);
    queue.take_while(|next| {
        let Some((_, put)) = single_put(next) else { return false };
        let has_room = count < RUN_PUTS_MAX && bytes < RUN_BYTES_MAX;
        count += 1;
        bytes += size(put);
        let has_route = matches!(next.routes.as_slice(), [own] if Arc::ptr_eq(own, route));
        has_room && has_route && next.term == first.term
    })
}

impl Proposer {
    /// Decides a write and those that [`take_following`] has returned for it.
    pub(super) fn decide_combined(
        &mut self,
        term: &mut Term,
        writes: impl Iterator<Item = Submission>,
        disk_is_full: bool,
    ) {
        let mut by_partition = BTreeMap::<Option<u32>, Vec<Submission>>::new();
        for write in writes {
            let partition = single_put(&write).map(|(run, _)| run.partition);
            by_partition.entry(partition).or_default().push(write);
        }
        let mut groups = by_partition.into_values();
        while let Some(group) = groups.next() {
            let Some(frame) = self.accept_together(term, &group, disk_is_full) else {
                return self.queue.put_back(group.into_iter().chain(groups.flatten()));
            };
            let count = group.len();
            let replies = group.into_iter().map(|write| write.reply).collect();
            term.gathering.push(frame, count, reply_to_each(replies));
        }
    }

    /// Returns the frame of the batch with all these puts; `None` if nothing was decided.
    fn accept_together(
        &mut self,
        term: &mut Term,
        writes: &[Submission],
        disk_is_full: bool,
    ) -> Option<usize> {
        let now = Instant::now();
        if writes.iter().filter_map(|write| write.deadline).any(|deadline| deadline <= now) {
            return None;
        }
        let first = writes.first()?;
        self.check(term, first, disk_is_full).ok()?;
        let puts = writes.iter().map(|write| single_put(write).map(|(_, put)| put.clone()));
        let run = PutRun { puts: puts.collect::<Option<_>>()?, ..*single_put(first)?.0 };
        term.sequencer.refuse_appends(None);
        let request = WriteRequest::Puts(Arc::new(run));
        match self.shard.decide(&mut term.sequencer, &request, self.log_time_ms()) {
            Verdict::Accepted { frame, .. } => Some(frame),
            _ => None,
        }
    }
}

/// Returns the callback of a batch, which gives each put the result of its own record.
fn reply_to_each(replies: Vec<Reply>) -> Reply {
    Box::new(move |result| {
        for (position, reply) in replies.into_iter().enumerate() {
            reply(result.clone().map(|batch| Written {
                base_offset: batch.base_offset + position as u64,
                existed: batch.existed.of_record(position),
                ..batch
            }));
        }
    })
}
