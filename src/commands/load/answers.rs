//! Processes the acknowledgements of batches.

use prkdb_client::{BatchAnswer, BatchFailed, ClientError, ErrorCode, Outcome};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::sequence_after;

use super::{
    conditional::PutResults,
    link::{Answer, Link},
    pipeline::{Pipeline, SAVE_BATCHES},
};
use crate::support::session;

/// Returns whether an error concerns the records themselves, so that no server would accept them.
pub(super) fn is_rejection(error: &ClientError) -> bool {
    matches!(
        error.code(),
        ErrorCode::KeyEmpty
            | ErrorCode::KeyTooLarge
            | ErrorCode::ValueTooLarge
            | ErrorCode::MessageTooLarge
            | ErrorCode::BatchInvalid
            | ErrorCode::VersionMismatch
    )
}

impl Pipeline<'_> {
    /// Processes an acknowledgement; `None` means that the stream of batches has ended.
    ///
    /// # Errors
    /// An error after which no further record can be sent.
    pub(super) fn take(&mut self, answer: Option<Answer>) -> Result {
        match answer {
            None => Err(self.ended().into()),
            Some(Answer::Puts(results)) => self.take_puts(results),
            Some(Answer::Batch(BatchAnswer::Acked(acked))) => {
                let partition = usize::try_from(acked.partition).unwrap_or(usize::MAX);
                let lane = self.lane(partition);
                let Some(batch) = lane.in_flight.pop_front() else { return Ok(()) };
                let after = sequence_after(acked.base_sequence.cast_signed(), acked.records);
                lane.sequence = after.cast_unsigned();
                lane.unsaved += 1;
                lane.applied(acked.base_offset, acked.records);
                let is_due = lane.unsaved >= SAVE_BATCHES;
                batch.entries.iter().for_each(|entry| self.tally.count(&entry.record));
                if let Some(offsets) = &mut self.offsets {
                    offsets.batch(&acked, &batch)?;
                }
                if is_due && self.save.is_some() { self.checkpoint() } else { Ok(()) }
            }
            Some(Answer::Batch(BatchAnswer::Failed(failed))) => self.failed(&failed),
            Some(Answer::Batch(BatchAnswer::NotApplied(batch))) => {
                let partition = usize::try_from(batch.partition).unwrap_or(usize::MAX);
                let lane = self.lane(partition);
                if let Some(batch) = lane.in_flight.pop_front() {
                    lane.returned.push_back(batch);
                }
                self.go_on(partition)
            }
        }
    }

    /// Counts the conditional puts of a batch. A failure that is not a rejection ends the run.
    fn take_puts(&mut self, PutResults { stored, failed }: PutResults) -> Result {
        let Some(batch) = self.lane(0).in_flight.pop_front() else { return Ok(()) };
        for entry in stored.into_iter().filter_map(|position| batch.entries.get(position)) {
            self.tally.count(&entry.record);
        }
        let mut first_failure = None;
        for (position, error) in failed {
            let Some(entry) = batch.entries.get(position) else { continue };
            if is_rejection(&error) {
                self.count_rejected(entry.start, &entry.raw, &error.to_string())?;
                if self.options.stops_at_error {
                    self.stop(entry.start.offset);
                }
            } else {
                self.in_doubt += usize::from(error.outcome() != Some(Outcome::NotApplied));
                first_failure.get_or_insert(error);
            }
        }
        first_failure.map_or(Ok(()), |error| Err(session::failure(&error).into()))
    }

    /// Returns why the stream of batches ended too early.
    fn ended(&self) -> Failure {
        match &self.link {
            Link::Batches { writer, .. } => match writer.resume(0) {
                Err(error) => session::failure(&error),
                Ok(()) => Failure::of(ErrorCode::Unreachable, "the stream of batches ended"),
            },
            Link::Puts(_) | Link::Dry => Failure::of(ErrorCode::Internal, "no stream of batches"),
        }
    }

    /// A batch that no server would accept is rejected; any other failure ends the run.
    fn failed(&mut self, failed: &BatchFailed) -> Result {
        let partition = usize::try_from(failed.partition).unwrap_or(usize::MAX);
        let batch = self.lane(partition).in_flight.pop_front();
        if self.is_split(failed) {
            self.lane(partition).returned.extend(batch);
            self.lane(partition).is_split = true;
            return self.go_on(partition);
        }
        if !is_rejection(&failed.error) {
            if failed.error.outcome() != Some(Outcome::NotApplied) {
                self.in_doubt += batch.as_ref().map_or(0, |batch| batch.entries.len());
            }
            self.lane(partition).returned.extend(batch);
            return Err(session::failure(&failed.error).into());
        }
        let Some(batch) = batch else { return Ok(()) };
        let reason = failed.error.to_string();
        for entry in &batch.entries {
            self.count_rejected(entry.start, &entry.raw, &reason)?;
        }
        if self.options.stops_at_error {
            // It stays the first batch of its lane that is not stored, and a later run starts with it.
            if let Some((place, _)) = batch.start() {
                self.stop(place.offset);
            }
            self.lane(partition).returned.push_back(batch);
        }
        self.go_on(partition)
    }

    /// Once all answers for a halted partition have arrived, sends the returned batches again, unless the run is
    /// stopping before them.
    fn go_on(&mut self, partition: usize) -> Result {
        if self.stop_at.is_some() || !self.lane(partition).in_flight.is_empty() {
            return Ok(());
        }
        self.lane(partition).requeue();
        let number = u32::try_from(partition).unwrap_or(u32::MAX);
        if std::mem::take(&mut self.lane(partition).is_split) {
            self.regroup(number)?;
        }
        match &self.link {
            Link::Batches { writer, .. } => {
                writer.resume(number).map_err(|error| session::failure(&error).into())
            }
            Link::Puts(_) | Link::Dry => Ok(()),
        }
    }
}
