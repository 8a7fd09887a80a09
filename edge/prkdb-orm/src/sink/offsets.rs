//! The position of a sink in the collections of a node, and the decision whether the sink can resume there.
//!
//! Offsets are valid only in the history from which they were read, so a position also identifies that history. If it has
//! changed, the sink fails instead of copying again: the table may have the only copy of the records that are gone.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use prkdb_client::{ConsumerOptions, StartAt};
use prkdb_types::ErrorCode;
use serde::{Deserialize, Serialize};

use crate::error::{Result, SqlError};

/// A recovery skips at least this many offsets in each partition that may have lost records.
const RECOVERY_GAP: u64 = 100_000_000_000;

/// How often an idle sink of a compacted collection stores that it is still up to date.
const IDLE_REFRESH_MS: u64 = 60_000;

/// The state of a collection that the sink is catching up with.
#[derive(Clone, Default)]
pub(super) struct Goal {
    pub(super) collection_id: u32,
    /// The number of the cluster's last recovery, if the node reports it.
    pub(super) recovery: Option<u64>,
    /// The time of the log, if the node reports it.
    pub(super) time_ms: Option<i64>,
    /// `None` unless the collection is compacted.
    pub(super) tombstone_retention_ms: Option<u64>,
    /// Whether the records of a key may be in several partitions, which have no common order.
    pub(super) can_keys_move: bool,
    pub(super) partitions: BTreeMap<u32, Bounds>,
}

#[derive(Clone, Copy)]
pub(super) struct Bounds {
    /// The offset at which the partition began.
    pub(super) first: u64,
    pub(super) start: u64,
    pub(super) end: u64,
    /// Whether a split created the partition.
    pub(super) is_child: bool,
}

/// The offsets of one table, by the name of the collection.
pub(super) type TableOffsets = BTreeMap<String, Offsets>;

/// The position in one collection. Version 0.1.5 stored only the first two fields.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Offsets {
    collection_id: u32,
    /// The next offset of each partition. A partition that is missing here and in `unread` is read from its first offset.
    next: BTreeMap<u32, u64>,
    /// The partitions that a copy has not begun. Retention may still move their start.
    #[serde(default)]
    unread: BTreeSet<u32>,
    recovery: Option<u64>,
    /// The columns that the sink has filled.
    columns: Option<BTreeSet<String>>,
    /// The table reflects every deletion before this time of the log.
    complete_ms: Option<i64>,
    /// The table was created again. It must be filled, and any rows in it were restored by the operator.
    #[serde(default)]
    is_recreated: bool,
}

/// What happens to the rows of a table before the sink continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rows {
    Keep,
    Delete,
}

/// Adapts the stored offsets of a table to its current collections and columns, or fails if they are of another history.
pub(super) fn resume(
    stored: &mut TableOffsets,
    goals: &BTreeMap<&str, &Goal>,
    columns: &BTreeSet<String>,
) -> Result<Rows> {
    check_collections(stored, goals)?;
    let has_new_column = stored
        .values()
        .filter_map(|it| it.columns.as_ref())
        .any(|filled| !columns.is_subset(filled));
    let mut resumed = TableOffsets::new();
    for (name, goal) in goals {
        // The ID identifies a collection that was renamed.
        let mut candidates = stored.get(*name).into_iter().chain(stored.values());
        let known = candidates.find(|it| it.collection_id == goal.collection_id);
        if let Some(known) = known {
            known.check(goal).map_err(|error| error.about(format_args!("collection '{name}'")))?;
        }
        let mut offsets = match known {
            Some(known) if !has_new_column && !known.is_recreated => known.clone(),
            _ => Offsets::at_start(goal),
        };
        offsets.recovery = offsets.recovery.or(goal.recovery);
        offsets.columns = Some(columns.clone());
        if let Some(known) = known.filter(|_| is_trimmed(goals)) {
            offsets.complete_ms = known.complete_ms;
        }
        resumed.insert((*name).to_owned(), offsets);
    }
    // The rows of trimmed records cannot be copied again, so the remaining records are then written over the table.
    let is_replaced = stored.is_empty() || (has_new_column && !is_trimmed(goals));
    *stored = resumed;
    Ok(if is_replaced { Rows::Delete } else { Rows::Keep })
}

fn is_trimmed(goals: &BTreeMap<&str, &Goal>) -> bool {
    goals.values().flat_map(|goal| goal.partitions.values()).any(|it| it.start > it.first)
}

