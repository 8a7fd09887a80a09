//! Reads the log to find the selected keys and their histories. It keeps hashes and offsets, but no keys or values.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{BuildHasher as _, BuildHasherDefault, Hash, Hasher, RandomState},
    ops::{Bound, Range},
};

use prkdb_client::latest::wire;
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::{ErrorCode, headers::Operation};

use super::{
    history::{Action, Allowances, Context, Digest, History, NO_VALUE, Version},
    store::Store,
};
use crate::support::{
    log::{Entry, Holes, Span, State},
    writer::Writer,
};

/// The largest number of keys that one revert may select (revert-keys).
const KEYS_MAX: usize = 10_000_000;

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
            && (self.writers.is_empty() || self.has_writer_of(entry).is_some())
            && self.between.as_ref().is_none_or(|times| times.contains(&entry.timestamp_ms))
            && entry.key.starts_with(&self.prefix)
    }

    fn has_writer_of(&self, entry: &Entry<'_>) -> Option<Writer> {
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

/// Hashes with secret keys, so that nobody can choose data that collides.
#[derive(Default)]
struct Digests([RandomState; 2]);

impl Digests {
    fn of(&self, data: &(impl Hash + ?Sized)) -> Digest {
        let [first, second] = &self.0;
        [first.hash_one(data), second.hash_one(data) | 1]
    }
}

/// A digest as the key of a map, which needs no further hashing.
#[derive(PartialEq, Eq)]
struct KeyDigest(Digest);

impl Hash for KeyDigest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0[0]);
    }
}

#[derive(Default)]
struct Unhashed(u64);

impl Hasher for Unhashed {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |hash, byte| hash.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }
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
    holes: Holes,
    digests: Digests,
    index: HashMap<KeyDigest, u32, BuildHasherDefault<Unhashed>>,
    /// The partition for the keys from each of these on; empty if keys are hashed.
    ranges: BTreeMap<Vec<u8>, u32>,
}

