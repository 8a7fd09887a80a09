//! Decides a change of a collection, and places new partitions. The caller has the catalogue's lock.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_storage::kv::{
    catalog::{Catalog, CollectionEntry, NumbersGone},
    compaction::{self, CLIENT_PARTITIONER, Properties, STAYS_MARKED},
    layout::Layout,
};
use prkdb_types::{
    AlterError, CollectionChanges, CollectionName, CollectionSettings, ErrorCode, KeyIndex,
    Placement, command::PartitionPlace,
};

use super::{Change, Definition, declaration, mirror, partitions::ShardChoice};
use crate::{
    Node, fence,
    outcome::Failure,
    router::{RENAMES, Route},
    rows,
};

/// The result of an accepted change. Without a new row, the shards may still lack commands of an interrupted change.
pub(super) enum Decision {
    /// The new row, and all its properties if they are set too.
    Write(CollectionEntry, Option<BTreeMap<String, String>>),
    Unchanged(CollectionEntry),
    /// The dropped row, and the answer to the request.
    AlreadyDropped(CollectionEntry, Failure),
}

pub(super) fn decide(
    node: &Node,
    name: &CollectionName,
    change: Change,
) -> Result<Decision, Failure> {
    let is_allowed_for_mirror = matches!(
        change,
        Change::Mirror(..) | Change::Promote(_) | Change::MarkMovable | Change::Drop { .. }
    );
    let decision = decide_for_any(node, name, change)?;
    if matches!(decision, Decision::Write(..))
        && !is_allowed_for_mirror
        && let Ok(route) = node.route(name.as_str())
    {
        route.check_not_mirror()?;
    }
    Ok(decision)
}

fn decide_for_any(node: &Node, name: &CollectionName, change: Change) -> Result<Decision, Failure> {
    let (catalog, route) = (node.catalog(), node.route(name.as_str()));
    let known = catalog.by_name(name);
    match change {
        Change::Create(settings) => {
            create(node, name, settings, Properties::new(), Layout::default())
        }
        Change::CreateWith(settings, properties, layout) => {
            create(node, name, settings, properties, layout)
        }
        Change::MarkMovable => Ok(mark_movable(&route?.collection)),
        Change::Alter { changes, properties: set } => {
            let route = route?;
            let known = &route.collection;
            let mut properties = route.properties.clone();
            if changes.client_partitioner && route.is_keyed() {
                check_one_shard(&route)?;
                properties = Definition::of(&route).with_client_partitioner().properties;
            }
            properties.extend(set);
            let settings = altered(&known.settings, &properties, changes)
                .map_err(|error| not_altered(name, error))?;
            let properties =
                (properties != route.properties).then(|| with_own(properties, Some(&route)));
            if settings == known.settings && properties.is_none() {
                return Ok(Decision::Unchanged(known.clone()));
            }
            Ok(Decision::Write(next_row(node, known, settings)?, properties))
        }
        Change::Define(Definition { replaces, settings, properties, .. }) => {
            let row = match (known, replaces) {
                (None, None) => new_row(node, name, settings, Layout::default())?,
                (Some(_), None) => return Err(exists(name)),
                (Some(known), Some(read)) if (known.id, known.version) == read => {
                    next_row(node, known, settings)?
                }
                _ => return Err(changed_meanwhile(name)),
            };
            Ok(Decision::Write(row, Some(with_own(properties, route.ok().as_deref()))))
        }
        Change::Declare(wanted) => declaration::decide(node, name, route, wanted),
        Change::Rename(new_name) => {
            let route = route?;
            let row = next_row(node, &route.collection, route.collection.settings)?;
            // The new name may differ in its spelling only.
            if catalog.by_name(&new_name).is_some_and(|other| other.id != row.id) {
                return Err(exists(&new_name));
            }
            // Kafka clients address a topic by an id, which must change with the name.
            let properties = with_renames(route.properties.clone(), route.renames.wrapping_add(1));
            Ok(Decision::Write(CollectionEntry { name: new_name, ..row }, Some(properties)))
        }
        Change::Mirror(source, original) => mirror::define(node, name, route, source, original),
        Change::Promote(ending) => mirror::promote(node, &*route?, ending),
        Change::Colocate => colocate(node, &route?.collection),
        Change::Drop { .. } => drop_row(&catalog, name, route),
    }
}

