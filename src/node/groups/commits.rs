//! Reads, writes and deletes committed offsets.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_proto::v1;
use prkdb_types::{ErrorCode, shell};
use tokio::time::Instant;

use super::{
    COLLECTION, Change, Commit, CommitKey, Edit, Group, RowEdit, check_coordinates, check_name,
    classic, continues, settings, start::Start, store,
};
use crate::{
    Node, catalog,
    context::Context,
    forward::figures::{all_bounds, resolve_all},
    limits::REQUEST_TIME_MAX,
    outcome::Failure,
    read::Position,
    router::Route,
    rows::Attempts,
    security::{Action, Resource},
};

/// Interval at which a fetch checks whether pending offsets are decided.
const PENDING_PAUSE: std::time::Duration = std::time::Duration::from_millis(50);

/// Returns the failure for a group that does not exist.
pub(super) fn not_found(group: &str) -> Failure {
    Failure::new(ErrorCode::GroupNotFound, format!("consumer group not found: {group}"))
        .with_hint("prkdb consumer list")
}

/// Checks the caller's right to a group, and that this node coordinates it.
///
/// # Errors
/// [`ErrorCode::PermissionDenied`], [`ErrorCode::InvalidArgument`], [`ErrorCode::NoLeader`].
pub(super) fn admit(context: &Context, action: Action, group: &str) -> Result<(), Failure> {
    context.authorise(action, Resource::Group(group))?;
    check_name(group)?;
    check_coordinates(&context.node, Some(group))
}

/// Changes a group, provided that it is unchanged since it was read. Creates the internal collection, if it is missing.
///
/// # Errors
/// As [`store::write`].
pub(super) async fn write(
    node: &Arc<Node>,
    name: &str,
    rests_on: (&Group, &[CommitKey]),
    edit: Edit,
) -> Result<(), Failure> {
    catalog::ensure_internal(node, COLLECTION, settings()).await?;
    let deadline = Instant::now() + REQUEST_TIME_MAX;
    store::write(node, name, rests_on, edit, deadline).await.map(drop)
}

/// Returns a group, after removing members whose session has expired.
///
/// # Errors
/// As [`store::read`].
pub(super) async fn read(node: &Arc<Node>, name: &str) -> Result<Group, Failure> {
    Box::pin(node.coordinator().refresh(node, name)).await?;
    store::read(node, name).await
}

/// Waits until [`bounds`] knows all acknowledged writes of the partitions.
///
/// # Errors
/// [`ErrorCode::PartitionNotFound`], [`ErrorCode::NoLeader`].
pub(super) async fn catch_up(
    node: &Node,
    partitions: impl Iterator<Item = (&Arc<Route>, u32)>,
) -> Result<(), Failure> {
    let places = partitions.map(|(route, number)| Ok((route.place(number)?, Position::Latest)));
    resolve_all(node, &places.collect::<Result<Vec<_>, Failure>>()?).await.map(drop)
}

/// Refuses a group that has members.
///
/// # Errors
/// [`ErrorCode::GroupActive`].
pub(super) fn check_inactive(name: &str, group: &Group) -> Result<(), Failure> {
    check_none_pending(name, group)?;
    let count = group.roster.members.len();
    if count == 0 {
        return Ok(());
    }
    let members = if count == 1 { "an active member" } else { "active members" };
    Err(active(name, members))
}

fn active(name: &str, members: &str) -> Failure {
    let message = format!("group '{name}' has {members}; nothing was changed");
    Failure::new(ErrorCode::GroupActive, message).with_hint(format!(
        "stop the consumers, and wait: prkdb consumer wait {}",
        shell::name_with(name, "--state empty --timeout 1m")
    ))
}

/// Refuses a group whose offsets an open Kafka transaction may still change.
pub(super) fn check_none_pending(name: &str, group: &Group) -> Result<(), Failure> {
    if group.pending.is_empty() {
        return Ok(());
    }
    let message = format!("group '{name}' has offsets in an open transaction; nothing was changed");
    Err(Failure::new(ErrorCode::GroupActive, message).with_hint("prkdb transaction list"))
}

