//! Which partition a key belongs to and where its leader answers.
//!
//! Owns the client's cache of collections. It may be outdated: servers check, and an answer that contradicts it makes
//! the client forget and ask again.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    ops::Bound,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use prkdb_proto::v1;
use prkdb_types::{PartitionTable, Partitioner, limits};
use tokio::time::Instant;

use crate::{lanes::PartitionKey, wire};

/// How many collections are remembered.
const COLLECTIONS_MAX: usize = 4096;
/// How long a description is used if a node would not refuse the writes that follow from an outdated one.
pub(crate) const UNCHECKED_AGE_MAX: Duration = Duration::from_secs(5);

/// The partitions of one collection, as a server described them.
#[derive(Clone, Debug)]
pub struct Partitions {
    collection: wire::Collection,
    /// Whether the cluster accepted runs of puts when it described the collection.
    pub(crate) accepts_put_runs: bool,
    /// The same for runs of changes.
    pub(crate) accepts_change_runs: bool,
    /// The largest message of the node that described the collection.
    pub(crate) message_bytes_max: usize,
    /// Whether one node leads all partitions.
    pub(crate) has_one_leader: bool,
    table: Arc<PartitionTable>,
    /// The partition that gets the keys from each of these on.
    range_starts: BTreeMap<Bytes, u32>,
    described: Instant,
}

impl Partitions {
    /// Checks a server's description of a collection.
    pub(crate) fn new(collection: &v1::Collection) -> Result<Self, String> {
        let Some(settings) = collection.settings else {
            return Err(format!("collection '{}' has no settings", collection.name));
        };
        let partitions = settings.partitions;
        if !(1..=limits::MAX_PARTITIONS).contains(&partitions) {
            return Err(format!("collection '{}' has {partitions} partitions", collection.name));
        }
        let ranges = &collection.ranges;
        if !ranges.is_empty() && u32::try_from(ranges.len()) != Ok(partitions) {
            return Err(format!(
                "collection '{}' has {} ranges for {partitions} partitions",
                collection.name,
                ranges.len()
            ));
        }
        let partitioner = match settings.partitioner() {
            // Its table only counts the partitions.
            _ if !ranges.is_empty() => Partitioner::Kafka,
            v1::Partitioner::Ring => Partitioner::Ring,
            v1::Partitioner::Kafka => Partitioner::Kafka,
            v1::Partitioner::Unspecified => {
                return Err(format!("collection '{}' has no partitioner", collection.name));
            }
        };
        let table = PartitionTable::shared(partitioner, partitions);
        let leaders = || collection.partitions.iter().map(|place| &place.leader_address);
        Ok(Self {
            collection: collection.clone(),
            has_one_leader: leaders().min() == leaders().max(),
            accepts_put_runs: false,
            accepts_change_runs: false,
            message_bytes_max: usize::MAX,
            described: Instant::now(),
            table,
            range_starts: ranges.iter().map(|range| range.from.clone()).zip(0..).collect(),
        })
    }

    /// Returns whether partitions may have been added unnoticed. That is possible if any partition accepts any key.
    fn has_expired(&self) -> bool {
        (self.collection.client_partitioner
            || self.collection.settings.is_some_and(|it| it.key_index() == wire::KeyIndex::Off))
            && !self.has_ranges()
            && self.described.elapsed() > UNCHECKED_AGE_MAX
    }

    /// Returns the collection as the server described it.
    pub fn collection(&self) -> &wire::Collection {
        &self.collection
    }

    /// Returns how many partitions there are.
    pub fn count(&self) -> u32 {
        self.table.partitions()
    }

    /// Returns whether producers may send a key to any partition, and not only to that of [`Self::of`].
    pub fn has_client_partitioner(&self) -> bool {
        self.collection.client_partitioner
    }

    /// Returns the number of the key's partition.
    pub fn of(&self, key: &[u8]) -> u32 {
        let mut below =
            self.range_starts.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        below.next_back().map_or_else(|| self.table.partition(key), |(_, number)| *number)
    }

    /// Returns whether keys are mapped to partitions by ranges, which a split changes.
    pub fn has_ranges(&self) -> bool {
        !self.collection.ranges.is_empty()
    }

    /// Returns the first key of each range with its partition, in the order of the keys. The lowest range begins with
    /// the empty key. Hashed keys have no ranges.
    pub fn range_starts(&self) -> impl Iterator<Item = (&[u8], u32)> {
        self.range_starts.iter().map(|(key, number)| (key.as_ref(), *number))
    }

