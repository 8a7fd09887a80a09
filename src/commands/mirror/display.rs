//! Prints the plans and the messages of `mirror`.

use std::cell::RefCell;

use prkdb_client::wire;
use prkdb_documents::{
    collections::{retention_cell, wire_name},
    failure::{Failure, Result},
};
use prkdb_mirror::{
    Observer,
    plan::{Plan, Step},
};

use crate::support::{
    output::{Cell, Column, Kind, Listing, Output},
    progress::Progress,
    session::Session,
    stderr::Stderr,
};

const PLAN: Listing = Listing {
    schema: "prkdb.mirror-plan/1",
    columns: &[
        Column::new("KIND", "kind", Kind::Text),
        Column::new("NAME", "name", Kind::Text),
        Column::new("ACTION", "action", Kind::Text),
        Column::new("LAG", "lag", Kind::Number),
        Column::new("DETAILS", "details", Kind::Text),
        // Shown by default only in a plan that has this time.
        Column::new("SYNCED", "synced", Kind::Time),
    ],
    empty: "(nothing to do)",
};

pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn settings_text(collection: &wire::Collection) -> String {
    let settings = collection.settings.unwrap_or_default();
    let mut parts = vec![
        counted(settings.partitions.into(), "partition"),
        format!("cleanup {}", wire_name(settings.cleanup().as_str_name())),
    ];
    if let Cell::Text(retention) = retention_cell(&settings) {
        parts.push(format!("retention {retention}"));
    }
    parts.push(
        if settings.key_index() == wire::KeyIndex::On { "key index" } else { "no key index" }
            .to_owned(),
    );
    parts.join(", ")
}

fn row(step: &Step) -> Vec<Cell> {
    let details = step.collection.as_ref().map_or_else(|| step.detail.clone(), settings_text);
    vec![
        Cell::from(if step.is_group { "group" } else { "topic" }),
        Cell::from(step.name.as_str()),
        Cell::from(step.action.name()),
        step.lag.map_or(Cell::Absent, Cell::Number),
        if details.is_empty() { Cell::Absent } else { Cell::Text(details) },
        step.synced_ms.map_or(Cell::Absent, Cell::Time),
    ]
}

pub(super) fn print(session: &Session, output: &mut Output, plan: &Plan) -> Result {
    let shown =
        PLAN.columns.len() - usize::from(plan.steps.iter().all(|step| step.synced_ms.is_none()));
    output.list_first(PLAN, shown, plan.steps.iter().map(row).collect(), &session.stderr)?;
    output.flush()?;
    plan.warnings.iter().for_each(|warning| session.stderr.warning(warning));
    Ok(())
}

/// Prints an error after which the command continues.
pub(super) fn failed(stderr: Stderr, failure: &Failure) {
    stderr.item_failed(&failure.message());
    if let Some(hint) = failure.hint_text() {
        stderr.hint(&hint);
    }
}

/// Prints what happens during a copy.
pub(super) struct Terminal {
    stderr: Stderr,
    /// The bar of the first copy, and its position.
    bar: RefCell<Option<(Progress, u64)>>,
}

impl Terminal {
    pub(super) fn new(stderr: Stderr) -> Self {
        Self { stderr, bar: RefCell::default() }
    }

    /// Removes the bar, so that a line does not mix with it. The next progress draws it again.
    pub(super) fn end_progress(&self) {
        self.bar.take();
    }
}

impl Observer for Terminal {
    fn warning(&self, message: &str) {
        self.end_progress();
        self.stderr.warning(message);
    }

    fn failed(&self, failure: &Failure) {
        self.end_progress();
        failed(self.stderr, failure);
    }

    fn notice(&self, message: &str) {
        self.end_progress();
        self.stderr.notice(message);
    }

    fn progress(&self, copied: u64, total: u64) {
        if copied >= total {
            return self.end_progress();
        }
        let mut bar = self.bar.borrow_mut();
        let (bar, position) = bar.get_or_insert_with(|| {
            (Progress::of_task(self.stderr.has_progress, "first copy", total), 0)
        });
        bar.advance(copied - std::mem::replace(position, copied));
    }
}
