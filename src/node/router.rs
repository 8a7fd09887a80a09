//! From a collection's name and a key to a partition and its shard.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use arc_swap::ArcSwap;
use bytes::Bytes;

use prkdb_storage::{
    Shard,
    bug::bug,
    kv::{
        catalog::{Catalog, CollectionEntry},
        compaction::CLIENT_PARTITIONER,
        paged::PagedMap,
    },
};
use prkdb_types::{
    Cleanup, CollectionName, ErrorCode, KeyIndex, PartitionTable, command::PartitionPlace,
};

use super::outcome::{Failure, invalid};

/// The replica of shard 0 that serves: it has the catalogue of the cluster, and a repair may exchange it.
pub type Metadata = Arc<ArcSwap<Shard>>;

/// The property that counts the renames of a collection.
pub(crate) const RENAMES: &str = "renames";

/// A collection and how its keys are partitioned.
#[derive(Debug)]
pub struct Route {
    /// The collection.
    pub collection: CollectionEntry,
    /// Its partitioner's table. [`Route::partition_of`] also knows ranges.
    pub table: Arc<PartitionTable>,
    /// Its named texts.
    pub properties: BTreeMap<String, String>,
    /// How often it was renamed.
    pub renames: u32,
    /// Its first partition in each shard, by shard.
    first_partitions: BTreeMap<u32, u32>,
    /// The shard, if one has all its partitions.
    only_shard: Option<u32>,
    /// The number of each partition by the first key of its range; empty if keys are hashed.
    range_starts: BTreeMap<Bytes, u32>,
    /// Each partition's number in frames and its number in the collection, sorted.
    numbers: Vec<(u32, u32)>,
}

impl Route {
    fn new(collection: CollectionEntry, catalog: &Catalog) -> Self {
        let settings = &collection.settings;
        let table = PartitionTable::shared(settings.partitioner, settings.partitions);
        let mut properties = catalog.properties.get(&collection.id).cloned().unwrap_or_default();
        let renames = properties.remove(RENAMES).and_then(|count| count.parse().ok()).unwrap_or(0);
        let places = &collection.partitions;
        let is_complete = u32::try_from(places.len()) == Ok(table.partitions());
        let first = places.first().map(|place| place.shard).filter(|_| is_complete);
        let only_shard = first.filter(|shard| places.iter().all(|place| place.shard == *shard));
        let first_partitions =
            places.iter().rev().map(|place| (place.shard, place.partition)).collect();
        let starts = collection.layout.ranges.iter().map(|range| range.from.clone());
        let range_starts = starts.zip(0..).collect();
        let mut numbers: Vec<_> =
            places.iter().map(|place| (place.partition, place.number)).collect();
        numbers.sort_unstable();
        Self {
            collection,
            table,
            properties,
            renames,
            first_partitions,
            only_shard,
            range_starts,
            numbers,
        }
    }

    /// Returns the version of the collection's row that a shard has applied, if that is newer than this route.
    ///
    /// A change of a collection is acknowledged only after each of its shards has applied it. So a shard with every
    /// acknowledged write shows whether this node's catalogue is behind, without a question to another node.
    pub(crate) fn newer_version_in(&self, number: u32, shard: &Shard) -> Option<u64> {
        let version = shard.catalog().partition_version(*self.first_partitions.get(&number)?);
        (version > self.collection.version && !bug!(StaleCatalog)).then_some(version)
    }

    /// Returns whether a replica may still show keys that this route has in another shard: it lacks a change of the row.
    pub(crate) fn is_ahead_of(&self, number: u32, shard: &Shard) -> bool {
        let is_behind =
            |first: &u32| shard.catalog().partition_version(*first) < self.collection.version;
        self.collection.can_reshape()
            && !self.has_client_partitioner()
            && self.first_partitions.get(&number).is_some_and(is_behind)
    }

    /// Refuses this route if a shard has applied a change of its name, or of where its keys belong. Clients repeat the
    /// request, which then finds the new route.
    ///
    /// # Errors
    /// [`ErrorCode::NoLeader`].
    pub fn check_current(
        &self,
        (number, shard): (u32, &Shard),
        metadata: &Metadata,
    ) -> Result<(), Failure> {
        let Some(version) = self.newer_version_in(number, shard) else { return Ok(()) };
        let (own, catalog) = (&self.collection, metadata.load().catalog());
        let is_same = catalog.collections.get(&own.id).is_some_and(|row| {
            let places_keys_alike = row.partitions.starts_with(&own.partitions)
                && (!self.is_keyed() || row.partitions.len() == own.partitions.len());
            row.version >= version && !row.is_dropped && row.name == own.name && places_keys_alike
        });
        if is_same {
            return Ok(());
        }
        Err(Failure::new(
            ErrorCode::NoLeader,
            format!("collection '{}' is being changed", own.name),
        ))
    }

