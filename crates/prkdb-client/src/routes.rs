//! Which partition a key belongs to and where its leader answers.
//!
//! Owns the client's cache of collections. It may be outdated: servers check, and an answer that contradicts it makes
//! the client forget and ask again.

use std::{
    borrow::Cow,
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use prkdb_proto::v1;
use prkdb_types::{PartitionTable, Partitioner, limits};

use crate::{lanes::PartitionKey, latest::pinned, wire};

/// How many collections are remembered.
const COLLECTIONS_MAX: usize = 4096;

/// The partitions of one collection, as a server described them.
#[derive(Debug)]
pub struct Partitions {
    collection: wire::Collection,
    /// Whether producers choose the partition of a key.
    pub(crate) has_client_partitioner: bool,
    table: Arc<PartitionTable>,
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
        let partitioner = match settings.partitioner() {
            v1::Partitioner::Ring => Partitioner::Ring,
            v1::Partitioner::Kafka => Partitioner::Kafka,
            v1::Partitioner::Unspecified => {
                return Err(format!("collection '{}' has no partitioner", collection.name));
            }
        };
        let table = PartitionTable::shared(partitioner, partitions);
        Ok(Self {
            collection: pinned(collection),
            has_client_partitioner: collection.client_partitioner,
            table,
        })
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
        self.has_client_partitioner
    }

    /// Returns the number of the key's partition.
    pub fn of(&self, key: &[u8]) -> u32 {
        self.table.partition(key)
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
    known: Mutex<HashMap<String, Arc<Partitions>>>,
    /// Held during a request, so that concurrent callers share one.
    asking: tokio::sync::Mutex<()>,
}

impl Routes {
    pub(crate) fn known(&self, collection: &str) -> Option<Arc<Partitions>> {
        self.lock().get(&*folded(collection)).cloned()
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

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Arc<Partitions>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