pub(super) fn not_altered(name: &CollectionName, error: AlterError) -> Failure {
    let failure = Failure::new(error.code(), format!("collection '{name}': {error}"));
    if error.hint().is_empty() { failure } else { failure.with_hint(error.hint()) }
}

pub(super) fn changed_meanwhile(name: &CollectionName) -> Failure {
    Failure::new(
        ErrorCode::VersionMismatch,
        format!("collection '{name}' was changed concurrently"),
    )
}

pub(super) fn colocate(node: &Node, known: &CollectionEntry) -> Result<Decision, Failure> {
    let layout = &known.layout;
    if layout.is_marked_movable || !layout.moves.is_empty() || !layout.leftovers.is_empty() {
        let message =
            format!("collection '{}' was made movable, or a partition of it is moving", known.name);
        return Err(Failure::new(ErrorCode::AlterRefused, message)
            .with_hint("wait for the move to finish, or create a collection with --colocate and copy the records to it"));
    }
    if known.settings.placement == Placement::Colocated {
        return Ok(Decision::Unchanged(known.clone()));
    }
    if let Some(place) = known.partitions.iter().find(|place| place.shard != 1) {
        let message = format!(
            "partition {} of collection '{}' is in shard {}, and colocated collections are in shard 1",
            place.number, known.name, place.shard
        );
        return Err(Failure::new(ErrorCode::AlterRefused, message)
            .with_hint("create a collection with --colocate, and copy the records to it"));
    }
    let settings = CollectionSettings { placement: Placement::Colocated, ..known.settings };
    Ok(Decision::Write(next_row(node, known, settings)?, None))
}

fn create(
    node: &Node,
    name: &CollectionName,
    settings: CollectionSettings,
    properties: Properties,
    layout: Layout,
) -> Result<Decision, Failure> {
    let Ok(known) = node.route(name.as_str()) else {
        let properties = (!properties.is_empty()).then_some(properties);
        return Ok(Decision::Write(new_row(node, name, settings, layout)?, properties));
    };
    let has_properties =
        properties.iter().all(|(name, value)| known.properties.get(name) == Some(value));
    // Later splits do not make it another collection.
    let row = &known.collection;
    let first_ranges = row.layout.ranges.iter().filter(|range| range.parent.is_none());
    let has_layout =
        first_ranges.map(|range| &range.from).eq(layout.ranges.iter().map(|range| &range.from))
            && (row.is_movable() || !layout.is_marked_movable);
    let partitions = if row.has_ranges() { row.settings.partitions } else { settings.partitions };
    if row.settings == (CollectionSettings { partitions, ..settings })
        && has_properties
        && has_layout
    {
        return Ok(Decision::Unchanged(known.collection.clone()));
    }
    let message = format!("collection '{name}' exists with other settings");
    Err(Failure::new(ErrorCode::CollectionExists, message)
        .with_hint(format!("prkdb collection describe {name}")))
}

fn mark_movable(known: &CollectionEntry) -> Decision {
    let mut row = known.clone();
    if row.is_movable() {
        return Decision::Unchanged(row);
    }
    (row.version, row.layout.is_marked_movable) = (known.version + 1, true);
    Decision::Write(row, None)
}

/// Returns the settings of a collection after a change. Where producers choose the partition of a key, partitions can
/// be added in spite of a key index.
///
/// # Errors
/// As [`CollectionChanges::of`].
pub fn altered(
    known: &CollectionSettings,
    properties: &Properties,
    mut changes: CollectionChanges,
) -> Result<CollectionSettings, AlterError> {
    let is_free = properties.contains_key(CLIENT_PARTITIONER.0);
    let Some(partitions) = changes.partitions.take_if(|_| is_free) else {
        return changes.of(known);
    };
    if partitions < known.partitions {
        return Err(AlterError::Fewer { partitions: known.partitions });
    }
    changes.of(&CollectionSettings { partitions, ..*known })
}

fn drop_row(
    catalog: &Catalog,
    name: &CollectionName,
    route: Result<Arc<Route>, Failure>,
) -> Result<Decision, Failure> {
    match route {
        Ok(route) => {
            let known = &route.collection;
            let row =
                CollectionEntry { version: known.version + 1, is_dropped: true, ..known.clone() };
            Ok(Decision::Write(row, None))
        }
        Err(not_found) => {
            let mut rows = catalog.collections.values();
            match rows.rfind(|row| row.is_dropped && row.name.folded() == name.folded()) {
                Some(row) => Ok(Decision::AlreadyDropped(row.clone(), not_found)),
                None => Err(not_found),
            }
        }
    }
}