/// Returns a group once the Kafka transactions that have offsets of a collection at present have ended.
async fn read_stable(context: &Context, name: &str, collection: u32) -> Result<Group, Failure> {
    let mut group = store::read(&context.node, name).await?;
    let mut awaited: Vec<CommitKey> =
        group.pending.iter().copied().filter(|key| key.collection == collection).collect();
    while !awaited.is_empty() {
        if Instant::now() + 2 * PENDING_PAUSE >= context.deadline {
            let message = format!("group '{name}' has offsets in an open transaction");
            return Err(
                Failure::new(ErrorCode::Deadline, message).with_hint("prkdb transaction list")
            );
        }
        tokio::time::sleep(PENDING_PAUSE).await;
        let before = std::mem::replace(&mut group, store::read(&context.node, name).await?);
        awaited.retain(|key| {
            group.pending.contains(key) && group.commits.get(key) == before.commits.get(key)
        });
    }
    Ok(group)
}

/// Returns a group's committed offsets in a collection.
///
/// # Errors
/// [`ErrorCode::PermissionDenied`], [`ErrorCode::CollectionNotFound`], and the errors of reading the group.
pub async fn fetch(
    context: &Context,
    request: v1::FetchOffsetsRequest,
) -> Result<v1::FetchOffsetsReply, Failure> {
    admit(context, Action::Read, &request.group)?;
    let route = context.current_route(Action::Read, &request.collection).await?;
    let group = read_stable(context, &request.group, route.collection.id).await?;
    let offsets = of_collection(&group, route.collection.id)
        .map(|(key, commit)| v1::CommittedOffset {
            partition: key.partition,
            offset: commit.offset,
            continues: None,
        })
        .collect();
    let collection_id = route.collection.id;
    let partitions_at_start =
        group.partitions_at_start.get(&collection_id).copied().unwrap_or_default();
    let starts = (partitions_at_start..route.table.partitions())
        .filter(|&partition| {
            group.committed(CommitKey { collection: collection_id, partition }).is_none()
        })
        .filter_map(|partition| match Start::of_group(&group, &route.collection, partition)? {
            Start::Offset(offset) => {
                Some(v1::CommittedOffset { partition, offset, continues: None })
            }
            Start::Earliest => None,
        })
        .collect();
    let missed_deletions = Box::pin(super::deletions::missed(&context.node, &group, &route)).await;
    Ok(v1::FetchOffsetsReply {
        collection_id,
        offsets,
        partitions_at_start,
        starts,
        missed_deletions,
    })
}

