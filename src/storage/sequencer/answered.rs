//! Writes that are answered without a record: a delete that finds nothing, an `if-absent` put that finds a value, and a run of
//! changes that cannot all be applied.
//!
//! The network may deliver an earlier attempt of such a write later, when the key has changed.
//! Decided again, it would undo a write that was acknowledged meanwhile. So the answer uses up the
//! write's sequence in the log, and every other attempt gets it too. Refusals by `if-version` need
//! none of this: a version that is gone never comes back.

use prkdb_types::{
    BatchBuilder, BatchHeader, Compression, ErrorCode, ProducerStamp, command::AnsweredWrite,
};

use super::{
    Answer, Condition, KeyWrite, PENDING, Record, Refusal, RefusedChanges, Sequencer, Verdict,
    WriteRequest, refused,
};
use crate::{
    bug::bug,
    kv::{
        catalog::CONTROL_PARTITION,
        state::State,
        window::{ProducerKey, Remembered},
    },
};

impl Sequencer {
    /// Answers another attempt of a write that was answered without a record.
    pub(super) fn check_answered(
        &self,
        state: &State,
        write: &KeyWrite<'_>,
        header: &BatchHeader,
        is_delete: bool,
    ) -> Result<(), Verdict> {
        let is_answered = match write.condition {
            Condition::None => is_delete,
            Condition::IfAbsent | Condition::IfDeletedAt(_) => !is_delete,
            Condition::IfVersion(_) => false,
        };
        if !header.has_producer() || !is_answered {
            return Ok(());
        }
        let key = ProducerKey { partition: write.partition, producer: header.producer_id };
        let (window, pending) = self.overlay.window(state, key);
        let Some(known) = window.and_then(|window| window.answered(header)) else { return Ok(()) };
        let answer = if is_delete {
            Answer::Absent { partition: write.partition }
        } else {
            Answer::Refused(has_value(known.base_offset))
        };
        Err(Verdict::Answered { rests_on: pending, answer })
    }

    /// Refuses another attempt of a refused run. The log does not store which changes have prevented it.
    pub(super) fn check_answered_run(
        &self,
        state: &State,
        partition: u32,
        header: &BatchHeader,
    ) -> Result<(), Verdict> {
        let key = ProducerKey { partition, producer: header.producer_id };
        let (window, rests_on) = self.overlay.window(state, key);
        if window.and_then(|it| it.answered(header)).is_none() || bug!(RefusedRunDecidedAgain) {
            return Ok(());
        }
        Err(Verdict::Answered { rests_on, answer: RefusedChanges::default().into_answer() })
    }

    /// Uses up the sequence of a write that was just decided and is to be answered without a
    /// record. Returns the new verdict: the answer has to wait until the log has this, or for room
    /// in the entry.
    ///
    /// Call it immediately after [`Sequencer::decide`], for writes of which another attempt may arrive.
    pub fn use_up(&mut self, state: &State, request: &WriteRequest, verdict: Verdict) -> Verdict {
        let Verdict::Answered { answer, .. } = &verdict else { return verdict };
        if bug!(SequenceNotUsedUp) {
            return verdict;
        }
        let (partition, version, batch) = match (request, answer) {
            (
                WriteRequest::Delete {
                    partition, key, timestamp_ms, producer: Some(stamp), ..
                },
                Answer::Absent { .. },
            ) => {
                let record = Record { timestamp_ms: *timestamp_ms, key, ttl: None, headers: &[] };
                (*partition, 0, record.batch(Some(*stamp), None))
            }
            (
                WriteRequest::Put {
                    partition,
                    key,
                    value,
                    timestamp_ms,
                    producer: Some(stamp),
                    condition: Condition::IfAbsent | Condition::IfDeletedAt(_),
                    ttl,
                    headers,
                    ..
                },
                Answer::Refused(Refusal { current_version: Some(version), .. }),
            ) => {
                let record = Record { timestamp_ms: *timestamp_ms, key, ttl: *ttl, headers };
                (*partition, *version, record.batch(Some(*stamp), Some(value)))
            }
            (WriteRequest::Changes(run), Answer::Refused(Refusal { changes: Some(_), .. })) => {
                (run.partition, 0, run.batch())
            }
            _ => return verdict,
        };
        let header = match batch {
            Ok(batch) => batch.header(),
            Err(refusal) => return refusal,
        };
        let key = ProducerKey { partition, producer: header.producer_id };
        if self.overlay.window(state, key).0.is_some_and(|known| known.answered(&header).is_some())
        {
            return verdict;
        }
        let answered = AnsweredWrite {
            partition,
            producer: header.producer_id,
            epoch: header.producer_epoch.into(),
            sequence: header.base_sequence,
            crc: header.crc,
            version,
        };
        match self.append_answered(state, &answered) {
            Ok(()) => {
                let remembered =
                    Remembered::without_record(&answered, self.gathering | PENDING, self.now_ms);
                self.overlay.remember(state, key, header.producer_epoch, remembered);
                match verdict {
                    Verdict::Answered { answer, .. } => {
                        Verdict::Answered { rests_on: Some(self.gathering), answer }
                    }
                    other => other,
                }
            }
            Err(no_room) => no_room,
        }
    }

    fn append_answered(&mut self, state: &State, answered: &AnsweredWrite) -> Result<(), Verdict> {
        let target = self.target(state, CONTROL_PARTITION)?;
        let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
        let batch = builder
            .push(self.now_ms, None, Some(&answered.to_record()), &[])
            .and_then(|()| builder.finish())
            .map_err(|error| refused(error.code(), error.to_string()))?;
        let header = batch.header();
        self.accept(state, &target, batch, &header).map(drop)
    }
}

/// The refusal of an `if-absent` put.
pub(super) fn has_value(version: u64) -> Refusal {
    let message = format!("the key has a value, version {version}");
    Refusal { current_version: Some(version), ..Refusal::new(ErrorCode::VersionMismatch, message) }
}
