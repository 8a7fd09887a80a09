//! Reads the log to find the selected keys and their histories. It keeps hashes and offsets, but no keys or values.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, Range},
};

use prkdb_client::wire;
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::{ErrorCode, headers::Ttl};

use super::{
    beginnings::Beginnings,
    history::{Action, Allowances, Context, History, NO_VALUE, Version},
    review::LISTED_MAX,
    store::Store,
};
use crate::{
    lock,
    support::{
        conditional,
        digest::{DigestMap, Digests, KeyDigest},
        log::{Entry, Holes, Span, State},
        output::{Cell, TimeStyle, UnitStyle},
        writer::Writer,
    },
};

/// The largest number of keys that one revert may select (revert-keys).
const KEYS_MAX: usize = 10_000_000;

/// The version of a collection that was never changed.
pub(super) const FIRST_VERSION: u64 = 1;

/// The records to revert.
#[derive(Clone, Debug, Default)]
pub(super) struct Selection {
    /// Empty for any writer.
    pub(super) writers: BTreeSet<Writer>,
    /// The timestamps.
    pub(super) between: Option<Range<i64>>,
    pub(super) prefix: Vec<u8>,
}

impl Selection {
    pub(super) fn matches(&self, entry: &Entry<'_>) -> bool {
        entry.operation.is_none()
            && (self.writers.is_empty() || self.writer_of(entry).is_some())
            && self.between.as_ref().is_none_or(|times| times.contains(&entry.timestamp_ms))
            && entry.key.starts_with(&self.prefix)
    }

    /// Returns the writer of a record, if it is one of the selected writers.
    pub(super) fn writer_of(&self, entry: &Entry<'_>) -> Option<Writer> {
        entry.writer.filter(|writer| self.writers.contains(writer))
    }
}

/// Returns why the settings of a collection do not allow a revert.
pub(crate) fn obstacle(
    settings: wire::CollectionSettings,
    has_client_partitioner: bool,
) -> Option<Failure> {
    let copy = "restore its earlier state as another collection, with prkdb archive restore --collection or prkdb backup \
                restore --collection";
    let (why, hint) = if settings.key_index() == wire::KeyIndex::Off {
        ("it has no key index", copy)
    } else if has_client_partitioner {
        ("its producers choose the partitions of its keys", copy)
    } else if settings.retention_bytes > 0 {
        (
            "it has a retention by size, so the new records could make it delete other keys",
            "remove the retention with prkdb collection alter NAME --retention none, and set it again afterwards",
        )
    } else {
        return None;
    };
    Some(Failure::revert_refused(why).hint(hint))
}

/// Returns for how long compaction keeps the earlier values of new records; 0 if that is not certain. The lag of an altered
/// collection may have been raised after values were removed.
pub(crate) fn certain_lag_ms(collection: &wire::Collection) -> u64 {
    let is_unaltered =
        collection.version == FIRST_VERSION || prkdb_storage::bug!(RevertTrustsAlteredLag);
    collection.compaction.filter(|_| is_unaltered).and_then(|it| it.lag_ms).unwrap_or(0)
}

/// A selected key.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Key {
    pub(super) history: History,
    /// The partition that has the key now.
    partition: u32,
    /// What has happened to the key. It replaces the decision.
    pub(super) outcome: Option<Action>,
}

/// The number of keys for each action.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts([u64; 8]);

impl Counts {
    pub(super) fn of(&self, action: Action) -> u64 {
        self.0.get(action as usize).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, action: Action) {
        self.0.get_mut(action as usize).into_iter().for_each(|count| *count += 1);
    }

    pub(super) fn writes(&self) -> u64 {
        self.of(Action::Restore) + self.of(Action::Delete)
    }

    pub(super) fn refused(&self) -> u64 {
        Action::REFUSED.into_iter().map(|action| self.of(action)).sum()
    }
}

/// Why a plan may not cover all selected records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Incomplete {
    /// Some selected records have no key, so nothing can replace them.
    Keyless,
    /// Selected records may have been in a hole of this partition.
    Hole(u32),
}

/// The selected keys, and what the log shows about them.
pub(super) struct Plan {
    pub(super) selection: Selection,
    pub(super) allowances: Allowances,
    /// The collection when the plan was made.
    pub(super) state: State,
    pub(super) incomplete: Option<Incomplete>,
    pub(super) keys: Vec<Key>,
    /// For each partition, the offset up to which the histories are complete.
    pub(super) ends: Vec<u64>,
    /// The number of all records of the first few writers that have selected records.
    pub(super) totals: BTreeMap<Writer, u64>,
    holes: Holes,
    /// Only under a retention by age without compaction: the holes after the log starts.
    later_holes: Option<Holes>,
    beginnings: Beginnings,
    digests: Digests,
    index: DigestMap<u32>,
    /// The partition for the keys from each of these on; empty if keys are hashed.
    ranges: BTreeMap<Vec<u8>, u32>,
}