/// Adds the properties that the node itself keeps to those that users set.
pub(super) fn with_own(mut properties: Properties, before: Option<&Route>) -> Properties {
    if before.is_some_and(|route| compaction::has_own_times(&route.properties)) {
        properties.insert(STAYS_MARKED.0.to_owned(), STAYS_MARKED.1.to_owned());
    }
    with_renames(properties, before.map_or(0, |route| route.renames))
}

/// Adds the number of renames, which a route keeps apart from the properties that users set.
fn with_renames(
    mut properties: BTreeMap<String, String>,
    renames: u32,
) -> BTreeMap<String, String> {
    if renames > 0 {
        properties.insert(RENAMES.to_owned(), renames.to_string());
    }
    properties
}

fn exists(name: &CollectionName) -> Failure {
    Failure::new(ErrorCode::CollectionExists, format!("collection '{name}' exists"))
}

/// Refuses the partitioner `client` for a collection that has a key index in several shards.
pub(super) fn check_one_shard(route: &Route) -> Result<(), Failure> {
    if route.shards().len() > 1 {
        let name = &route.collection.name;
        let message = format!(
            "collection '{name}' is spread over several shards, but the partitioner 'client' needs a single shard"
        );
        return Err(Failure::new(ErrorCode::AlterRefused, message)
            .with_hint("create a collection with --colocate, and copy the records to it"));
    }
    Ok(())
}

pub(super) fn numbers_gone(gone: NumbersGone) -> Failure {
    Failure::new(ErrorCode::Overloaded, gone.to_string())
}

/// Returns the first row of a collection.
pub(super) fn new_row(
    node: &Node,
    name: &CollectionName,
    settings: CollectionSettings,
    layout: Layout,
) -> Result<CollectionEntry, Failure> {
    let catalog = node.catalog();
    catalog.check_collections_left().map_err(numbers_gone)?;
    // Kafka clients may know higher leader epochs of this name from before a rewind.
    let min_epoch =
        if name.is_system() { 0 } else { fence::min_epoch(fence::settled_in(&catalog)) };
    let empty = CollectionEntry {
        id: catalog.next_collection(),
        version: 0,
        name: name.clone(),
        settings,
        created_ms: node.clock().wall_ms(),
        partitions: Vec::new(),
        is_dropped: false,
        layout: Layout { min_epoch, ..layout },
    };
    next_row(node, &empty, settings)
}

/// Returns the next version of a row, with a number and a shard for each added partition.
pub(super) fn next_row(
    node: &Node,
    known: &CollectionEntry,
    settings: CollectionSettings,
) -> Result<CollectionEntry, Failure> {
    let catalog = node.catalog();
    let added = u32::try_from(known.partitions.len()).unwrap_or(u32::MAX)..settings.partitions;
    if !added.is_empty() {
        catalog.check_partitions_left(added.end - added.start).map_err(numbers_gone)?;
    }
    // A collection with a key index grows only with the partitioner `client`, which needs all keys in one index.
    let keyed_shard = known
        .partitions
        .first()
        .filter(|_| settings.key_index == KeyIndex::On)
        .map(|place| place.shard);
    let mut choice = (known.is_movable() && !added.is_empty())
        .then(|| ShardChoice::new(node, &known.partitions));
    let mut shard = |number: u32| match settings.placement {
        // Every node needs these rows, and every node has the metadata shard.
        _ if known.name.as_str() == rows::TRANSACTIONS => 0,
        _ if [rows::ACCESS, rows::REPEATS, rows::MIRRORS].contains(&known.name.as_str()) => 0,
        Placement::Spread if let Some(choice) = &mut choice => choice.take(None),
        Placement::Spread => 1 + number % node.first_shards().max(1),
        Placement::Colocated => 1,
    };
    let mut row = CollectionEntry { version: known.version + 1, settings, ..known.clone() };
    let places = added.zip(catalog.next_partition()..);
    row.partitions.extend(places.map(|(number, partition)| PartitionPlace {
        partition,
        number,
        shard: keyed_shard.unwrap_or_else(|| shard(number)),
    }));
    Ok(row)
}