/// Commits offsets of a group in a collection.
///
/// # Errors
/// [`ErrorCode::PermissionDenied`], [`ErrorCode::NotOwner`], [`ErrorCode::GroupActive`], [`ErrorCode::OffsetOutOfRange`],
/// [`ErrorCode::OffsetsMoved`].
pub async fn commit(
    context: &Context,
    request: v1::CommitOffsetsRequest,
) -> Result<v1::CommitOffsetsReply, Failure> {
    admit(context, Action::Commit, &request.group)?;
    // Commits of members are too many for the audit log.
    if request.member.is_empty() {
        context.commits_to(&request.group);
        for one in &request.offsets {
            context.changes_offset(&request.collection, one.partition, Some(one.offset));
        }
    }
    let is_meant = |route: &Arc<Route>| {
        let has_partitions = request.offsets.iter().all(|one| route.place(one.partition).is_ok());
        route.collection.id == request.collection_id && has_partitions
    };
    let route = match context.route(Action::Read, &request.collection).ok().filter(is_meant) {
        Some(route) => route,
        None => context.current_route(Action::Read, &request.collection).await?,
    };
    route.check_id(request.collection_id)?;
    let node = &context.node;
    let wanted = checked_offsets(node, &route, &request.offsets).await?;
    let keys: Vec<CommitKey> = wanted.keys().copied().collect();
    let by = (request.member, request.sequence);
    let mut attempts = Attempts::default();
    loop {
        // The group's row stores the owners. The commit is conditional on that row, and on the
        // commits that it replaces.
        let group = store::read_commits(node, &request.group, &keys).await?;
        check_owner(&route, (&request.group, &group), &by.0, &keys)?;
        let continued = request.offsets.iter().try_for_each(|one| {
            let place = (&*route, one.partition);
            if by.0.is_empty() && continues::is_exact(node) {
                continues::check_presence(
                    (&request.group, &group),
                    place,
                    one.continues,
                    ErrorCode::OffsetsMoved,
                )?;
            }
            continues::check(
                (&request.group, &group),
                place,
                one.continues,
                ErrorCode::OffsetsMoved,
            )
        });
        if let Err(moved) = continued {
            let is_retry =
                wanted.iter().all(|(key, offset)| group.committed(*key) == Some(*offset));
            return if is_retry { Ok(v1::CommitOffsetsReply {}) } else { Err(moved) };
        }
        let commits: Vec<Change> = wanted
            .iter()
            .filter(|(key, _)| group.last_sequence(&by.0, **key).is_none_or(|last| last < by.1))
            .map(|(key, offset)| Change { key: *key, offset: Some(*offset) })
            .collect();
        if commits.is_empty() {
            return Ok(v1::CommitOffsetsReply {});
        }
        super::audit::rewind(
            context,
            (&group, &by.0),
            commits.iter().map(|it| (it.key, it.offset)),
        );
        // The clone is of a short name.
        let edit = Edit { commits, by: by.clone(), ..Edit::default() };
        if attempts.is_applied(write(node, &request.group, (&group, &keys), edit).await)? {
            return Ok(v1::CommitOffsetsReply {});
        }
    }
}

/// Returns the offsets of a commit by partition. Refuses an offset beyond the end of its partition.
pub(super) async fn checked_offsets(
    node: &Node,
    route: &Arc<Route>,
    offsets: &[v1::CommittedOffset],
) -> Result<BTreeMap<CommitKey, u64>, Failure> {
    let is_known = |one: &&v1::CommittedOffset| {
        let known = route.place(one.partition).and_then(|place| all_bounds(node, place));
        known.is_ok_and(|known| one.offset <= known.high_watermark)
    };
    // Another node may have more of these partitions by now.
    let doubtful: Vec<_> =
        offsets.iter().filter(|one| !is_known(one)).map(|one| (route, one.partition)).collect();
    Box::pin(catch_up(node, doubtful.into_iter())).await?;
    let mut checked = BTreeMap::new();
    for &v1::CommittedOffset { partition, offset, .. } in offsets {
        let end = all_bounds(node, route.place(partition)?)?.high_watermark;
        if offset > end {
            let name = route.collection.name.as_str();
            let message = format!("{name}/{partition} ends at {end}: there is no offset {offset}");
            return Err(Failure::new(ErrorCode::OffsetOutOfRange, message));
        }
        checked.insert(CommitKey { collection: route.collection.id, partition }, offset);
    }
    Ok(checked)
}