/// As [`conditional::readable_state`], with the error code of a revert.
pub(super) async fn readable_state(store: &impl Store) -> Result<State> {
    conditional::readable_state(store, Failure::revert_refused).await
}

/// Returns the error for a writer that may have written correct records too.
fn needs_period(writer: Writer, (first_ms, last_ms): (i64, i64)) -> Failure {
    let [first, last, end] = [first_ms, last_ms, last_ms.saturating_add(1)]
        .map(|ms| Cell::Time(ms).text(UnitStyle::Raw, TimeStyle::Utc));
    let message = format!(
        "writer {writer} is not one run of a command, and has written from {first} to {last}"
    );
    let hint = format!(
        "select the period of its wrong records with --between; for all of them, add: --between {first} {end}"
    );
    Failure::revert_refused(message).hint(hint)
}

/// Returns the error for a collection that is no longer the one that was read.
pub(super) fn changed() -> Failure {
    Failure::revert_refused("it was altered, split, replaced or recovered while the revert ran")
        .hint("check the collection, and review a new plan with --dry-run")
}

impl Plan {
    /// Reads the collection twice: first for the selected keys, and then for all their records.
    ///
    /// # Errors
    /// 3 if nothing is selected, 7 if the collection cannot be reverted.
    pub(super) async fn make(
        store: &impl Store,
        selection: Selection,
        allowances: Allowances,
    ) -> Result<Self> {
        let state = readable_state(store).await?;
        if let Some(failure) = obstacle(state.settings(), state.collection.client_partitioner) {
            return Err(failure.into());
        }
        let mut plan = Self {
            selection,
            allowances,
            incomplete: None,
            keys: Vec::new(),
            ends: state.bounds.iter().map(|it| it.end).collect(),
            holes: Holes::new(&state),
            later_holes: None,
            beginnings: Beginnings::default(),
            totals: BTreeMap::new(),
            digests: Digests::default(),
            index: DigestMap::default(),
            ranges: state.collection.ranges.iter().map(|it| it.from.to_vec()).zip(0..).collect(),
            state,
        };
        plan.find_keys(store).await?;
        plan.read_histories(store).await?;
        plan.find_lasting_values(store).await?;
        let is_within_lag = plan.is_within_lag(store).await?;
        let now = store.state().await?;
        if !plan.state.has_same_definition(&now) {
            return Err(changed().into());
        }
        if is_within_lag {
            plan.holes = Holes::below_log_starts(&now, &plan.ends);
        }
        let cut = (0..).take(plan.ends.len()).find(|partition| !plan.is_whole(*partition));
        plan.incomplete = plan.incomplete.or(cut.map(Incomplete::Hole));
        Ok(plan)
    }

    /// Returns whether compaction cannot have reached the selected records yet. It then has removed none of their earlier values.
    async fn is_within_lag(&self, store: &impl Store) -> Result<bool> {
        let collection = &self.state.collection;
        let lag_ms = certain_lag_ms(collection);
        let first = self.beginnings.first_selected();
        // An older period may contain selected records that are removed already.
        let reach_ms = store.now_ms().saturating_sub_unsigned(lag_ms);
        let is_period_old = self.selection.between.as_ref().is_some_and(|it| it.start < reach_ms);
        if !self.state.is_compacted()
            || first.is_empty()
            || is_period_old
            || self.beginnings.are_cut()
        {
            return Ok(false);
        }
        // The other half of the lag is for the clocks of the replicas, and for the precision of the ages.
        let is_young = |age_ms| age_ms < lag_ms / 2 || prkdb_storage::bug!(RevertTrustsOldRecords);
        Ok(store.greatest_age_ms(&first).await?.is_some_and(is_young))
    }

    /// Returns whether the log proves that no selected record was in a hole of a partition.
    fn is_whole(&self, partition: u32) -> bool {
        let follows = |holes: &Holes| {
            self.beginnings.follow_hole(&self.selection, partition, holes.own_end(partition))
        };
        follows(&self.holes)
            || self.beginnings.follow_record(partition)
                && self.later_holes.as_ref().is_some_and(follows)
    }

    /// Returns the end of the last hole in the history of a partition's keys besides those of a retention by age; `None` if
    /// the retention may have removed a value only because of the selected records.
    fn later_hole_end(&self, partition: u32) -> Option<u64> {
        let later = self.later_holes.as_ref()?;
        let is_harmless = |it| self.holes.own_end(it) == 0 || self.beginnings.follow_record(it);
        later.lineage(partition).all(is_harmless).then(|| later.end(partition))
    }

