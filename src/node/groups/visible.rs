//! The part of a group that a caller may see. A right to a group is no right to the collections that it reads.

use std::{collections::BTreeSet, sync::Arc};

use super::Group;
use crate::{context::Context, security::Resource};

/// Returns whether the caller may see a collection, which may have been dropped.
pub fn is_visible(context: &Context, collection: u32) -> bool {
    let catalog = context.node.catalog();
    let name = catalog.collections.get(&collection).map_or("", |row| row.name.as_str());
    context.lists(Resource::Collection(name))
}

/// Returns whether a group has offsets in an existing collection that the caller may not see.
pub(super) fn has_hidden_offsets(context: &Context, group: &Group) -> bool {
    let (catalog, read) = (context.node.catalog(), group.commits.keys().map(|key| key.collection));
    let read: BTreeSet<u32> = read.collect();
    read.into_iter().any(|id| !is_visible(context, id) && catalog.live().any(|row| row.id == id))
}

/// Removes the offsets and partitions of the collections that the caller may not see. The result is for showing, and
/// must not be written.
pub fn visible_part(context: &Context, mut group: Group) -> Group {
    let read = group.roster.members.values().flat_map(|member| member.collections.iter().copied());
    let keys = group.commits.keys().chain(group.roster.owners.keys());
    let mut hidden: BTreeSet<u32> = keys.map(|key| key.collection).chain(read).collect();
    hidden.retain(|collection| !is_visible(context, *collection));
    group.commits.retain(|key, _| !hidden.contains(&key.collection));
    let roster = Arc::make_mut(&mut group.roster);
    roster.owners.retain(|key, _| !hidden.contains(&key.collection));
    for member in roster.members.values_mut() {
        member.collections.retain(|collection| !hidden.contains(collection));
    }
    group
}
