//! Decides how a collection gets all the settings that a client has declared, in one step.

use std::sync::Arc;

use prkdb_storage::kv::{
    catalog::CollectionEntry,
    compaction::{CLIENT_PARTITIONER, LAG_MS, Properties, TOMBSTONE_RETENTION_MS},
    layout::Layout,
};
use prkdb_types::{
    CollectionChanges, CollectionName, CollectionSettings, ErrorCode, Placement, topic,
};

use super::decide::{
    Decision, altered, changed_meanwhile, check_one_shard, colocate, new_row, next_row,
    not_altered, with_own,
};
use crate::{Node, outcome::Failure, router::Route};

/// All settings that a collection is to have.
#[derive(Clone, Debug)]
pub struct Declaration {
    /// Id and version of the row that the client has read; `None` if there was none.
    pub replaces: Option<(u32, u64)>,
    /// Its settings.
    pub settings: CollectionSettings,
    /// Whether it is marked as movable, and whether it has ranges. Their bounds count only for a new collection.
    pub layout: Layout,
    /// Its times of compaction, the partitioner `client`, and the settings that only Kafka has a name for.
    pub properties: Properties,
}

/// Returns whether a declaration that lacks this property removes it.
fn is_declared(property: &str) -> bool {
    [LAG_MS, TOMBSTONE_RETENTION_MS].contains(&property) || topic::kafka_only(property).is_ok()
}

pub(super) fn decide(
    node: &Node,
    name: &CollectionName,
    route: Result<Arc<Route>, Failure>,
    wanted: Declaration,
) -> Result<Decision, Failure> {
    let route = match route {
        Ok(route) => route,
        Err(failure) if failure.code != ErrorCode::CollectionNotFound => return Err(failure),
        Err(_) if wanted.replaces.is_some() => return Err(changed_meanwhile(name)),
        Err(_) => return create(node, name, wanted),
    };
    let was_read = wanted.replaces == Some((route.collection.id, route.collection.version));
    match alter(node, &route, wanted) {
        // The repeat of a request whose answer was lost finds a newer row, which has its settings.
        unchanged @ Ok(Decision::Unchanged(_)) => unchanged,
        decision if was_read => decision,
        _ => Err(changed_meanwhile(name)),
    }
}

pub(super) fn create(
    node: &Node,
    name: &CollectionName,
    wanted: Declaration,
) -> Result<Decision, Failure> {
    let Declaration { settings, layout, properties, .. } = wanted;
    let mut row = new_row(node, name, settings, layout)?;
    if properties.contains_key(CLIENT_PARTITIONER.0) {
        // A key may be in any partition, so all of them need the same key index.
        row.partitions.iter_mut().for_each(|place| place.shard = 1);
    }
    Ok(Decision::Write(row, (!properties.is_empty()).then_some(properties)))
}

pub(super) fn alter(node: &Node, route: &Route, wanted: Declaration) -> Result<Decision, Failure> {
    let known = &route.collection;
    check_lasting_choices(route, &wanted)?;
    if wanted.properties.contains_key(CLIENT_PARTITIONER.0) {
        check_one_shard(route)?;
    }
    if wanted.settings.placement != known.settings.placement {
        colocate(node, known)?;
    }
    let mut properties = route.properties.clone();
    properties.retain(|name, _| !is_declared(name));
    properties.extend(wanted.properties);

    let partitions = if known.has_ranges() { known.settings } else { wanted.settings }.partitions;
    let growth = CollectionChanges { partitions: Some(partitions), ..CollectionChanges::default() };
    altered(&known.settings, &properties, growth)
        .map_err(|error| not_altered(&known.name, error))?;

    let settings = CollectionSettings { partitions, ..wanted.settings };
    let mut row = CollectionEntry { settings, ..known.clone() };
    row.layout.is_marked_movable |= wanted.layout.is_marked_movable && !row.is_movable();
    let properties = (properties != route.properties).then(|| with_own(properties, Some(route)));
    if settings == known.settings && row.layout == known.layout && properties.is_none() {
        return Ok(Decision::Unchanged(row));
    }
    Ok(Decision::Write(next_row(node, &row, settings)?, properties))
}

/// Refuses to change a choice that is made at the creation, or that cannot be undone.
fn check_lasting_choices(route: &Route, wanted: &Declaration) -> Result<(), Failure> {
    let (known, settings) = (&route.collection, &wanted.settings);
    let unmarked = Layout { is_marked_movable: false, ..known.layout.clone() };
    let needs_mark = !CollectionEntry { layout: unmarked, ..known.clone() }.is_movable();
    let why = if settings.key_index != known.settings.key_index {
        "a key index cannot be added or removed"
    } else if wanted.layout.ranges.is_empty() == known.has_ranges()
        || settings.partitioner != known.settings.partitioner
    {
        "the partitioner cannot be changed, because existing keys would map to different partitions"
    } else if route.has_client_partitioner()
        && !wanted.properties.contains_key(CLIENT_PARTITIONER.0)
    {
        "it has the partitioner 'client', which cannot be undone"
    } else if (known.settings.placement, settings.placement)
        == (Placement::Colocated, Placement::Spread)
    {
        "it is colocated, which cannot be undone"
    } else if needs_mark && known.layout.is_marked_movable && !wanted.layout.is_marked_movable {
        "it is movable, which cannot be undone"
    } else {
        return Ok(());
    };
    Err(Failure::new(ErrorCode::AlterRefused, format!("collection '{}': {why}", known.name))
        .with_hint("create another collection with these settings, and copy the records to it"))
}
