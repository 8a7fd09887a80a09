//! From a collection's name and a key to a partition and its shard.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_types::{CollectionName, ErrorCode, KeyIndex, PartitionTable, command::PartitionPlace};

use super::outcome::Failure;
use crate::storage::kv::catalog::{Catalog, CollectionEntry};

/// The property of a collection in which producers choose the partition of a key.
pub(super) const CLIENT_PARTITIONER: (&str, &str) = ("partitioner", "client");

/// A collection and how its keys are partitioned.
#[derive(Debug)]
pub struct Route {
    /// The collection.
    pub collection: CollectionEntry,
    /// Its partitioner's table.
    pub table: Arc<PartitionTable>,
    /// Its named texts.
    pub properties: BTreeMap<String, String>,
}

impl Route {
    fn new(collection: CollectionEntry, catalog: &Catalog) -> Self {
        let settings = &collection.settings;
        let table = PartitionTable::shared(settings.partitioner, settings.partitions);
        let properties = catalog.properties.get(&collection.id).cloned().unwrap_or_default();
        Self { collection, table, properties }
    }

    /// Returns whether producers choose the partition of a key. The table then only places new keys.
    pub fn has_client_partitioner(&self) -> bool {
        let (name, value) = CLIENT_PARTITIONER;
        self.properties.get(name).is_some_and(|own| own == value)
    }

    /// Converts a partition's number in frames to its number in the collection.
    pub fn number_of(&self, partition: u32) -> u32 {
        let places = &self.collection.partitions;
        // Both numbers rise together.
        let index = places.partition_point(|place| place.partition < partition);
        places.get(index).map_or(0, |place| place.number)
    }

    /// Returns the partition a key belongs to.
    ///
    /// # Errors
    /// A [`Failure`] if the catalogue has no such partition: it is being written.
    pub fn of(&self, key: &[u8]) -> Result<PartitionPlace, Failure> {
        self.place(self.table.partition(key))
    }

    /// Returns the partition with a number.
    ///
    /// # Errors
    /// [`ErrorCode::PartitionNotFound`].
    pub fn place(&self, number: u32) -> Result<PartitionPlace, Failure> {
        let places = &self.collection.partitions;
        let at = usize::try_from(number).unwrap_or(usize::MAX);
        places.get(at).copied().filter(|place| place.number == number).ok_or_else(|| {
            Failure::new(
                ErrorCode::PartitionNotFound,
                format!(
                    "collection '{}' has {} partitions, there is no number {number}",
                    self.collection.name.as_str(),
                    places.len()
                ),
            )
        })
    }

    /// Returns whether the collection has a key index.
    pub fn is_keyed(&self) -> bool {
        self.collection.settings.key_index == KeyIndex::On
    }

    /// Returns the shards that host it, each once.
    pub fn shards(&self) -> Vec<u32> {
        let shards: std::collections::BTreeSet<u32> =
            self.collection.partitions.iter().map(|place| place.shard).collect();
        shards.into_iter().collect()
    }
}

/// Returns the error for a write to partitions that are still being created: the catalogue has placed all of them in the
/// shard, and the shard has not yet added them. The client repeats the write. Returns `None` if a repeat cannot help.
///
/// A place is a collection and a partition.
pub(super) fn being_created(
    catalog: &Catalog,
    places: impl IntoIterator<Item = (u32, u32)>,
    shard: u32,
) -> Option<Failure> {
    let one = |(collection, partition): (u32, u32)| {
        let row = catalog.collections.get(&collection).filter(|row| !row.is_dropped)?;
        // Numbers are assigned in increasing order.
        let at = row.partitions.binary_search_by_key(&partition, |place| place.partition).ok()?;
        let place = row.partitions.get(at).filter(|place| place.shard == shard)?;
        Some((place.number, row.name.as_str()))
    };
    let (number, name) = places.into_iter().map(one).reduce(Option::and)??;
    let message = format!("partition {number} of collection '{name}' is being created");
    // Clients of every version repeat this one until their time is up.
    Some(Failure::new(ErrorCode::NoLeader, message))
}

/// The routes of one version of the catalogue.
#[derive(Debug, Default)]
pub(super) struct Routes {
    catalog: Arc<Catalog>,
    by_name: BTreeMap<String, Arc<Route>>,
}

impl Routes {
    /// Returns the routes of a catalogue.
    pub(super) fn new(catalog: Arc<Catalog>) -> Self {
        let by_name = catalog
            .live()
            .map(|entry| (entry.name.folded(), Arc::new(Route::new(entry.clone(), &catalog))))
            .collect();
        Self { catalog, by_name }
    }

    /// Returns whether these are the routes of this catalogue.
    pub(super) fn is_of(&self, catalog: &Arc<Catalog>) -> bool {
        Arc::ptr_eq(&self.catalog, catalog)
    }

    /// Returns the route of a collection.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidArgument`] for an invalid name, [`ErrorCode::CollectionNotFound`].
    pub(super) fn get(&self, name: &str) -> Result<Arc<Route>, Failure> {
        // A name that matches the catalogue exactly needs no check and no copy.
        if let Some(route) = self.by_name.get(name) {
            return Ok(Arc::clone(route));
        }
        let name = CollectionName::parse(name)
            .map_err(|error| Failure::new(error.code(), error.to_string()))?;
        self.by_name.get(&name.folded()).cloned().ok_or_else(|| {
            Failure::new(
                ErrorCode::CollectionNotFound,
                format!("collection not found: {}", name.as_str()),
            )
            .with_hint(format!("prkdb collection create {}", name.as_str()))
        })
    }
}