    /// Returns a mapping of keys that [`Self::range_starts`] returned earlier; `None` unless this collection had it.
    #[doc(hidden)]
    pub fn with_range_starts(&self, starts: impl Iterator<Item = (Bytes, u32)>) -> Option<Self> {
        let range_starts: BTreeMap<Bytes, u32> = starts.collect();
        let is_known =
            range_starts.iter().all(|(key, number)| self.range_starts.get(key) == Some(number));
        (is_known && range_starts.contains_key([].as_slice()))
            .then(|| Self { range_starts, ..self.clone() })
    }

    /// Returns this mapping with the splits of one partition from a newer one; `None` if there are none.
    ///
    /// A writer learns of splits one partition at a time. Records that it still has for another parent must be sent or
    /// refused before any later ones go to that parent's children.
    #[doc(hidden)]
    pub fn with_splits_of(&self, partition: u32, newer: &Self) -> Option<Self> {
        let mut range_starts = self.range_starts.clone();
        let inside = newer.range_starts.iter().filter(|(key, _)| self.of(key) == partition);
        range_starts.extend(inside.map(|(key, number)| (key.clone(), *number)));
        let is_same_collection = self.has_ranges() && self.collection.id == newer.collection.id;
        (is_same_collection && range_starts.len() > self.range_starts.len())
            .then(|| Self { range_starts, ..newer.clone() })
    }

    /// Returns the partitions that a partition was split from, its parent first.
    pub(crate) fn ancestors(&self, partition: u32) -> impl Iterator<Item = u32> {
        let parent = |child: u32| {
            self.collection.ranges.get(child as usize)?.parent.filter(|parent| *parent < child)
        };
        std::iter::successors(parent(partition), move |child| parent(*child))
    }

    /// Returns the offset at which the child of a split began, if the server has said that.
    pub(crate) fn first_offset(&self, partition: u32) -> Option<u64> {
        Some(self.collection.ranges.get(partition as usize)?.first_offset)
            .filter(|offset| *offset > 0)
    }

    /// Returns a key for a partition that no other partition ever has.
    pub(crate) fn key(&self, partition: u32) -> PartitionKey {
        PartitionKey { collection: self.collection.id, partition }
    }

    /// Returns the address of a partition's leader; empty if it is unknown.
    pub(crate) fn leader(&self, partition: u32) -> &str {
        // Places are listed by number, but check it: a server may have left some out.
        let index = usize::try_from(partition).unwrap_or(usize::MAX);
        let place = self.collection.partitions.get(index);
        place
            .filter(|place| place.number == partition)
            .map_or("", |place| place.leader_address.as_str())
    }
}

/// Returns the form in which names are unique: a server takes each spelling of a collection's name.
fn folded(name: &str) -> Cow<'_, str> {
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        Cow::Owned(name.to_ascii_lowercase())
    } else {
        Cow::Borrowed(name)
    }
}

/// The cache of collections.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// By their folded names.
    known: Mutex<BTreeMap<String, Arc<Partitions>>>,
    /// Held during a request, so that concurrent callers share one.
    asking: tokio::sync::Mutex<()>,
}

impl Routes {
    pub(crate) fn known(&self, collection: &str) -> Option<Arc<Partitions>> {
        let known = self.lock();
        known.get(collection).or_else(|| known.get(&*folded(collection))).cloned()
    }

    /// As [`Self::known`], but evicts an expired description. Use it to choose the partition of a write.
    pub(crate) fn unexpired(&self, collection: &str) -> Option<Arc<Partitions>> {
        let known = self.known(collection)?;
        if known.has_expired() {
            self.forget(&known);
            return None;
        }
        Some(known)
    }

    /// Waits for the turn to ask.
    pub(crate) async fn turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.asking.lock().await
    }

    pub(crate) fn store(&self, partitions: Partitions) -> Arc<Partitions> {
        let partitions = Arc::new(partitions);
        let mut known = self.lock();
        if known.len() >= COLLECTIONS_MAX {
            known.clear();
        }
        let name = folded(&partitions.collection.name).into_owned();
        known.insert(name, Arc::clone(&partitions));
        partitions
    }

    /// Removes a collection from the cache, unless it was refreshed since `seen`.
    pub(crate) fn forget(&self, seen: &Arc<Partitions>) {
        let name = folded(&seen.collection.name);
        let mut known = self.lock();
        if known.get(&*name).is_some_and(|now| Arc::ptr_eq(now, seen)) {
            known.remove(&*name);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Partitions>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
