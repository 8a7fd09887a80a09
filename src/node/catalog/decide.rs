//! Decides a change of a collection, and places new partitions. The caller has the catalogue's lock.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_storage::kv::catalog::{Catalog, CollectionEntry, NumbersGone};
use prkdb_types::{
    CollectionName, CollectionSettings, ErrorCode, Placement, command::PartitionPlace,
};

use super::{Change, Definition};
use crate::{
    Node,
    cluster::LEVEL_OF_PROPERTIES,
    outcome::Failure,
    repeats,
    router::{RENAMES, Route},
    security,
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
    let (catalog, route) = (node.catalog(), node.route(name.as_str()));
    let known = catalog.by_name(name);
    match change {
        Change::Create(settings) => match known {
            None => Ok(Decision::Write(new_row(node, name, settings)?, None)),
            Some(known) if known.settings == settings => Ok(Decision::Unchanged(known.clone())),
            Some(_) => {
                let message = format!("collection '{name}' exists with other settings");
                Err(Failure::new(ErrorCode::CollectionExists, message)
                    .with_hint(format!("prkdb collection describe {name}")))
            }
        },
        Change::Alter { changes, cleanup, client_partitioner } => {
            let route = route?;
            let known = &route.collection;
            let properties =
                if client_partitioner { with_client_partitioner(&route)? } else { None };
            let settings = changes.with_cleanup(cleanup, &known.settings).map_err(|error| {
                let failure = Failure::new(error.code(), format!("collection '{name}': {error}"));
                if error.hint().is_empty() { failure } else { failure.with_hint(error.hint()) }
            })?;
            if settings == known.settings && properties.is_none() {
                return Ok(Decision::Unchanged(known.clone()));
            }
            let properties = properties.map(|properties| with_renames(properties, route.renames));
            Ok(Decision::Write(next_row(node, known, settings)?, properties))
        }
        Change::Define(Definition { replaces, settings, properties, .. }) => {
            let row = match (known, replaces) {
                (None, None) => new_row(node, name, settings)?,
                (Some(_), None) => return Err(exists(name)),
                (Some(known), Some(read)) if (known.id, known.version) == read => {
                    next_row(node, known, settings)?
                }
                _ => {
                    let message = format!("collection '{name}' was changed meanwhile");
                    return Err(Failure::new(ErrorCode::VersionMismatch, message));
                }
            };
            Ok(Decision::Write(
                row,
                Some(with_renames(properties, route.map_or(0, |route| route.renames))),
            ))
        }
        Change::Rename(new_name) => {
            let route = route?;
            let row = next_row(node, &route.collection, route.collection.settings)?;
            // The new name may differ in its spelling only.
            if catalog.by_name(&new_name).is_some_and(|other| other.id != row.id) {
                return Err(exists(&new_name));
            }
            // Kafka clients address a topic by an id, which must change with the name. The oldest release has no such clients.
            let properties = node
                .cluster()
                .has_level(LEVEL_OF_PROPERTIES)
                .then(|| with_renames(route.properties.clone(), route.renames.wrapping_add(1)));
            Ok(Decision::Write(CollectionEntry { name: new_name, ..row }, properties))
        }
        Change::Drop => drop_row(&catalog, name, route),
    }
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

/// Returns the properties with which producers choose the partition of a key; `None` if they do already.
fn with_client_partitioner(route: &Route) -> Result<Option<BTreeMap<String, String>>, Failure> {
    if route.has_client_partitioner() || !route.is_keyed() {
        return Ok(None);
    }
    if route.shards().len() > 1 {
        let name = &route.collection.name;
        let message = format!(
            "collection '{name}' is spread over shards, and the partitioner client needs one"
        );
        return Err(Failure::new(ErrorCode::AlterRefused, message)
            .with_hint("create a collection with --colocate, and copy"));
    }
    Ok(Some(Definition::of(route).with_client_partitioner().properties))
}

fn numbers_gone(gone: NumbersGone) -> Failure {
    Failure::new(ErrorCode::Overloaded, gone.to_string())
}

/// Returns the first row of a collection.
fn new_row(
    node: &Node,
    name: &CollectionName,
    settings: CollectionSettings,
) -> Result<CollectionEntry, Failure> {
    let catalog = node.catalog();
    catalog.check_collections_left().map_err(numbers_gone)?;
    let empty = CollectionEntry {
        id: catalog.next_collection(),
        version: 0,
        name: name.clone(),
        settings,
        created_ms: node.clock().wall_ms(),
        partitions: Vec::new(),
        is_dropped: false,
    };
    next_row(node, &empty, settings)
}

/// Returns the next version of a row, with a number and a shard for each added partition.
fn next_row(
    node: &Node,
    known: &CollectionEntry,
    settings: CollectionSettings,
) -> Result<CollectionEntry, Failure> {
    let catalog = node.catalog();
    let added = u32::try_from(known.partitions.len()).unwrap_or(u32::MAX)..settings.partitions;
    if !added.is_empty() {
        catalog.check_partitions_left(added.end - added.start).map_err(numbers_gone)?;
    }
    let shard = |number: u32| match settings.placement {
        // Every node needs users and repeats, and every node has the metadata shard.
        _ if [security::COLLECTION, repeats::COLLECTION].contains(&known.name.as_str()) => 0,
        Placement::Spread => 1 + number % node.shards().data_shards().max(1),
        Placement::Colocated => 1,
    };
    let mut row = CollectionEntry { version: known.version + 1, settings, ..known.clone() };
    let places = added.zip(catalog.next_partition()..);
    row.partitions.extend(places.map(|(number, partition)| PartitionPlace {
        partition,
        number,
        shard: shard(number),
    }));
    Ok(row)
}
