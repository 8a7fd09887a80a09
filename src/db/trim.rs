//! Removes the oldest records of a partition.

use prkdb_types::headers::Operation;
use tracing::debug;

use super::{DbError, engine::Engine};
use crate::storage::{TrimPoint, sequencer::WriteRequest};

/// Keys, and bytes of keys, that get their tombstones in one batch.
pub(super) const KEYS_AT_ONCE: usize = 1000;
pub(super) const BYTES_AT_ONCE: usize = 256 << 10;
/// Number of keys that one step examines.
const EXAMINED_AT_ONCE: usize = 20_000;

/// Trims a partition, given its first offset when the trim point was found. First deletes the keys
/// whose latest record is removed. `is_stopped` is checked between batches; an aborted trim must be
/// repeated from the start.
pub(super) fn trim(
    engine: &Engine,
    place: (u32, u32),
    (begun, point): (Option<u64>, TrimPoint),
    is_stopped: impl Fn() -> bool,
) -> Result<(), DbError> {
    let log_start = point.log_start;
    let (partition, collection) = place;
    let mut after: Option<Vec<u8>> = None;
    loop {
        let at_once = (EXAMINED_AT_ONCE, KEYS_AT_ONCE, BYTES_AT_ONCE);
        let (found, last) = engine.shard.keys_before(place, log_start, after.as_deref(), at_once);
        if !found.keys.is_empty() {
            let (keys, reason) = (found.keys, Operation::Trimmed);
            engine.write(WriteRequest::Sweep { partition, collection, keys, reason })?;
        }
        let Some(last) = last else { break };
        if is_stopped() {
            return Ok(());
        }
        after = Some(last);
    }
    if let Some(point) = engine.shard.still_to_trim(partition, begun, point) {
        engine.write(WriteRequest::trim(partition, point, engine.clock.wall_ms()))?;
    }
    debug!(partition, log_start, "trimmed");
    Ok(())
}
