//! The plan of a reset of offsets.

use prkdb_client::wire::{PlanOffsetResetReply, PlannedOffset};
use serde::Serialize;

use super::{
    Listing,
    cell::{Cell, Column, Kind},
};

pub const SCHEMA: &str = "prkdb.reset-offset/1";

pub const PLAN: Listing = Listing {
    schema: SCHEMA,
    columns: &[
        Column::new("COLLECTION", "collection", Kind::Text),
        Column::new("PARTITION", "partition", Kind::Number),
        Column::new("CURRENT", "current", Kind::Number),
        Column::new("NEW", "new", Kind::Number),
        Column::new("DELTA", "delta", Kind::Number),
        Column::new("LAG-BEFORE", "lag_before", Kind::Number),
        Column::new("LAG-AFTER", "lag_after", Kind::Number),
        Column::new("LOG-START", "log_start", Kind::Number),
        Column::new("LOG-END", "log_end", Kind::Number),
        Column::new("NOTE", "note", Kind::Text),
        Column::new("GROUP", "group", Kind::Text),
    ],
    empty: "(no partitions)",
};

/// A plan, and whether it was carried out.
#[derive(Debug, Serialize)]
pub struct Document {
    pub schema: String,
    pub group: String,
    pub state: String,
    /// The time that `--to-datetime` or `--by-duration` means.
    pub timestamp_ms: Option<i64>,
    pub dry_run: bool,
    pub changed: bool,
    pub items: Vec<Item>,
}

/// One partition of a plan.
#[derive(Clone, Debug, Serialize)]
pub struct Item {
    pub collection: String,
    pub partition: u32,
    pub current: Option<u64>,
    pub new: Option<u64>,
    delta: Option<i64>,
    lag_before: Option<u64>,
    lag_after: Option<u64>,
    log_start: u64,
    log_end: u64,
    clamped_from: Option<u64>,
    note: Option<String>,
}

impl From<&PlannedOffset> for Item {
    fn from(planned: &PlannedOffset) -> Self {
        // Removed records do not count, and neither do offsets without a record.
        let lag = |at: u64, vacant: u64| {
            planned.log_end.saturating_sub(at.max(planned.log_start)).saturating_sub(vacant)
        };
        let delta = |(current, new): (u64, u64)| {
            i64::try_from(i128::from(new) - i128::from(current)).unwrap_or_default()
        };
        Self {
            collection: planned.collection.clone(),
            partition: planned.partition,
            current: planned.current,
            new: planned.new,
            delta: planned.current.zip(planned.new).map(delta),
            lag_before: planned.current.map(|at| lag(at, planned.vacant_before)),
            lag_after: planned.new.map(|at| lag(at, planned.vacant_after)),
            log_start: planned.log_start,
            log_end: planned.log_end,
            clamped_from: planned.clamped_from,
            note: (!planned.note.is_empty()).then(|| planned.note.clone()),
        }
    }
}

impl Item {
    pub fn row(self, group: &str) -> Vec<Cell> {
        let number = |number: Option<u64>| number.map_or(Cell::Absent, Cell::Number);
        vec![
            Cell::Text(self.collection),
            Cell::Number(self.partition.into()),
            number(self.current),
            number(self.new),
            self.delta.map_or(Cell::Absent, Cell::Signed),
            number(self.lag_before),
            number(self.lag_after),
            Cell::Number(self.log_start),
            Cell::Number(self.log_end),
            self.note.map_or(Cell::Absent, Cell::Text),
            Cell::from(group),
        ]
    }
}

impl Document {
    /// Returns the total lag before and after, which is unknown without an offset.
    pub fn lags(&self) -> (String, String) {
        let sum = |of: fn(&Item) -> Option<u64>| {
            let total = self.items.iter().filter_map(of).reduce(u64::saturating_add);
            total.map_or_else(|| "unknown".to_owned(), |total| total.to_string())
        };
        (sum(|item| item.lag_before), sum(|item| item.lag_after))
    }

    pub fn new(group: &str, planned: &PlanOffsetResetReply, dry_run: bool) -> Self {
        Self {
            schema: SCHEMA.to_owned(),
            group: group.to_owned(),
            state: planned.state.clone(),
            timestamp_ms: planned.timestamp_ms,
            dry_run,
            changed: false,
            items: planned.offsets.iter().map(Item::from).collect(),
        }
    }
}