/// Returns the state as soon as every record that exists now can be read.
///
/// # Errors
/// 7 if a transaction stays open until the timeout.
pub(super) async fn readable_state(store: &impl Store) -> Result<State> {
    let first = store.state().await?;
    let mut state = first.clone();
    for pauses in 0.. {
        let mut pairs = first.bounds.iter().zip(&state.bounds);
        if !first.has_same_definition(&state)
            || pairs.all(|(then, now)| now.end >= then.end + then.held)
        {
            break;
        }
        if !store.pause(pauses).await {
            let failure = Failure::revert_refused("an open transaction hides its newest records");
            return Err(failure
                .hint("see prkdb transaction list, or pass a longer --timeout")
                .into());
        }
        state = store.state().await?;
    }
    Ok(state)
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
        if allowances.across_gaps && state.is_compacted() {
            let failure = Failure::revert_refused(
                "it is compacted, so a gap in its offsets may hide removed records",
            );
            return Err(failure.hint("omit --across-gaps").into());
        }
        let mut plan = Self {
            selection,
            allowances,
            incomplete: None,
            keys: Vec::new(),
            ends: state.bounds.iter().map(|it| it.end).collect(),
            holes: Holes::new(&state, allowances.across_gaps),
            digests: Digests::default(),
            index: HashMap::default(),
            ranges: state.collection.ranges.iter().map(|it| it.from.to_vec()).zip(0..).collect(),
            state,
        };
        plan.find_keys(store).await?;
        plan.read_histories(store).await?;
        plan.find_lasting_values(store).await?;
        let now = store.state().await?;
        // Records that were removed meanwhile could have looked like a part of a gap.
        let is_trimmed =
            plan.state.bounds.iter().zip(&now.bounds).any(|(then, now)| then.start != now.start);
        if !plan.state.has_same_definition(&now) || allowances.across_gaps && is_trimmed {
            return Err(changed().into());
        }
        Ok(plan)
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
        let spans = self.state.spans();
        let visit = |entry: &Entry<'_>| {
            if let Some(writer) = &entry.writer {
                unseen.remove(writer);
            }
            if self.selection.matches(entry) { self.select(entry) } else { Ok(()) }
        };
        store.read(&spans, Some("finding keys"), visit).await?;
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
        // A command with an age would otherwise undo its own earlier run.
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
        // An offset at or before the first record of each writer in each partition, as far as the log proves it.
        let mut beginnings: HashMap<(u32, Writer), u64> = HashMap::new();
        let mut after_trimmed: HashMap<u32, u64> = HashMap::new();
        let spans = self.spans(store).await?;
        let visit = |entry: &Entry<'_>| {
            let index = self.index_of(entry.key);
            if let Some(writer) = self.selection.has_writer_of(entry) {
                let proved = if writer.is_revert() {
                    // Its lanes have separate sequences, but it has begun after the records that it replaces.
                    let replaced = index.and_then(|it| self.keys.get(it)?.history.newest);
                    replaced.filter(|it| !it.is_selected).map(|it| it.offset)
                } else {
                    entry.is_first_of_producer.then_some(entry.offset)
                };
                let beginning =
                    beginnings.entry((entry.partition, writer)).or_insert(proved.unwrap_or(0));
                if writer.is_revert() {
                    *beginning = proved.unwrap_or(0).max(*beginning);
                }
            }
            if entry.operation == Some(Operation::Trimmed) {
                after_trimmed.insert(entry.partition, entry.offset + 1);
            }
            self.add(entry, index);
            Ok(())
        };
        store.read(&spans, Some("reading their history"), visit).await?;
        for (partition, offsets) in spans {
            self.holes.skip_to(partition, offsets.end);
            let hole_end = self.holes.own_end(partition);
            let intact_from = hole_end.max(after_trimmed.get(&partition).copied().unwrap_or(0));
            let writers = &self.selection.writers;
            let is_whole =
                |writer: &Writer| beginnings.get(&(partition, *writer)) >= Some(&intact_from);
            if hole_end > 0 && (writers.is_empty() || !writers.iter().all(is_whole)) {
                self.incomplete.get_or_insert(Incomplete::Hole(partition));
            }
        }
        Ok(())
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
        self.holes.add_record(entry.partition, entry.offset);
        let Some(key) = index.and_then(|index| self.keys.get_mut(index)) else { return };
        let below = (Bound::Unbounded, Bound::Included(entry.key));
        key.partition =
            self.ranges.range::<[u8], _>(below).next_back().map_or(entry.partition, |(_, it)| *it);
        key.history.add(Version {
            offset: entry.offset,
            value: entry.value.map_or(NO_VALUE, |value| self.digests.of(value)),
            headers: if entry.headers.is_empty() { 0 } else { self.digests.of(&entry.headers)[1] },
            lifetime: entry.ttl.into(),
            operation: entry.operation,
            is_selected: self.selection.matches(entry),
            is_revert: entry.writer.is_some_and(Writer::is_revert),
            ..Version::default()
        });
    }

    /// States that all records before the ends of `state` were added.
    pub(super) fn extend_to(&mut self, state: &State) {
        self.ends = state.bounds.iter().map(|it| it.end).collect();
        (0..).zip(&self.ends).for_each(|(partition, end)| self.holes.skip_to(partition, *end));
    }

    pub(super) fn action(&self, key: &Key) -> Action {
        key.outcome.unwrap_or_else(|| {
            key.history.decide(Context {
                hole_end: self.holes.end(key.partition),
                has_default_ttl: self.state.settings().ttl_ms > 0,
                allowances: self.allowances,
            })
        })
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

    /// Returns whether the offsets have jumped, after a restore or a recovery.
    pub(super) fn has_gap(&self) -> bool {
        self.ends.iter().copied().any(prkdb_storage::sequencer::is_after_jump)
    }

    /// Returns whether the revert would leave a wrong value, or cannot tell.
    pub(super) fn is_partial(&self, counts: &Counts) -> bool {
        self.incomplete.is_some() || counts.refused() > 0
    }
}

// The promise for the memory depends on this size.
const _: () = assert!(size_of::<Key>() <= 104);
