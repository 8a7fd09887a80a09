//! Changes and renames collections.

use std::sync::Arc;

use prkdb_node::{
    Node,
    collections::{put_row, resized_row, update_shards},
    definitions::{Definition, define},
    outcome::Failure,
};
use prkdb_storage::kv::catalog::CollectionEntry;
use prkdb_types::{Cleanup, CollectionChanges, CollectionName, ErrorCode};

/// Changes a collection, with another cleanup if one is named; returns its row and whether that changed it.
pub(super) async fn alter(
    node: &Node,
    name: &CollectionName,
    (changes, cleanup): (CollectionChanges, Option<Cleanup>),
) -> Result<(CollectionEntry, bool), Failure> {
    let _one_at_a_time = node.lead_catalog().await?;
    let route = node.route(name.as_str())?;
    let known = &route.collection;
    let settings = changes.with_cleanup(cleanup, &known.settings).map_err(|error| {
        let message = format!("collection '{}': {error}", name.as_str());
        let failure = Failure::new(error.code(), message);
        if error.hint().is_empty() { failure } else { failure.with_hint(error.hint()) }
    })?;
    if settings == known.settings {
        // Repeating the request finishes a change that was interrupted.
        update_shards(node, known).await?;
        return Ok((known.clone(), false));
    }
    let row = resized_row(node, known, settings)?;
    put_row(node, &row).await?;
    update_shards(node, &row).await?;
    Ok((row, true))
}

/// Lets producers choose the partition of a key; returns whether that changed the collection.
pub(super) async fn use_client_partitioner(
    node: &Arc<Node>,
    name: &CollectionName,
) -> Result<bool, Failure> {
    node.check_leads(0)?;
    let route = node.route(name.as_str())?;
    if route.has_client_partitioner() || !route.is_keyed() {
        return Ok(false);
    }
    if route.shards().len() > 1 {
        let message = format!(
            "collection '{name}' is spread over shards, and the partitioner client needs one"
        );
        return Err(Failure::new(ErrorCode::AlterRefused, message)
            .with_hint("create a collection with --colocate, and copy"));
    }
    define(node, Definition::of(&route).with_client_partitioner()).await.map(|()| true)
}

/// Renames a collection; returns its row.
pub(super) async fn rename(
    node: &Node,
    name: &CollectionName,
    new_name: CollectionName,
) -> Result<CollectionEntry, Failure> {
    let _one_at_a_time = node.lead_catalog().await?;
    let route = node.route(name.as_str())?;
    let known = &route.collection;
    let catalog = node.catalog();
    // The new name may differ in its spelling only.
    if catalog.by_name(&new_name).is_some_and(|other| other.id != known.id) {
        let message = format!("collection '{}' exists", new_name.as_str());
        return Err(Failure::new(ErrorCode::CollectionExists, message));
    }
    let row = CollectionEntry { version: known.version + 1, name: new_name, ..known.clone() };
    put_row(node, &row).await?;
    update_shards(node, &row).await?;
    Ok(row)
}
