//! Converts between the state of a pipeline and a checkpoint.

use prkdb_documents::failure::{Failure, Result, Stop};

use super::{
    checkpoint::{LaneState, Rejected, State},
    fingerprint::Input,
    link::Link,
    pipeline::Pipeline,
    read::InputPosition,
    rejects::Rejects,
};

/// Why records beyond a checkpoint may be stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// The run goes on sending.
    #[default]
    Running,
    /// An earlier run was killed, or has lost responses.
    Inherited,
    /// The run has ended, so only its unanswered batches may be stored.
    Ended,
}

impl Pipeline<'_> {
    /// Writes the checkpoint of a run that sends nothing more.
    pub(super) fn last_checkpoint(&mut self) -> Result {
        if self.doubt == Doubt::Running {
            self.doubt = Doubt::Ended;
        }
        self.checkpoint()
    }
}

/// Positions up to which an earlier run has sent records of single partitions, beyond the first record that is read
/// again. If the input was changed before such a position so that no record begins or ends there, records could be
/// lost or stored twice.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// The positions, in descending order.
    offsets: Vec<u64>,
}

impl Marks {
    fn of(state: &State) -> Self {
        let lanes = state.producer.lanes.iter().map(|lane| lane.byte_offset);
        let mut offsets: Vec<u64> = lanes.filter(|offset| *offset > state.byte_offset).collect();
        offsets.sort_unstable_by(|one, other| other.cmp(one));
        offsets.dedup();
        Self { offsets }
    }

    /// Checks the position of a record.
    ///
    /// # Errors
    /// 7.
    pub(crate) fn pass(&mut self, start: InputPosition, end: InputPosition) -> Result {
        while let Some(mark) = self.offsets.last().copied().filter(|mark| *mark <= end.offset) {
            if mark != start.offset && mark != end.offset {
                return Err(moved(mark));
            }
            self.offsets.pop();
        }
        Ok(())
    }

    /// Checks the end of the input.
    ///
    /// # Errors
    /// 7.
    pub(crate) fn end(&self) -> Result {
        self.offsets.last().map_or(Ok(()), |mark| Err(moved(*mark)))
    }
}

fn moved(mark: u64) -> Stop {
    let message = format!(
        "checkpoint: records before byte {mark} of the input are stored already, and have moved; \
         a corrected record must keep its length"
    );
    Failure::checkpoint_mismatch(message).into()
}

/// Sets a pipeline to the state of an earlier run.
pub(crate) fn restore(pipeline: &mut Pipeline<'_>, state: &State) {
    for lane in &state.producer.lanes {
        let index = usize::try_from(lane.partition).unwrap_or(usize::MAX);
        if let Some(mine) = pipeline.lanes.get_mut(index) {
            mine.sequence = lane.sequence;
            mine.done_to = lane.byte_offset;
            mine.offsets = lane.offsets;
        }
    }
    pipeline.doubt = if state.producer.is_settled { Doubt::Running } else { Doubt::Inherited };
    pipeline.marks = Marks::of(state);
    pipeline.keyless_lanes = state.target.partitions;
    pipeline.read_to = state.place();
    pipeline.sticky = state.producer.sticky;
    pipeline.rejected_to = state.rejects.byte_offset;
    pipeline.tally.written = state.put;
    pipeline.tally.deletions = state.deletions;
    pipeline.tally.rejected = state.rejected;
    pipeline.tally.bytes = state.bytes;
}

/// Returns the state for a checkpoint.
///
/// # Errors
/// 13.
pub(crate) fn snapshot(
    pipeline: &Pipeline<'_>,
    rejects: &mut Option<Rejects>,
    input: &Input,
    state: State,
) -> Result<State> {
    let read_to = pipeline.read_to;
    let (mut first, mut sticky) = (read_to, pipeline.sticky);
    let mut lanes = Vec::with_capacity(pipeline.lanes.len());
    for (partition, lane) in pipeline.lanes.iter().enumerate() {
        let unanswered = lane.first_unanswered();
        if let Some((place, before)) = unanswered.filter(|(place, _)| place.offset < first.offset) {
            (first, sticky) = (place, before);
        }
        let place = unanswered.map(|(place, _)| place);
        lanes.push(LaneState {
            partition: u32::try_from(partition).unwrap_or(u32::MAX),
            // A resumed lane without new records keeps the position of the earlier run.
            byte_offset: place.map_or(read_to.offset.max(lane.done_to), |place| place.offset),
            sequence: lane.sequence,
            offsets: lane.offsets,
        });
    }
    let (bytes, reasons_bytes) = match rejects {
        Some(rejects) => rejects.sync()?,
        None => (0, 0),
    };
    let mut next = State {
        fingerprint: input.fingerprint(first.offset)?,
        byte_offset: first.offset,
        record: first.record,
        line: first.line,
        put: pipeline.tally.written,
        deletions: pipeline.tally.deletions,
        bytes: pipeline.tally.bytes,
        ..state
    };
    // A record that ends the run is read again and counted then, so only earlier rejected records are counted here.
    if !pipeline.options.stops_at_error {
        next.rejected = pipeline.tally.rejected;
        next.rejects = Rejected {
            byte_offset: read_to.offset.max(pipeline.rejected_to),
            bytes,
            reasons_bytes,
        };
    }
    next.producer.id = pipeline.producer_id();
    next.producer.is_settled = pipeline.doubt == Doubt::Ended && pipeline.unanswered() == 0;
    next.producer.sticky = sticky;
    next.producer.lanes = lanes;
    if let Link::Batches { partitions, .. } = &pipeline.link {
        next.producer.ranges =
            partitions.range_starts().map(|(key, number)| (hex::encode(key), number)).collect();
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passed(offsets: &[u64], records: &[(u64, u64)]) -> Result {
        let mut marks = Marks { offsets: offsets.to_vec() };
        let place = |offset| InputPosition { offset, ..InputPosition::default() };
        for (start, end) in records {
            marks.pass(place(*start), place(*end))?;
        }
        marks.end()
    }

    #[test]
    fn records_that_are_stored_must_be_where_they_were() {
        // There is a comment between the last two.
        let records = [(10, 20), (20, 30), (35, 40)];
        for good in [&[][..], &[20], &[35], &[40, 30, 20]] {
            assert!(passed(good, &records).is_ok(), "{good:?}");
        }
        for moved in [21, 29, 33, 41] {
            assert!(passed(&[moved], &records).is_err(), "{moved}");
        }
    }
}
