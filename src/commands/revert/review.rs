//! Reads the log a third time, for what a user needs to review a plan: its rows, its writers and its sources.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_documents::failure::Result;

use super::{
    history::{Action, Lifetime, NO_VALUE},
    plan::Plan,
    store::Store,
};
use crate::support::{log::Entry, output::escape_bytes, writer::Writer};

/// The largest number of writers or keys that a message lists.
pub(super) const LISTED_MAX: usize = 10;

/// The number and the timestamps of some records.
#[derive(Clone, Copy, Debug)]
pub(super) struct Records {
    pub(super) count: u64,
    pub(super) first_ms: i64,
    pub(super) last_ms: i64,
}

/// The records of the first few writers.
#[derive(Debug, Default)]
pub(super) struct Writers {
    /// `None` stands for all records without a writer.
    pub(super) listed: BTreeMap<Option<Writer>, Records>,
    /// The number of records of further writers.
    pub(super) others: u64,
}

impl Writers {
    fn add(&mut self, entry: &Entry<'_>) {
        if self.listed.len() == LISTED_MAX && !self.listed.contains_key(&entry.writer) {
            self.others += 1;
            return;
        }
        let ms = entry.timestamp_ms;
        let it = self.listed.entry(entry.writer).or_insert(Records {
            count: 0,
            first_ms: ms,
            last_ms: ms,
        });
        *it = Records {
            count: it.count + 1,
            first_ms: it.first_ms.min(ms),
            last_ms: it.last_ms.max(ms),
        };
    }
}

/// The first few keys that keep a later write, each with the writer of that record.
#[derive(Debug, Default)]
pub(super) struct KeptKeys(pub(super) BTreeMap<usize, (String, Option<Writer>)>);

impl KeptKeys {
    pub(super) fn add(&mut self, index: usize, entry: &Entry<'_>) {
        if self.0.len() < LISTED_MAX || self.0.contains_key(&index) {
            self.0.insert(index, (escape_bytes(entry.key), entry.writer));
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Review {
    pub(super) selected: Writers,
    /// The writers of the values that are restored.
    pub(super) sources: Writers,
    /// The writers of the earlier values that a selected record has only written again.
    pub(super) unchanged: Writers,
    /// The writers of the unselected records after the first selected record of a `repeated` key.
    pub(super) repeaters: Writers,
    pub(super) kept: KeptKeys,
    /// The number of restored keys that a selected record has deleted.
    pub(super) undeleted: u64,
    /// An earlier value does not state its time to live, so the default of its time applied to it.
    pub(super) has_default_lifetime: bool,
}

impl Review {
    /// Passes one record of each key to `row`, with the action. A key whose record has vanished becomes `unknown`.
    pub(super) async fn of(
        store: &impl Store,
        plan: &mut Plan,
        mut row: impl FnMut(&Entry<'_>, Action) -> Result,
    ) -> Result<Self> {
        let mut review = Self::default();
        let mut is_seen = vec![false; plan.keys.len()];
        let mut repeated = BTreeSet::new();
        let spans = plan.spans(store).await?;
        let visit = |entry: &Entry<'_>| {
            let is_selected = plan.selection.matches(entry);
            if is_selected {
                review.selected.add(entry);
            }
            let Some(index) = plan.index_of(entry.key) else { return Ok(()) };
            let Some(key) = plan.keys.get(index) else { return Ok(()) };
            if is_selected && plan.action(key) == Action::Repeated {
                repeated.insert(u32::try_from(index).unwrap_or(u32::MAX));
            } else if !is_selected
                && entry.operation.is_none()
                && u32::try_from(index).is_ok_and(|it| repeated.contains(&it))
            {
                review.repeaters.add(entry);
            }
            if key
                .history
                .earlier
                .is_some_and(|it| it.offset == entry.offset && it.value != NO_VALUE)
            {
                let is_written_again =
                    plan.action(key) == Action::Unchanged && key.history.needs_scan();
                if is_written_again {
                    review.unchanged.add(entry);
                }
                let is_needed = is_written_again
                    || matches!(plan.action(key), Action::Restore | Action::Expiring);
                review.has_default_lifetime |=
                    is_needed && Lifetime::from(entry.ttl) == Lifetime::Default;
            }
            let Some(action) = plan.action_at(index, entry) else { return Ok(()) };
            is_seen.get_mut(index).into_iter().for_each(|it| *it = true);
            if action == Action::Kept {
                review.kept.add(index, entry);
            } else if action == Action::Restore {
                review.sources.add(entry);
                let is_deleted = key.history.newest.is_some_and(|it| it.value == NO_VALUE);
                review.undeleted += u64::from(is_deleted);
            }
            row(entry, action)
        };
        store.read(&spans, Some("planning"), visit).await?;
        for (index, _) in is_seen.iter().enumerate().filter(|(_, is_seen)| !**is_seen) {
            plan.set_outcome(index, Action::Unknown);
        }
        Ok(review)
    }
}