    /// Returns the offsets of the plan that the log still has.
    pub(super) async fn spans(&self, store: &impl Store) -> Result<Vec<Span>> {
        let now = store.state().await?;
        if !self.state.has_same_definition(&now) {
            return Err(changed().into());
        }
        let pairs = self.state.bounds.iter().zip(now.bounds);
        Ok((0..).zip(pairs).map(|(number, (then, now))| (number, now.start..then.end)).collect())
    }

    async fn find_keys(&mut self, store: &impl Store) -> Result {
        let mut unseen = self.selection.writers.clone();
        // The first and the last timestamp of the selected writers that are not commands.
        let mut periods = BTreeMap::<Writer, (i64, i64)>::new();
        let spans = self.state.spans();
        let visit = |entry: &Entry<'_>| {
            if let Some(writer) = &entry.writer {
                unseen.remove(writer);
            }
            if !self.selection.matches(entry) {
                return Ok(());
            }
            if let Some(writer) =
                entry.writer.filter(|it| self.selection.between.is_none() && !it.is_command())
            {
                let (first, last) = periods.entry(writer).or_insert((i64::MAX, i64::MIN));
                (*first, *last) = (entry.timestamp_ms.min(*first), entry.timestamp_ms.max(*last));
            }
            self.select(entry)
        };
        store.read(&spans, Some("finding keys"), visit).await?;
        if let Some((writer, period)) = periods.into_iter().find(|(_, (first, last))| first != last)
        {
            return Err(needs_period(writer, period).into());
        }
        let missing = match unseen.first() {
            Some(writer) => format!("it has no records of writer {writer}"),
            None if self.index.is_empty() && self.incomplete.is_none() => {
                "no record is selected".to_owned()
            }
            None => return Ok(()),
        };
        let hint = "check the collection with -c, and list its writers with --list";
        Err(Failure::of(ErrorCode::KeyNotFound, missing).hint(hint).into())
    }

    fn select(&mut self, entry: &Entry<'_>) -> Result {
        if self.selection.between.is_some() && entry.timestamp_ms < self.state.collection.created_ms
        {
            let why = "--between selects a record that is older than the collection, and a restored copy does not show which \
                       records were removed from its original";
            return Err(Failure::revert_refused(why)
                .hint("select the records only by their writer; see --list")
                .into());
        }
        // With a relative time such as `--between -1h`, a second run would otherwise select and undo the first run.
        if let Some(writer) =
            entry.writer.filter(|it| it.is_revert() && self.selection.writers.is_empty())
        {
            let failure = Failure::revert_refused(format!(
                "--between selects the records of the revert {writer}"
            ));
            return Err(failure
                .hint("pass times before that revert, or also pass the writers; see --list")
                .into());
        }
        if let Some(writer) = entry.writer.filter(|_| self.totals.len() < LISTED_MAX) {
            self.totals.insert(writer, 0);
        }
        if entry.key.is_empty() {
            self.incomplete = Some(Incomplete::Keyless);
            return Ok(());
        }
        let next = u32::try_from(self.index.len()).unwrap_or(u32::MAX);
        self.index.entry(KeyDigest(self.digests.of(entry.key))).or_insert(next);
        if self.index.len() > KEYS_MAX {
            let failure = Failure::revert_refused(format!(
                "more than {KEYS_MAX} keys are selected (revert-keys)"
            ));
            return Err(failure.hint("revert the keys in parts, with --prefix").into());
        }
        Ok(())
    }

    async fn read_histories(&mut self, store: &impl Store) -> Result {
        self.keys = vec![Key::default(); self.index.len()];
        let spans = self.spans(store).await?;
        if self.state.settings().retention_ms > 0 && !self.state.is_compacted() {
            self.later_holes = Some(Holes::within(&self.state, &spans));
        }
        let visit = |entry: &Entry<'_>| {
            let index = self.index_of(entry.key);
            let replaced = index.and_then(|it| self.keys.get(it)?.history.newest);
            self.beginnings.add(&self.selection, entry, replaced);
            if let Some(total) = entry.writer.and_then(|it| self.totals.get_mut(&it)) {
                *total += 1;
            }
            self.add(entry, index);
            Ok(())
        };
        store.read(&spans, Some("reading their history"), visit).await?;
        self.extend_to(&self.state.clone());
        Ok(())
    }

    fn all_holes(&mut self) -> impl Iterator<Item = &mut Holes> {
        std::iter::once(&mut self.holes).chain(&mut self.later_holes)
    }

    /// A record does not show the default time to live that applied to it, so only the key index knows whether it expires.
    async fn find_lasting_values(&mut self, store: &impl Store) -> Result {
        if !self.keys.iter().any(|key| key.history.needs_scan()) {
            return Ok(());
        }
        let prefix = self.selection.prefix.clone();
        let visit = |key: &[u8], version| {
            if let Some(key) = self.index_of(key).and_then(|index| self.keys.get_mut(index)) {
                key.history.is_lasting = key.history.newest.is_some_and(|it| it.offset == version);
            }
        };
        store.scan_lasting(&prefix, visit).await
    }

    /// Returns the position of a selected key in `keys`.
    pub(super) fn index_of(&self, key: &[u8]) -> Option<usize> {
        self.index.get(&KeyDigest(self.digests.of(key))).map(|index| *index as usize)
    }

    /// Adds the next record of a partition, and adds it to the history at `index`.
    pub(super) fn add(&mut self, entry: &Entry<'_>, index: Option<usize>) {
        self.all_holes().for_each(|holes| holes.add_record(entry.partition, entry.offset));
        let Some(key) = index.and_then(|index| self.keys.get_mut(index)) else { return };
        let below = (Bound::Unbounded, Bound::Included(entry.key));
        key.partition =
            self.ranges.range::<[u8], _>(below).next_back().map_or(entry.partition, |(_, it)| *it);
        let is_lock = matches!((entry.value, entry.ttl), (Some(value), Some(Ttl::Ms(ms))) if lock::is_holder(value, ms));
        key.history.add(Version {
            offset: entry.offset,
            // A restored lock would block the next job, although its own job has ended.
            value: entry
                .value
                .filter(|_| !is_lock)
                .map_or(NO_VALUE, |value| self.digests.of(value)),
            headers: if entry.headers.is_empty() { 0 } else { self.digests.of(&entry.headers)[1] },
            lifetime: entry.ttl.into(),
            operation: entry.operation,
            is_selected: self.selection.matches(entry),
            is_revert: entry.writer.is_some_and(Writer::is_revert),
            ..Version::default()
        });
        if entry.value.is_some() {
            key.history.is_lock = is_lock;
        }
    }

    /// States that all records before the ends of `state` were added.
    pub(super) fn extend_to(&mut self, state: &State) {
        self.ends = state.bounds.iter().map(|it| it.end).collect();
        for holes in self.all_holes() {
            (0..).zip(&state.bounds).for_each(|(partition, it)| holes.skip_to(partition, it.end));
        }
    }

    fn context(&self, key: &Key) -> Context {
        Context {
            hole_end: self.holes.end(key.partition),
            later_hole_end: self.later_hole_end(key.partition),
            has_default_ttl: self.state.settings().ttl_ms > 0,
            allowances: self.allowances,
        }
    }

    pub(super) fn action(&self, key: &Key) -> Action {
        key.outcome.unwrap_or_else(|| key.history.decide(self.context(key)))
    }

    /// Returns the number of keys that are deleted although a retention may have removed an earlier value.
    pub(super) fn deleted_past_retention(&self) -> u64 {
        let is_assumed = |key: &&Key| {
            let context = Context { later_hole_end: None, ..self.context(key) };
            self.action(key) == Action::Delete && key.history.decide(context) == Action::Unknown
        };
        self.keys.iter().filter(is_assumed).count() as u64
    }

    /// Returns the action for the key of a record, if this is the record that stands for its key: the earlier record if its
    /// value is needed, and otherwise the newest one.
    pub(super) fn action_at(&self, index: usize, entry: &Entry<'_>) -> Option<Action> {
        let key = self.keys.get(index)?;
        let History { earlier, newest, .. } = &key.history;
        let is_at = |version: &Option<Version>| version.is_some_and(|it| it.offset == entry.offset);
        let action = (is_at(earlier) || is_at(newest)).then(|| self.action(key))?;
        let needs_earlier = matches!(action, Action::Restore | Action::Expiring | Action::Headers);
        is_at(if needs_earlier { earlier } else { newest }).then_some(action)
    }

    pub(super) fn set_outcome(&mut self, index: usize, outcome: Action) {
        if let Some(key) = self.keys.get_mut(index) {
            key.outcome = Some(outcome);
        }
    }

    pub(super) fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        self.keys.iter().for_each(|key| counts.add(self.action(key)));
        counts
    }

    /// Returns whether a hole after a log start counts against the plan. Only such a hole can be the work of compaction.
    pub(super) fn has_hole_after_log_start(&self) -> bool {
        (0..)
            .zip(&self.state.bounds)
            .any(|(partition, it)| self.holes.own_end(partition) > it.start)
    }

    /// Returns whether the revert would leave a wrong value, or cannot tell.
    pub(super) fn is_partial(&self, counts: &Counts) -> bool {
        self.incomplete.is_some() || counts.refused() > 0
    }
}

// The promise for the memory depends on this size.
const _: () = assert!(size_of::<Key>() <= 104);