/// Deletes a group without members, and its commits. The caller must be allowed to read their collections.
///
/// # Errors
/// [`ErrorCode::PermissionDenied`], [`ErrorCode::GroupNotFound`], [`ErrorCode::GroupActive`].
pub async fn delete(context: &Context, name: &str) -> Result<v1::DeleteGroupReply, Failure> {
    admit(context, Action::Delete, name)?;
    let node = &context.node;
    let is_readable = |route: &Arc<Route>| {
        context.may(Action::Read, Resource::Collection(route.collection.name.as_str()))
    };
    let mut attempts = Attempts::default();
    loop {
        let group = read(node, name).await?;
        if group.version.is_none() {
            return Err(not_found(name));
        }
        if !committed_to(node, &group)?.iter().all(is_readable) {
            // The message leaves out the collection, whose name the caller may not see.
            let message = format!(
                "group '{name}' also has offsets in a collection that you may not read; nothing was changed"
            );
            return Err(Failure::new(ErrorCode::PermissionDenied, message).with_hint(
                "ask an admin, or delete your own offsets: prkdb consumer delete-offsets",
            ));
        }
        check_inactive(name, &group)?;
        let commits = group.commits.keys().map(|key| Change { key: *key, offset: None }).collect();
        let edit = Edit { commits, row: RowEdit::Remove, ..Edit::default() };
        if attempts.is_applied(write(node, name, (&group, &[]), edit).await)? {
            return Ok(v1::DeleteGroupReply {});
        }
    }
}

/// Deletes the commits of a group in a collection that none of its members reads.
///
/// # Errors
/// [`ErrorCode::PermissionDenied`], [`ErrorCode::GroupNotFound`], [`ErrorCode::GroupActive`].
pub async fn delete_offsets(
    context: &Context,
    request: v1::DeleteOffsetsRequest,
) -> Result<v1::DeleteOffsetsReply, Failure> {
    let v1::DeleteOffsetsRequest { group: name, collection, partitions } = request;
    admit(context, Action::Delete, &name)?;
    let route = context.current_route(Action::Read, &collection).await?;
    for partition in &partitions {
        route.place(*partition)?;
    }
    let all = 0..route.table.partitions();
    let asked = all.filter(|number| partitions.is_empty() || partitions.contains(number));
    let keys: Vec<_> =
        asked.map(|partition| CommitKey { collection: route.collection.id, partition }).collect();
    match Box::pin(classic::delete_offsets(context, &name, &keys)).await {
        Ok(deleted) => {
            let partitions = deleted.iter().map(|key| key.partition).collect();
            Ok(v1::DeleteOffsetsReply { partitions })
        }
        Err(classic::Refusal::Failed(failure)) => Err(failure),
        Err(_) => Err(active(&name, &format!("active members that read '{collection}'"))),
    }
}

/// Refuses a commit from a caller that does not own the partitions. Without members, anybody may commit.
pub(super) fn check_owner(
    route: &Route,
    (name, group): (&str, &Group),
    member: &str,
    keys: &[CommitKey],
) -> Result<(), Failure> {
    if member.is_empty() {
        return check_inactive(name, group);
    }
    let is_own = |key: &&CommitKey| group.roster.owners.get(key).is_some_and(|own| own == member);
    match keys.iter().find(|key| !is_own(key)) {
        None => Ok(()),
        Some(key) => {
            let (name, partition) = (route.collection.name.as_str(), key.partition);
            let message =
                format!("{name}/{partition} is not assigned to this member; nothing was committed");
            Err(Failure::new(ErrorCode::NotOwner, message).with_hint("join the group again"))
        }
    }
}

fn of_collection(group: &Group, collection: u32) -> impl Iterator<Item = (&CommitKey, &Commit)> {
    let key = |partition| CommitKey { collection, partition };
    group.commits.range(key(0)..=key(u32::MAX))
}

/// Returns the routes of the collections that a group has committed to and that still exist, by name.
pub(super) fn committed_to(node: &Node, group: &Group) -> Result<Vec<Arc<Route>>, Failure> {
    routes_of(node, group.commits.keys().map(|key| key.collection))
}

/// Returns the routes of those collections that still exist, by name.
pub(super) fn routes_of(
    node: &Node,
    ids: impl Iterator<Item = u32>,
) -> Result<Vec<Arc<Route>>, Failure> {
    let catalog = node.catalog();
    let mut routes = BTreeMap::new();
    for id in ids {
        if let Some(row) = catalog.collections.get(&id).filter(|row| !row.is_dropped) {
            routes.insert(row.name.as_str(), node.route(row.name.as_str())?);
        }
    }
    Ok(routes.into_values().collect())
}