    /// Returns whether producers choose the partition of a key. The table then only places new keys.
    pub fn has_client_partitioner(&self) -> bool {
        let (name, value) = CLIENT_PARTITIONER;
        self.properties.get(name).is_some_and(|own| own == value)
    }

    /// Converts the number in frames of a partition, or of its annex, to its number in the collection.
    pub fn number_of(&self, partition: u32) -> u32 {
        let partition = prkdb_storage::kv::lineage::owner_of(partition);
        let index = self.numbers.partition_point(|(in_frames, _)| *in_frames < partition);
        self.numbers.get(index).map_or(0, |(_, number)| *number)
    }

    /// Returns the number of the partition that a key belongs to.
    pub fn partition_of(&self, key: &[u8]) -> u32 {
        let mut below =
            self.range_starts.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        below.next_back().map_or_else(|| self.table.partition(key), |(_, number)| *number)
    }

    /// Returns the partition to which a writer that knows only some of the partitions sends a key: the key's own, or the
    /// nearest one that it was split from.
    pub fn known_partition_of(&self, key: &[u8], is_known: impl Fn(u32) -> bool) -> u32 {
        let own = self.partition_of(key);
        let mut lineage = std::iter::once(own).chain(self.collection.layout.ancestors(own));
        lineage.find(|number| is_known(*number)).unwrap_or(own)
    }

