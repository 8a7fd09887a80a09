//! The accepted changes that are not applied yet.
//!
//! Lookups fall through to the applied state. Only this sequencer's entries change that state, so a
//! copy here stays valid until its entries are applied, and is removed then.

use std::{
    collections::{BTreeMap, HashMap, VecDeque, hash_map::Entry},
    ops::{Bound, RangeBounds},
};

use bytes::Bytes;

use crate::kv::{
    state::State,
    window::{ProducerKey, Remembered, Window},
};

/// A key of a collection.
type Key = (u32, Bytes);

/// A value that becomes valid once an entry is applied.
#[derive(Clone, Debug)]
struct Pending<T> {
    value: T,
    /// The last entry that changed it.
    entry: u64,
}

/// The overlay.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    next_offsets: BTreeMap<u32, Pending<u64>>,
    windows: BTreeMap<ProducerKey, Pending<Window>>,
    /// Pending versions of the keys that [`Overlay::list_keys`] has listed. Its order never affects
    /// a result.
    versions: HashMap<Key, Pending<Option<Version>>>,
    /// The keys of all entries before this one are listed.
    listed_before: u64,
    /// Partitions with a batch in flight whose keys are not examined here.
    opaque: BTreeMap<u32, u64>,
    /// Collections with such a batch whose keys may be those of any partition.
    opaque_anywhere: BTreeMap<u32, u64>,
    /// Partitions that are being dropped.
    dropped: BTreeMap<u32, u64>,
    /// The changes of each entry, oldest first.
    changes: VecDeque<Changes>,
}

/// A key's version from a pending entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Version {
    /// The offset of its record.
    pub(super) offset: u64,
    /// Whether the key's value has a time to live.
    pub(super) expires: bool,
}

#[derive(Debug)]
struct Changes {
    entry: u64,
    partitions: Vec<u32>,
    producers: Vec<ProducerKey>,
    keys: Vec<(Key, Option<Version>)>,
    /// How many of the keys are among [`Overlay::versions`].
    listed: usize,
}

/// The known state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Known {
    /// The key's version, or that it has no value, and the entry that this depends on.
    Version(Option<u64>, Option<u64>),
    /// Unknown until this entry is applied.
    After(u64),
}

/// Whether a pending entry writes a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyUnderWay {
    No,
    /// The key may be written by this entry or an earlier one.
    Yes(u64),
    /// Unknown until this entry is applied.
    Maybe(u64),
}

impl Overlay {
    /// Returns whether nothing is in progress.
    pub(super) fn is_empty(&self) -> bool {
        // Every pending change also changes the offsets of a partition.
        self.changes.is_empty()
    }

    /// Returns the offset that the next record of a partition gets; `None` if it is not hosted.
    pub(super) fn next_offset(&self, state: &State, partition: u32) -> Option<u64> {
        if self.dropped.contains_key(&partition) {
            return None;
        }
        match self.next_offsets.get(&partition) {
            Some(pending) => Some(pending.value),
            None => state.partition(partition).map(|stats| stats.next_offset),
        }
    }

