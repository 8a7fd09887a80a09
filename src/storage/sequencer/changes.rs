//! Runs of conditional puts and deletions that share one batch.
//!
//! A run is accepted or refused as a whole, so that a retry has the same bytes. Its refusal lists every change that would not be
//! accepted alone, and the caller submits the others as a new run. The batch is an ordinary one, which every release can apply.

use std::{collections::HashSet, sync::Arc};

use bytes::Bytes;
use prkdb_types::{Batch, ErrorCode, ProducerStamp, headers::Ttl, limits::RUN_CHANGES_MAX};

use super::{
    Answer, Condition, KeyWrite, Record, Refusal, Sequencer, Verdict, check_range,
    overlay::Version, record::shared_batch, refused,
};
use crate::{bug::bug, kv::state::State};

/// One put or deletion of a run.
#[derive(Clone, Debug)]
pub struct RunChange {
    /// The key, not empty.
    pub key: Bytes,
    /// The value; `None` deletes the key.
    pub value: Option<Bytes>,
    /// The producer's time.
    pub timestamp_ms: i64,
    /// The time to live; `None` selects the collection's default.
    pub ttl: Option<Ttl>,
    /// The condition.
    pub condition: Condition,
}

/// Changes of different keys in one partition, which get consecutive offsets.
#[derive(Clone, Debug)]
pub struct ChangeRun {
    /// The partition's number in frames.
    pub partition: u32,
    /// Its collection.
    pub collection: u32,
    /// Identifies a retry. Each change uses one sequence number.
    pub producer: ProducerStamp,
    /// At least one, and at most [`RUN_CHANGES_MAX`].
    pub changes: Vec<RunChange>,
}

/// The changes that prevent a run, by their positions, each with the refusal that it would get alone. The deletion of a key without a
/// value has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RefusedChanges(pub Vec<(u32, Option<Refusal>)>);

impl RefusedChanges {
    pub(super) fn into_answer(self) -> Answer {
        let message = match self.0.len() {
            0 => "an earlier attempt of the run was refused".to_owned(),
            count => format!("{count} changes of the run cannot be applied"),
        };
        let refusal = Refusal::new(ErrorCode::VersionMismatch, message);
        Answer::Refused(Refusal { changes: Some(Arc::new(self)), ..refusal })
    }
}

impl ChangeRun {
    /// Returns whether the run has only deletions.
    pub fn only_deletes(&self) -> bool {
        self.changes.iter().all(|change| change.value.is_none())
    }

    pub(super) fn batch(&self) -> Result<Batch, Verdict> {
        let records =
            self.changes.iter().map(|RunChange { key, value, timestamp_ms, ttl, .. }| {
                (
                    Record { timestamp_ms: *timestamp_ms, key, ttl: *ttl, headers: &[] },
                    value.as_deref(),
                )
            });
        shared_batch(self.producer, records)
    }

    /// All conditions are judged by the state before the run, so no key may occur twice.
    fn check_keys(&self) -> Result<(), Verdict> {
        let count = self.changes.len();
        let mut keys = HashSet::with_capacity(count.min(RUN_CHANGES_MAX));
        let message = if !(1..=RUN_CHANGES_MAX).contains(&count) {
            format!("the run has {count} changes; send 1 to {RUN_CHANGES_MAX} (run-changes)")
        } else if let Some(position) = self.changes.iter().position(|it| !keys.insert(&*it.key)) {
            format!("change {position} of the run repeats a key; send it after the run")
        } else {
            return Ok(());
        };
        Err(refused(ErrorCode::InvalidArgument, message))
    }
}

impl Sequencer {
    pub(super) fn decide_changes(
        &mut self,
        state: &State,
        run: &ChangeRun,
    ) -> Result<Verdict, Verdict> {
        let ChangeRun { partition, collection, .. } = *run;
        run.check_keys()?;
        let batch = run.batch()?;
        let header = batch.header();
        let target = self.target(state, partition)?;
        self.check_answered_run(state, partition, &header)?;
        self.check_window(state, partition, &header)?;
        run.changes.iter().try_for_each(|change| check_range(state, partition, &change.key))?;
        self.check_run(state, run)?;
        let verdict = self.accept(state, &target, batch, &header)?;
        if bug!(ChangesHiddenFromConditions) {
            return Ok(verdict);
        }
        let has_default_ttl = state.has_ttl(partition);
        self.overlay.expect_keys(self.gathering, run.changes.len());
        for (change, offset) in run.changes.iter().zip(target.base_offset..) {
            let expires = has_default_ttl || change.ttl.is_some();
            let version = change.value.is_some().then_some(Version { offset, expires });
            self.overlay.write_key(self.gathering, collection, change.key.clone(), version);
        }
        Ok(verdict)
    }

    /// Refuses a run unless each of its changes would be accepted alone.
    fn check_run(&self, state: &State, run: &ChangeRun) -> Result<(), Verdict> {
        let ChangeRun { partition, collection, .. } = *run;
        let mut refusals = RefusedChanges::default();
        let mut last_entry = None;
        for (position, RunChange { key, value, condition, .. }) in (0..).zip(&run.changes) {
            let write = KeyWrite { partition, collection, key, condition: *condition };
            let checked = match value {
                Some(_) => self.check_put(state, &write),
                None => self.check_deletion(state, &write),
            };
            match checked {
                Ok(()) => {}
                Err(Verdict::Answered { rests_on, answer }) => {
                    last_entry = last_entry.max(rests_on);
                    let refusal = if let Answer::Refused(it) = answer { Some(it) } else { None };
                    refusals.0.push((position, refusal));
                }
                Err(undecided) => return Err(undecided),
            }
        }
        if refusals.0.is_empty() {
            return Ok(());
        }
        Err(Verdict::Answered { rests_on: last_entry, answer: refusals.into_answer() })
    }
}
