//! Remembers which collection each topic name meant when a Kafka member was assigned its partitions.
//!
//! Kafka clients keep their positions and commit by name. If another collection gets that name, they would skip its first
//! records, so the group's members are removed. They rejoin, and continue as after a restart.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{CommitKey, Edit, Group, Roster, RowEdit, commits, store};
use crate::{Node, outcome::Failure, rows::Attempts};

/// The collection ID of each assigned topic name.
pub(super) type Topics = BTreeMap<String, u32>;

/// Adds an assigned name. A name that is already known keeps its collection.
pub(super) fn remember(topics: &mut Topics, name: &str, id: u32) {
    if !topics.contains_key(name) {
        topics.insert(name.to_owned(), id);
    }
}

/// Updates the names after the coordinator has assigned partitions to members with `group.protocol=consumer`.
pub(super) fn update_polled(node: &Node, roster: &mut Roster) {
    let is_polled = |id| roster.members.get(id).is_some_and(|member| member.polled.is_some());
    let owned = roster.owners.iter().filter(|(_, owner)| is_polled(*owner));
    let assigned: BTreeSet<u32> = owned.map(|(key, _)| key.collection).collect();
    roster.topics.retain(|_, id| assigned.contains(id));
    let catalog = node.catalog();
    let rows = assigned.iter().filter_map(|id| catalog.collections.get(id));
    for row in rows.filter(|row| !row.is_dropped) {
        remember(&mut roster.topics, row.name.as_str(), row.id);
    }
}

/// Returns an assigned name that belongs to another collection in this node's catalogue.
///
/// The catalogue may be outdated. That is safe, because the names of a commit were resolved with the same or an older
/// catalogue, so the commit then goes to the old collection.
pub(super) fn reused<'a>(node: &Node, roster: &'a Roster) -> Option<&'a str> {
    let is_reused = |(name, id): &(&String, &u32)| {
        node.route(name).is_ok_and(|route| route.collection.id != **id)
    };
    roster.topics.iter().find(is_reused).map(|(name, _)| name.as_str())
}

/// Returns a group with some of its offsets. If an assigned name was reused, it first removes the members.
pub(super) async fn read_checked(
    node: &Arc<Node>,
    name: &str,
    keys: &[CommitKey],
) -> Result<Group, Failure> {
    let mut attempts = Attempts::default();
    loop {
        let group = store::read_commits(node, name, keys).await?;
        if reused(node, &group.roster).is_none() {
            return Ok(group);
        }
        attempts.is_applied(Box::pin(dismiss(node, name, &group)).await)?;
    }
}

async fn dismiss(node: &Arc<Node>, name: &str, group: &Group) -> Result<(), Failure> {
    // The previous coordinator may have had a newer catalogue.
    node.catch_up_catalog().await?;
    let Some(topic) = reused(node, &group.roster) else { return Ok(()) };
    let edit = Edit { row: RowEdit::Dismiss, ..Edit::default() };
    commits::write(node, name, (group, &[]), edit).await?;
    tracing::warn!(
        group = name,
        topic,
        "removed the members of a group, because the name of their topic now belongs to another collection"
    );
    node.coordinator().classic.reload(node, name);
    Ok(())
}
