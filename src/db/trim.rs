//! Removes the oldest records of a partition.

use tracing::debug;

use super::{DbError, engine::Engine};
use crate::storage::{TrimPoint, sequencer::WriteRequest};

/// Trims a partition, given its first offset when the trim point was found. First deletes the keys
/// whose latest record is removed. `is_stopped` is checked between batches; an aborted trim must be
/// repeated from the start.
pub(super) fn trim(
    engine: &Engine,
    place: (u32, u32),
    (begun, point): (Option<u64>, TrimPoint),
    is_stopped: impl Fn() -> bool,
) -> Result<(), DbError> {
    let (partition, log_start) = (place.0, point.log_start);
    for step in engine.shard.trimmed_keys(place, point) {
        if is_stopped() {
            return Ok(());
        }
        if let Some(sweep) = step {
            engine.write(sweep)?;
        }
    }
    if let Some(point) = engine.shard.still_to_trim(partition, begun, point) {
        engine.write(WriteRequest::trim(partition, point, engine.clock.wall_ms()))?;
    }
    debug!(partition, log_start, "trimmed");
    Ok(())
}