    /// Returns the partitions that may have keys between two bounds: at least one.
    pub fn places_between(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Vec<PartitionPlace> {
        let row = &self.collection;
        let first = match from {
            Bound::Included(key) | Bound::Excluded(key) => key,
            Bound::Unbounded => &[],
        };
        let overlaps = |place: &&PartitionPlace| {
            row.layout.range(place.number).is_none_or(|range| {
                let begins_before_end = match to {
                    Bound::Included(last) => *range.from <= *last,
                    Bound::Excluded(end) => *range.from < *end,
                    Bound::Unbounded => true,
                };
                (range.to.is_empty() || *first < *range.to)
                    && (begins_before_end || *range.from <= *first)
            })
        };
        row.partitions.iter().filter(overlaps).copied().collect()
    }

    /// Returns the partition a key belongs to.
    ///
    /// # Errors
    /// A [`Failure`] if the catalogue has no such partition: it is being written.
    pub fn of(&self, key: &[u8]) -> Result<PartitionPlace, Failure> {
        self.place(self.partition_of(key))
    }

    /// Returns the shard that has a key.
    ///
    /// # Errors
    /// As [`Route::of`].
    pub fn shard_of(&self, key: &[u8]) -> Result<u32, Failure> {
        self.only_shard.map_or_else(|| self.of(key).map(|place| place.shard), Ok)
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

    /// Checks that this is the collection that a client has read from or written to. An ID of 0 matches any.
    ///
    /// # Errors
    /// [`ErrorCode::CollectionNotFound`] if the name now belongs to another collection.
    pub fn check_id(&self, collection_id: u32) -> Result<(), Failure> {
        if collection_id == 0 || collection_id == self.collection.id {
            return Ok(());
        }
        let name = self.collection.name.as_str();
        let message =
            format!("collection '{name}' was dropped or renamed, and another one has its name");
        Err(Failure::new(ErrorCode::CollectionNotFound, message)
            .with_hint("start again with the new collection"))
    }

    /// Refuses a client's change of a mirror that is not promoted.
    ///
    /// # Errors
    /// [`ErrorCode::ReadOnly`].
    pub fn check_not_mirror(&self) -> Result<(), Failure> {
        if !self.collection.is_mirror() {
            return Ok(());
        }
        let name = &self.collection.name;
        let message = format!("collection '{name}' is a mirror, so it is read-only");
        Err(Failure::new(ErrorCode::ReadOnly, message).with_hint(
            "make the change at its source, or end the mirror with prkdb mirror promote",
        ))
    }

    /// Refuses a collection without a key index.
    pub(crate) fn check_keyed(&self) -> Result<(), Failure> {
        if self.is_keyed() {
            return Ok(());
        }
        Err(invalid(format!("collection '{}' has no key index", self.collection.name)))
    }

    /// Returns whether the collection is compacted.
    pub fn is_compacted(&self) -> bool {
        self.collection.settings.cleanup == Cleanup::Compact
    }

    /// Returns the shards that host it, each once.
    pub fn shards(&self) -> Vec<u32> {
        self.first_partitions.keys().copied().collect()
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
        // Numbers are in increasing order until a partition moves.
        let at = row.partitions.binary_search_by_key(&partition, |place| place.partition).ok();
        let at =
            at.or_else(|| row.partitions.iter().position(|place| place.partition == partition))?;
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
    by_name: PagedMap<String, Arc<Route>>,
}

impl Routes {
    /// Returns the routes of another version of the catalogue. Unchanged collections keep their routes.
    pub(super) fn updated(&self, catalog: Arc<Catalog>) -> Self {
        let mut by_name = self.by_name.clone();
        let rows = catalog.collections.unshared(&self.catalog.collections);
        let rows = rows
            .map(|(id, _)| id)
            .filter(|id| catalog.collections.get(*id) != self.catalog.collections.get(*id));
        let properties = catalog.properties.unshared(&self.catalog.properties);
        let properties = properties
            .map(|(id, _)| id)
            .filter(|id| catalog.properties.get(*id) != self.catalog.properties.get(*id));
        for id in rows.chain(properties).collect::<BTreeSet<_>>() {
            // A renamed collection has another name in each version.
            for row in [&self.catalog, &catalog].into_iter().filter_map(|it| it.collections.get(id))
            {
                let name = row.name.folded();
                match catalog.by_name(&row.name) {
                    Some(live) => {
                        by_name.insert(name, Arc::new(Route::new(live.clone(), &catalog)))
                    }
                    None => by_name.remove(&name),
                };
            }
        }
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

/// The refusal of a partition that its shard does not serve at present. Clients of every release try again.
pub fn not_served(place: PartitionPlace) -> Failure {
    let PartitionPlace { number, shard, .. } = place;
    let message = format!(
        "shard {shard} does not serve partition {number} at present: it is being created or moved"
    );
    Failure::new(ErrorCode::NoLeader, message)
}

#[cfg(test)]
mod tests {
    use prkdb_types::CollectionSettings;

    use super::*;
    use prkdb_storage::fuzz;

    /// Returns the catalogue after rows were written: each has an id, a name, and whether it is dropped.
    fn catalog(rows: &[(u32, &str, bool)]) -> Catalog {
        let record = |(version, (id, name, is_dropped)): (u64, &(u32, &str, bool))| {
            let row = CollectionEntry {
                id: *id,
                version,
                name: CollectionName::parse(name).unwrap(),
                settings: CollectionSettings::default(),
                created_ms: 0,
                partitions: Vec::new(),
                is_dropped: *is_dropped,
                layout: prkdb_storage::kv::layout::Layout::default(),
            };
            row.command().to_record()
        };
        let records: Vec<_> = (1..).zip(rows).map(record).collect();
        fuzz::catalog(records.iter().map(AsRef::as_ref))
    }

    #[test]
    fn updated_routes_match_the_catalogue_from_any_other_version() {
        // The first collection is renamed, and the second is dropped. Both names are then used again.
        let rows = [
            (1, "a", false),
            (2, "b", false),
            (1, "c", false),
            (2, "b", true),
            (3, "B", false),
            (4, "a", false),
        ];
        let version = |count| Arc::new(catalog(&rows[..count]));
        for from in 0..=rows.len() {
            for to in (0..=rows.len()).map(version) {
                let routes = Routes::default().updated(version(from)).updated(Arc::clone(&to));
                assert!(routes.by_name.values().map(|route| &route.collection).eq(to.live()));
            }
        }
    }

    #[test]
    fn only_a_changed_collection_gets_a_new_route() {
        let mut catalog = catalog(&[(1, "a", false), (2, "b", false)]);
        let before = Routes::default().updated(Arc::new(catalog.clone()));
        let (name, value) = CLIENT_PARTITIONER;
        catalog.properties.insert(2, BTreeMap::from([(name.to_owned(), value.to_owned())]));
        let after = before.updated(Arc::new(catalog));
        assert!(Arc::ptr_eq(&before.get("a").unwrap(), &after.get("a").unwrap()));
        assert!(after.get("b").unwrap().has_client_partitioner());
    }
}
