//! Compares the collection with the file, and decides the action for each key. The dry run and the load share this plan.

use bytes::Bytes;
use prkdb_client::{Row, Scan, wire};
use prkdb_documents::failure::{Failure, Result};

use super::{args::Rules, contents::Contents, input::Input, refusal};
use crate::support::{
    conditional::{Remote, Target, readable_state},
    keys::Keys,
    log::State,
    progress::Progress,
};

/// The number of rows, and the size of their values, that are compared together.
const GROUP_ROWS: usize = 256;
const GROUP_BYTES: usize = 1 << 20;

/// What happens to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Insert,
    Update,
    Delete,
    Unchanged,
    /// It has a time to live, and is not in the file.
    Kept,
    /// It has a time to live, and is in the file.
    Expiring,
    /// Another client has written it since the command began.
    Changed,
}

impl Action {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Insert => "insert",
            Self::Update => "update",
            Self::Delete => "delete",
            Self::Unchanged => "unchanged",
            Self::Kept => "kept",
            Self::Expiring => "expiring",
            Self::Changed => "changed",
        }
    }

    /// Decides a stored key. `is_equal` is `None` if the file does not have the key. `before` is the state when the command began.
    fn of(row: &Row, is_equal: Option<bool>, before: &State) -> Self {
        let end = before.bounds.get(row.partition as usize).map_or(0, |bounds| bounds.end);
        match is_equal {
            Some(_) if row.expires_at_ms.is_some() => Self::Expiring,
            None if row.expires_at_ms.is_some() => Self::Kept,
            Some(true) => Self::Unchanged,
            _ if row.version >= end => Self::Changed,
            Some(false) => Self::Update,
            None => Self::Delete,
        }
    }
}

/// The number of keys for each action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts([u64; 7]);

impl Counts {
    pub(super) fn of(&self, action: Action) -> u64 {
        self.0.get(action as usize).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, action: Action, keys: u64) {
        self.0.get_mut(action as usize).into_iter().for_each(|count| *count += keys);
    }

    pub(super) fn puts(&self) -> u64 {
        self.of(Action::Insert) + self.of(Action::Update)
    }

    pub(super) fn writes(&self) -> u64 {
        self.puts() + self.of(Action::Delete)
    }
}

/// A collection whose keys can be read.
pub(super) trait Collection: Target {
    /// Passes all keys with a prefix to `visit`, in order. The progress bar expects `expected` keys, and is hidden without them.
    async fn scan(
        &self,
        prefix: &[u8],
        expected: Option<u64>,
        visit: impl FnMut(&[Row]) -> Result,
    ) -> Result;
}

impl Collection for Remote<'_> {
    async fn scan(
        &self,
        prefix: &[u8],
        expected: Option<u64>,
        mut visit: impl FnMut(&[Row]) -> Result,
    ) -> Result {
        let is_shown = self.session.stderr.has_progress && expected.is_some();
        let progress = Progress::of_task(is_shown, "comparing keys", expected.unwrap_or(0));
        let scan = Scan::new(self.name).prefix(prefix.to_vec());
        let mut keys = Keys::open(self.session, &self.client, scan).await?;
        let (mut rows, mut bytes) = (Vec::with_capacity(GROUP_ROWS), 0);
        while let Some(row) = keys.next().await? {
            bytes += row.value.len();
            rows.push(row);
            if rows.len() == GROUP_ROWS || bytes >= GROUP_BYTES {
                visit(&rows)?;
                progress.advance(rows.len() as u64);
                rows.clear();
                bytes = 0;
                // A signal is noticed only when this task yields.
                tokio::task::coop::consume_budget().await;
            }
        }
        progress.advance(rows.len() as u64);
        visit(&rows)
    }
}

/// Receives the stored keys that are not unchanged.
pub(super) type Listener<'a> = &'a mut dyn FnMut(&[u8], Action) -> Result;

/// The differences between the file and the collection.
pub(super) struct Plan {
    /// The collection when the command began.
    pub(super) before: State,
    /// It has the conditions of the puts.
    pub(super) contents: Contents,
    /// The keys to delete, with their versions.
    pub(super) deletions: Vec<(Box<[u8]>, u64)>,
    pub(super) counts: Counts,
    pub(super) first_expiring: Option<Bytes>,
    pub(super) first_changed: Option<Bytes>,
}

impl Plan {
    /// Reads the file, and then the collection. It writes nothing.
    ///
    /// # Errors
    /// 1 if the file is invalid, 7 if the collection is not suitable or is altered meanwhile.
    pub(super) async fn make(
        collection: &impl Collection,
        input: &impl Input,
        rules: &Rules,
        limits: &wire::Limits,
        mut listener: Option<Listener<'_>>,
    ) -> Result<Self> {
        let before = readable_state(collection, Failure::unsuitable).await?;
        refusal::check_collection(&before, rules)?;
        let mut plan = Self {
            before,
            contents: Contents::read(input, rules, limits).await?,
            deletions: Vec::new(),
            counts: Counts::default(),
            first_expiring: None,
            first_changed: None,
        };
        let file_keys = plan.contents.len();
        let mut stored_file_keys = 0;
        // A progress bar would mix with the listed keys.
        let expected = listener.is_none().then_some(file_keys);
        let mut pairs = Vec::new();
        let visit = |rows: &[Row]| {
            // The lookups have a loop of their own, so that the processor can overlap their cache misses.
            pairs.extend(rows.iter().map(|row| plan.contents.pair(&row.key, &row.value)));
            for (row, pair) in rows.iter().zip(pairs.drain(..)) {
                let wanted = plan.contents.get_mut(pair.key);
                let is_equal = wanted.as_ref().map(|wanted| wanted.value == pair.value);
                let action = Action::of(row, is_equal, &plan.before);
                if let Some(wanted) = wanted {
                    wanted.set_replaced((action == Action::Update).then_some(row.version));
                    stored_file_keys += 1;
                }
                plan.add(row, action);
                if let Some(listener) = listener.as_mut().filter(|_| action != Action::Unchanged) {
                    listener(&row.key, action)?;
                }
            }
            Ok(())
        };
        collection.scan(&rules.prefix, expected, visit).await?;
        plan.counts.add(Action::Insert, file_keys - stored_file_keys);
        refusal::check_definition(&plan.before, &collection.state().await?)?;
        input.check_unchanged()?;
        Ok(plan)
    }

    fn add(&mut self, row: &Row, action: Action) {
        self.counts.add(action, 1);
        match action {
            // A slice would keep its whole page in memory.
            Action::Delete => self.deletions.push((row.key.as_ref().into(), row.version)),
            Action::Expiring => _ = self.first_expiring.get_or_insert_with(|| row.key.clone()),
            Action::Changed => _ = self.first_changed.get_or_insert_with(|| row.key.clone()),
            _ => {}
        }
    }
}