/// Fails if the table has rows of a collection that the sink no longer reads.
fn check_collections(stored: &TableOffsets, goals: &BTreeMap<&str, &Goal>) -> Result<()> {
    for (name, offsets) in stored {
        if goals.values().any(|goal| goal.collection_id == offsets.collection_id) {
            continue;
        }
        let message = if goals.contains_key(name.as_str()) {
            format!(
                "collection '{name}' was dropped or renamed, and another collection has its name"
            )
        } else if offsets.columns.is_none() && goals.keys().all(|it| stored.contains_key(*it)) {
            // Version 0.1.5 accepted this change, so upgrading the program must not stop the sink.
            tracing::warn!("a sink's table may still have rows of collection '{name}'");
            continue;
        } else {
            format!("it has rows of collection '{name}', which the sink no longer reads")
        };
        return Err(SqlError::new(ErrorCode::IdentityMismatch, message));
    }
    Ok(())
}

impl Offsets {
    /// Returns the position at which a copy begins.
    fn at_start(goal: &Goal) -> Self {
        let mut offsets = Self {
            collection_id: goal.collection_id,
            complete_ms: goal.time_ms,
            ..Self::default()
        };
        for (&partition, bounds) in &goal.partitions {
            // The first records of a child may delete keys that the copy reads from the parent.
            if bounds.is_child || bounds.start >= bounds.end {
                offsets.next.insert(partition, bounds.start);
            } else {
                offsets.unread.insert(partition);
            }
        }
        offsets
    }

    /// Makes the sink fill all columns again.
    pub(super) fn forget_columns(&mut self) {
        self.columns = Some(BTreeSet::new());
    }

    /// Returns the next offset of a partition; `None` if it is read from its oldest record.
    fn next(&self, partition: u32, bounds: &Bounds) -> Option<u64> {
        let first = (!self.unread.contains(&partition)).then_some(bounds.first);
        self.next.get(&partition).copied().or(first)
    }

    /// Fails if the collection has lost records that the sink has read, or has removed records that it has not read.
    fn check(&self, goal: &Goal) -> Result<()> {
        if self.is_before_recovery(goal) {
            let message = "the cluster was recovered without a quorum, so the table may have rows of lost writes";
            return Err(SqlError::new(ErrorCode::IdentityMismatch, message));
        }
        for (&partition, bounds @ &Bounds { start, end, .. }) in &goal.partitions {
            let message = match self.next(partition, bounds) {
                Some(next) if next < start => format!(
                    "offsets {next} to {} of partition {partition} were removed before the sink read them",
                    start - 1
                ),
                Some(next) if next > end && next > bounds.first => format!(
                    "partition {partition} ends at offset {end}, but the sink has read up to offset {next}"
                ),
                _ => continue,
            };
            return Err(SqlError::new(ErrorCode::OffsetOutOfRange, message));
        }
        Ok(())
    }

    fn is_before_recovery(&self, goal: &Goal) -> bool {
        let is_before_gap = |(partition, next): (&u32, &u64)| {
            goal.partitions
                .get(partition)
                .is_some_and(|it| it.end.saturating_sub(*next) >= RECOVERY_GAP)
        };
        match self.recovery {
            Some(known) => goal.recovery > Some(known),
            None => goal.recovery > Some(0) && self.next.iter().any(is_before_gap),
        }
    }

    /// Returns the records between this position and the goal.
    pub(super) fn rest(&self, goal: &Goal) -> ConsumerOptions {
        let mut options = ConsumerOptions::default();
        for (&partition, bounds) in &goal.partitions {
            let next = self.next(partition, bounds);
            if next < Some(bounds.end) {
                options
                    .partitions
                    .insert(partition, next.map_or(StartAt::Earliest, StartAt::Offset));
                options.until.insert(partition, bounds.end);
            }
        }
        options
    }

    /// Returns whether there is nothing to read or to store.
    pub(super) fn has_reached(&self, goal: &Goal) -> bool {
        let is_due = goal.tombstone_retention_ms.is_some() && self.lag_ms(goal) > IDLE_REFRESH_MS;
        !is_due && self.rest(goal).until.is_empty()
    }

    fn lag_ms(&self, goal: &Goal) -> u64 {
        let times = goal.time_ms.zip(self.complete_ms);
        times.and_then(|(now, then)| now.saturating_sub(then).try_into().ok()).unwrap_or(0)
    }