    /// Returns a producer's window, and the last entry in flight that changed it.
    pub(super) fn window<'a>(
        &'a self,
        state: &'a State,
        key: ProducerKey,
    ) -> (Option<&'a Window>, Option<u64>) {
        match self.windows.get(&key) {
            Some(pending) => (Some(&pending.value), Some(pending.entry)),
            None => (state.windows().get(key), None),
        }
    }

    /// Returns the state of a key at a time of the log, to which the entries up to `taken` may have advanced it.
    pub(super) fn version(
        &self,
        state: &State,
        (partition, collection): (u32, u32),
        key: &Bytes,
        (log_time_ms, taken): (i64, u64),
    ) -> Known {
        // A pending batch may have written the key; only single writes after that batch are known.
        let opaque = self.last_opaque(partition, collection);
        match (self.versions.get(&(collection, key.clone())), opaque) {
            (Some(pending), opaque) if opaque.is_none_or(|entry| pending.entry > entry) => {
                match pending.value {
                    // The value may be expired once the pending entries are applied.
                    Some(Version { expires: true, .. }) => Known::After(pending.entry),
                    value => Known::Version(value.map(|it| it.offset), Some(pending.entry)),
                }
            }
            (_, Some(entry)) => Known::After(entry),
            (_, None) => match state.leaf(collection, key) {
                Some(leaf) if leaf.is_expired(log_time_ms) => {
                    // Readers see the value until the entry with this time is applied.
                    let is_seen = !leaf.is_expired(state.log_time_ms());
                    Known::Version(None, is_seen.then_some(taken))
                }
                leaf => Known::Version(leaf.map(|leaf| leaf.version), None),
            },
        }
    }

    /// Returns the first key of a range that has a pending write and that `is_change` is true of,
    /// and the entry that writes it.
    pub(super) fn first_written(
        &self,
        collection: u32,
        from: &Bound<Bytes>,
        to: &Bound<Bytes>,
        is_change: impl Fn(&Bytes, Option<u64>) -> bool,
    ) -> Option<(Bytes, u64)> {
        let range = (from.as_ref(), to.as_ref());
        let written = self.versions.iter().filter(|((in_collection, key), pending)| {
            *in_collection == collection
                && RangeBounds::<Bytes>::contains(&range, key)
                && is_change(key, pending.value.map(|it| it.offset))
        });
        let first = written.min_by(|((_, one), _), ((_, other), _)| one.cmp(other));
        // The clone counts a reference.
        first.map(|((_, key), pending)| (key.clone(), pending.entry))
    }

    /// Returns the last pending entry with an unknown effect on a collection's keys: a batch, or
    /// the removal of a partition.
    pub(super) fn unsettled_in(&self, state: &State, collection: u32) -> Option<u64> {
        let hosts = |partition| state.partition(partition).map(|stats| stats.collection);
        let marks = self.opaque.iter().chain(&self.dropped);
        let of_it = marks.filter(|(partition, _)| hosts(**partition) == Some(collection));
        of_it.map(|(_, entry)| *entry).max()
    }

    /// Returns whether a key has, or may get, a value: for the limit on new keys.
    pub(super) fn may_have(&self, state: &State, collection: u32, key: &Bytes) -> bool {
        self.versions.contains_key(&(collection, key.clone()))
            || state.leaf(collection, key).is_some()
    }

    /// Returns whether a pending entry writes a key.
    pub(super) fn writes_key(&self, partition: u32, collection: u32, key: &Bytes) -> KeyUnderWay {
        if let Some(pending) = self.versions.get(&(collection, key.clone())) {
            return KeyUnderWay::Yes(pending.entry);
        }
        self.last_opaque(partition, collection).map_or(KeyUnderWay::No, KeyUnderWay::Maybe)
    }

    /// Returns the last entry with a batch that may write keys of a partition.
    fn last_opaque(&self, partition: u32, collection: u32) -> Option<u64> {
        self.opaque.get(&partition).max(self.opaque_anywhere.get(&collection)).copied()
    }

    fn changes(&mut self, entry: u64) -> Option<&mut Changes> {
        if self.changes.back().is_none_or(|last| last.entry != entry) {
            let (partitions, producers, keys) = (Vec::new(), Vec::new(), Vec::new());
            self.changes.push_back(Changes { entry, partitions, producers, keys, listed: 0 });
        }
        self.changes.back_mut()
    }

    /// Notes that `entry` takes `count` offsets from `base_offset` on.
    pub(super) fn place(&mut self, entry: u64, partition: u32, base_offset: u64, count: u32) {
        let value = base_offset + u64::from(count);
        self.next_offsets.insert(partition, Pending { value, entry });
        if let Some(changes) = self.changes(entry) {
            changes.partitions.push(partition);
        }
    }

    /// Notes a producer's batch.
    pub(super) fn remember(
        &mut self,
        state: &State,
        key: ProducerKey,
        epoch: i16,
        batch: Remembered,
    ) {
        let entry = batch.entry & !super::PENDING;
        let pending = self.windows.entry(key).or_insert_with(|| {
            let applied = state.windows().get(key).cloned();
            Pending { value: applied.unwrap_or_else(|| Window::new(epoch)), entry }
        });
        pending.value.push(epoch, batch);
        pending.entry = entry;
        if let Some(changes) = self.changes(entry) {
            changes.producers.push(key);
        }
    }

    /// Notes the version that a key gets, or that it loses its value.
    pub(super) fn write_key(
        &mut self,
        entry: u64,
        collection: u32,
        key: Bytes,
        version: Option<Version>,
    ) {
        if let Some(changes) = self.changes(entry) {
            changes.keys.push(((collection, key), version));
        }
    }

    /// Makes room for this many more keys of an entry.
    pub(super) fn expect_keys(&mut self, entry: u64, keys: usize) {
        if let Some(changes) = self.changes(entry) {
            changes.keys.reserve(keys);
        }
    }

    /// Indexes the keys noted since the last call, which must precede any lookup of a key. Unconditional puts and a
    /// sequential writer never pay for this.
    pub(super) fn list_keys(&mut self) {
        let newer = self.changes.iter().rev().take_while(|it| it.entry >= self.listed_before);
        let first = self.changes.len() - newer.count();
        for changes in self.changes.range_mut(first..) {
            for (key, version) in changes.keys.get(changes.listed..).unwrap_or_default() {
                let pending = Pending { value: *version, entry: changes.entry };
                self.versions.insert(key.clone(), pending);
            }
            changes.listed = changes.keys.len();
            self.listed_before = changes.entry;
        }
    }

    /// Notes a batch whose keys are not examined.
    pub(super) fn write_opaque(&mut self, entry: u64, partition: u32) {
        self.opaque.insert(partition, entry);
    }

    /// Notes that such a batch may write the keys of any partition of its collection.
    pub(super) fn write_opaque_anywhere(&mut self, entry: u64, collection: u32) {
        self.opaque_anywhere.insert(collection, entry);
    }

    /// Notes that a partition is being dropped.
    pub(super) fn drop_partition(&mut self, entry: u64, partition: u32) {
        self.dropped.insert(partition, entry);
        if let Some(changes) = self.changes(entry) {
            changes.partitions.push(partition);
        }
    }

    /// Forgets the changes up to `entry`, which are now applied.
    pub(super) fn resolved(&mut self, entry: u64) {
        while let Some(changes) = self.changes.front()
            && changes.entry <= entry
            && let Some(done) = self.changes.pop_front()
        {
            self.opaque_anywhere.retain(|_, last| *last > entry);
            for partition in done.partitions {
                remove_if_done(&mut self.next_offsets, &partition, entry);
                for marks in [&mut self.opaque, &mut self.dropped] {
                    if marks.get(&partition).is_some_and(|last| *last <= entry) {
                        marks.remove(&partition);
                    }
                }
            }
            for producer in done.producers {
                remove_if_done(&mut self.windows, &producer, entry);
            }
            if self.changes.is_empty() && done.listed > self.versions.capacity() / 8 {
                // Nothing else is in progress: all keys are forgotten at once.
                self.versions.clear();
                continue;
            }
            for (key, _) in done.keys.into_iter().take(done.listed) {
                if let Entry::Occupied(known) = self.versions.entry(key)
                    && known.get().entry <= entry
                {
                    known.remove();
                }
            }
        }
    }
}

fn remove_if_done<K: Ord, V>(map: &mut BTreeMap<K, Pending<V>>, key: &K, entry: u64) {
    if map.get(key).is_some_and(|pending| pending.entry <= entry) {
        map.remove(key);
    }
}
