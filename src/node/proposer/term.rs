//! The writes and answers that are in progress during one term of a leader.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use prkdb_storage::{
    kv::state::RecordSet,
    sequencer::{Answer, Sequencer},
};
use tokio::time::Instant;

use super::{
    no_leader,
    progress::{Progress, Resolved, Waiters},
    saturation::Saturation,
};
use crate::{
    core::Submission,
    outcome::{Reply, Written, WrittenKind},
};

/// With fewer pending entries than this, waiting writes are proposed at once.
const ENTRIES_UNDER_WAY: usize = 2;
/// On a saturated node, an entry waits this long for as many new writes as were just answered.
const WRITERS_WAIT: Duration = Duration::from_millis(1);
/// An entry with this many writes waits for no more: its messages and syncs cost less than its writes.
const WRITES_ENOUGH: usize = 32;
/// With more bytes waiting than this, they are proposed in any case.
pub(super) const BYTES_WAITING: u64 = 256 << 10;
/// The load is light after this many entries in a row that each had one small write, and no other entry in flight.
const LIGHT_ENTRIES: u32 = 3;
const LIGHT_BYTES_MAX: u64 = 16 << 10;

/// One term's work.
pub(super) struct Term {
    pub(super) number: u64,
    pub(super) sequencer: Sequencer,
    pub(super) progress: Arc<Progress>,
    /// Callbacks of the entry that is being gathered.
    pub(super) gathering: Waiters,
    /// Answers that depend on an entry in flight, by entry.
    pub(super) waiting_answers: BTreeMap<u64, Vec<(Reply, Answer)>>,
    /// A write that cannot be decided yet; nothing overtakes it.
    pub(super) blocked: Option<Blocked>,
    /// The last entry known to be applied.
    pub(super) resolved: u64,
    /// How many of the last entries were those of a light load.
    light_entries: u32,
    pub(super) saturation: Saturation,
    /// How many writes the next entry waits for on a saturated node, and until when.
    awaited: Option<(usize, Instant)>,
}

/// A write that waits.
pub(super) enum Blocked {
    /// Waits until the entry being gathered is proposed: that entry has no room.
    Room(Submission),
    /// For this entry to be applied.
    Entry(Submission, u64),
}

impl Blocked {
    pub(super) fn into_submission(self) -> Submission {
        match self {
            Self::Room(write) | Self::Entry(write, _) => write,
        }
    }
}

impl Term {
    pub(super) fn new(number: u64, sequencer: Sequencer, resolved: u64) -> Self {
        Self {
            number,
            sequencer,
            progress: Arc::new(Progress::default()),
            gathering: Waiters::default(),
            waiting_answers: BTreeMap::new(),
            blocked: None,
            resolved,
            light_entries: 0,
            saturation: Saturation::new(),
            awaited: None,
        }
    }

    /// Collects newly applied entries, and sends the answers that depended on them.
    pub(super) fn resolve(&mut self) {
        for Resolved { sequence, revision, writes } in self.progress.take_resolved() {
            self.awaited = Some((self.gathering.len() + writes, Instant::now() + WRITERS_WAIT));
            self.resolved = sequence;
            self.sequencer.resolved(sequence);
            // Answers are not ordered by the entry that they depend on: a retry of an old write can
            // follow a refusal caused by a new one.
            while let Some(entry) =
                self.waiting_answers.first_entry().filter(|e| *e.key() <= sequence)
            {
                for (to, answer) in entry.remove() {
                    reply(to, answer, revision);
                }
            }
        }
    }

    /// Takes the write that waited, if it need not wait any more.
    pub(super) fn take_held(&mut self) -> Option<Submission> {
        let is_ready = match &self.blocked {
            None => false,
            Some(Blocked::Room(_)) => self.sequencer.pending_bytes() == 0,
            Some(Blocked::Entry(_, entry)) => self.resolved >= *entry,
        };
        if is_ready { self.blocked.take().map(Blocked::into_submission) } else { None }
    }

    fn is_full(&self) -> bool {
        self.sequencer.pending_bytes() >= BYTES_WAITING
            || matches!(self.blocked, Some(Blocked::Room(_)))
    }

    /// Returns whether more writes can join the next entry, and would make it much cheaper for each.
    fn is_small(&self) -> bool {
        self.gathering.len() < WRITES_ENOUGH && self.blocked.is_none() && !self.is_full()
    }

    /// Returns how many entries may be pending together with the next one.
    pub(super) fn entries_max(&self, is_saturated: bool) -> usize {
        if is_saturated && self.is_small() { 1 } else { ENTRIES_UNDER_WAY }
    }

    pub(super) fn must_propose(&self, is_saturated: bool) -> bool {
        let (under_way, _) = self.sequencer.in_flight();
        let has_place = under_way < self.entries_max(is_saturated) || self.is_full();
        self.sequencer.pending_bytes() > 0 && self.sequencer.has_room() && has_place
    }

    /// Returns until when the next entry waits for more writes on a saturated node; `None` if it does not.
    pub(super) fn waits_until(&self) -> Option<Instant> {
        let (writes, until) = self.awaited?;
        (self.is_small() && self.gathering.len() < writes && Instant::now() < until)
            .then_some(until)
    }

    /// Takes the callbacks of the entry that is proposed.
    pub(super) fn take_gathered(&mut self) -> Waiters {
        self.awaited = None;
        std::mem::take(&mut self.gathering)
    }

    /// Notes an entry that is about to be proposed, and returns whether the load is light.
    pub(super) fn note_entry(&mut self, writes: usize, bytes: u64) -> bool {
        let is_light = writes == 1 && bytes <= LIGHT_BYTES_MAX && self.progress.is_idle();
        self.light_entries = if is_light { self.light_entries.saturating_add(1) } else { 0 };
        self.light_entries >= LIGHT_ENTRIES
    }

    /// Returns whether nothing is gathered, blocked or in progress.
    pub(super) fn is_quiet(&self) -> bool {
        self.blocked.is_none() && self.sequencer.pending_bytes() == 0 && self.progress.is_idle()
    }

    /// Refuses the writes that were not proposed.
    pub(super) fn close(&mut self) {
        for to in std::mem::take(&mut self.gathering).into_replies() {
            to(Err(no_leader()));
        }
        if let Some(blocked) = self.blocked.take() {
            (blocked.into_submission().reply)(Err(no_leader()));
        }
    }

    /// Answers the writes that depended on entries that were not applied.
    pub(super) fn refuse_resting(&mut self) {
        for (to, _) in std::mem::take(&mut self.waiting_answers).into_values().flatten() {
            to(Err(no_leader()));
        }
    }
}

/// Sends an answer that appends nothing.
pub(super) fn reply(to: Reply, answer: Answer, revision_of_rest: u64) {
    to(match answer {
        Answer::Duplicate { partition, base_offset, revision, append_time_ms } => Ok(Written {
            partition,
            base_offset,
            revision: revision.unwrap_or(revision_of_rest),
            append_time_ms,
            replaced: None,
            existed: RecordSet::default(),
            kind: WrittenKind::Duplicate,
        }),
        Answer::Absent { partition } => Ok(Written {
            partition,
            base_offset: 0,
            revision: revision_of_rest,
            append_time_ms: 0,
            replaced: None,
            existed: RecordSet::default(),
            kind: WrittenKind::Absent,
        }),
        Answer::Refused(refusal) => Err(refusal.into()),
    });
}