    /// Advances to the end of `read`. Fails if compaction may have removed a tombstone just before these offsets.
    pub(super) fn pass(&mut self, goal: &Goal, partition: u32, read: Range<u64>) -> Result<()> {
        let next = goal.partitions.get(&partition).and_then(|it| self.next(partition, it));
        let is_late = goal.tombstone_retention_ms.is_some_and(|ms| self.lag_ms(goal) > ms);
        if is_late && next.is_some_and(|next| next < read.start) {
            let message = format!(
                "the sink is further behind than the tombstone retention, and compaction may have removed deletions from partition {partition}"
            );
            return Err(SqlError::new(ErrorCode::OffsetOutOfRange, message));
        }
        self.unread.remove(&partition);
        self.next.insert(partition, read.end);
        Ok(())
    }

    /// Advances to the goal after its last record was read. Compaction may have removed the records at the end.
    pub(super) fn finish(&mut self, goal: &Goal) -> Result<()> {
        for (partition, end) in self.rest(goal).until {
            self.pass(goal, partition, end..end)?;
        }
        self.complete_ms = goal.time_ms;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_VERSION_0_1_5: &str = r#"{"orders":{"collection_id":7,"next":{"0":5}}}"#;

    fn goal(Range { start, end }: Range<u64>) -> Goal {
        let partitions = [(0, Bounds { first: 0, start, end, is_child: false })].into();
        Goal {
            collection_id: 7,
            recovery: Some(0),
            time_ms: Some(0),
            partitions,
            ..Goal::default()
        }
    }

    fn resumed(stored: &mut TableOffsets, goal: &Goal, columns: &str) -> Result<Rows, ErrorCode> {
        let columns = columns.split(' ').map(str::to_owned).collect();
        resume(stored, &[("orders", goal)].into(), &columns).map_err(|error| error.code())
    }

    fn caught_up(goal: &Goal) -> TableOffsets {
        let mut stored = TableOffsets::new();
        assert_eq!(resumed(&mut stored, goal, "id"), Ok(Rows::Delete));
        stored.get_mut("orders").unwrap().finish(goal).unwrap();
        stored
    }

    #[test]
    fn position_is_refused_after_a_recovery() {
        let recovered = Goal { recovery: Some(1), ..goal(0..2 * RECOVERY_GAP) };
        for mut stored in [caught_up(&goal(0..5)), serde_json::from_str(OF_VERSION_0_1_5).unwrap()]
        {
            assert_eq!(resumed(&mut stored, &recovered, "id"), Err(ErrorCode::IdentityMismatch));
        }
    }

    #[test]
    fn position_stays_valid_when_an_upgrade_reveals_an_earlier_recovery() {
        let upgraded = Goal { recovery: Some(1), ..goal(2..9) };
        let of_old_node = caught_up(&Goal { recovery: None, ..goal(0..5) });
        for mut stored in [of_old_node, serde_json::from_str(OF_VERSION_0_1_5).unwrap()] {
            assert_eq!(resumed(&mut stored, &upgraded, "id"), Ok(Rows::Keep));
            assert_eq!(stored["orders"].rest(&upgraded).partitions[&0], StartAt::Offset(5));
        }
    }

    #[test]
    fn position_is_refused_outside_the_log() {
        for (before, now) in [(0..0, 2..3), (0..5, 6..9), (0..5, 0..4)] {
            let outcome = resumed(&mut caught_up(&goal(before)), &goal(now), "id");
            assert_eq!(outcome, Err(ErrorCode::OffsetOutOfRange));
        }
    }

    #[test]
    fn new_column_restarts_the_copy_and_keeps_the_rows_of_trimmed_records() {
        for (now, rows) in [(goal(0..5), Rows::Delete), (goal(3..5), Rows::Keep)] {
            let mut stored = caught_up(&goal(0..5));
            assert_eq!(resumed(&mut stored, &now, "id country"), Ok(rows));
            assert_eq!(stored["orders"].rest(&now).partitions[&0], StartAt::Earliest);
        }
    }

    #[test]
    fn compacted_offsets_are_refused_only_after_the_tombstone_retention() {
        for (time_ms, offset, is_safe) in [(1000, 7, true), (1001, 5, true), (1001, 7, false)] {
            let now =
                Goal { time_ms: Some(time_ms), tombstone_retention_ms: Some(1000), ..goal(0..9) };
            let mut offsets = caught_up(&goal(0..5)).remove("orders").unwrap();
            assert_eq!(offsets.pass(&now, 0, offset..offset + 1).is_ok(), is_safe);
        }
    }
}
