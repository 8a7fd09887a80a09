//! Changes the members of a group. The caller has the group's turn.

use std::sync::Arc;

use prkdb_storage::kv::catalog::Catalog;
use prkdb_types::ErrorCode;
use tokio::time::Instant;

use super::{Live, collections_of, lock};
use crate::{
    Node,
    groups::{Balanced, Change, CommitKey, Edit, Roster, RowEdit, store, topics},
    limits::REQUEST_TIME_MAX,
    outcome::Failure,
    rows::Attempts,
};

/// A group after its last change.
#[derive(Debug)]
pub(super) struct Known {
    /// Version of the group's own row.
    pub(super) version: Option<u64>,
    /// The catalogue that it was balanced with.
    pub(super) catalog: Arc<Catalog>,
    pub(super) balanced: Arc<Balanced>,
}

/// Changes the members of a group, assigns the partitions that are free then, and notifies the members.
pub(super) async fn balance<T>(
    node: &Arc<Node>,
    name: &str,
    live: &Live,
    event: impl Fn(&mut Roster) -> T,
) -> Result<T, Failure> {
    let (balanced, answer) = change(node, name, live, event).await?;
    lock(&live.present).notify_members(&balanced);
    Ok(answer)
}

/// Stores the members and owners after an event, without members whose deadline has passed.
pub(super) async fn change<T>(
    node: &Arc<Node>,
    name: &str,
    live: &Live,
    event: impl Fn(&mut Roster) -> T,
) -> Result<(Arc<Balanced>, T), Failure> {
    let mut attempts = Attempts::default();
    loop {
        // A new coordinator may not know a collection yet that the group reads.
        node.catch_up_catalog().await?;
        let catalog = node.catalog();
        let is_same = |known: &Known| Arc::ptr_eq(&known.catalog, &catalog);
        let has_same_catalog = lock(&live.present).known.as_ref().is_some_and(is_same);
        // The offsets are read only to remove those of dropped collections.
        let group = if has_same_catalog {
            store::read_commits(node, name, &[]).await?
        } else {
            store::read(node, name).await?
        };
        if topics::reused(node, &group.roster).is_some() {
            Box::pin(topics::read_checked(node, name, &[])).await?;
            continue;
        }
        if group.roster.classic.is_some() {
            return beside_kafka_members(name, event);
        }
        let mut roster = Roster::clone(&group.roster);
        let lapsed = lock(&live.present).attendance.lapsed(Instant::now());
        for id in &lapsed {
            roster.leave(id);
        }
        let answer = event(&mut roster);
        // The event may have seen a newer catalogue.
        let collections = collections_of(&node.catalog(), &roster);
        let mut balanced = Balanced::new(roster, &collections);
        topics::update_polled(node, Arc::make_mut(&mut balanced.roster));
        let balanced = Arc::new(balanced);
        let is_gone =
            |key: &&CommitKey| catalog.is_dropped(key.collection) && !group.pending.contains(key);
        let gone = group.commits.keys().filter(is_gone);
        let commits: Vec<Change> = gone.map(|key| Change { key: *key, offset: None }).collect();
        let mut version = group.version;
        if balanced.roster != group.roster || !commits.is_empty() {
            let row = RowEdit::Roster(Arc::clone(&balanced.roster));
            let edit = Edit { commits, row, ..Edit::default() };
            let deadline = Instant::now() + REQUEST_TIME_MAX;
            let written = store::write(node, name, (&group, &[]), edit, deadline).await;
            if !attempts.is_applied(written.map(|new| version = Some(new)))? {
                continue;
            }
            assert!(version > group.version, "the versions of a row rise");
            for member in lapsed.iter().filter(|id| group.roster.members.contains_key(*id)) {
                tracing::info!(group = name, member, "removed a member whose session has expired");
            }
        }
        lock(&live.present).known =
            Some(Known { version, catalog, balanced: Arc::clone(&balanced) });
        return Ok((balanced, answer));
    }
}

/// Handles an event in a group of Kafka clients, which has none of our members and takes none.
fn beside_kafka_members<T>(
    name: &str,
    event: impl Fn(&mut Roster) -> T,
) -> Result<(Arc<Balanced>, T), Failure> {
    let mut ours = Roster::default();
    let answer = event(&mut ours);
    if ours.members.is_empty() {
        return Ok((Arc::default(), answer));
    }
    let message = format!(
        "group '{name}' has Kafka clients with the classic protocol as members, so other clients cannot join it"
    );
    Err(Failure::new(ErrorCode::GroupActive, message).with_hint(format!(
        "stop them first: prkdb consumer members {}",
        prkdb_types::shell::name_with(name, "")
    )))
}
