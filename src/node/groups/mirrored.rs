//! The offsets that a mirror copies from its source. They never replace a commit of a client.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_proto::v1::{self, read_mirror_group_reply::Removal};
use prkdb_types::ErrorCode;

use super::{
    Change, CommitKey, CommitNote, Edit, Group, check_coordinates, check_name,
    commits::{self, check_inactive, checked_offsets},
    deletions,
};
use crate::{
    context::Context,
    outcome::{Failure, invalid},
    rows::Attempts,
    security::{Action, Resource},
};

/// The longest metadata of an offset that every version of Kafka's protocol can return, in bytes.
const METADATA_BYTES_MAX: usize = 32_767;

fn admit(context: &Context, group: &str) -> Result<(), Failure> {
    context.authorise_routine(Action::Reset, Resource::Group(group))?;
    check_name(group)?;
    check_coordinates(&context.node, Some(group))
}

/// Returns the offsets of a group in the mirrors that the caller may see, and how far compaction has removed their tombstones.
///
/// # Errors
/// [`ErrorCode::PermissionDenied`], and the errors of reading a group.
pub async fn read(
    context: &Context,
    request: &v1::ReadMirrorGroupRequest,
) -> Result<v1::ReadMirrorGroupReply, Failure> {
    let name = &request.group;
    admit(context, name)?;
    context.node.catch_up_catalog().await?;
    let (group, catalog) = (commits::read(&context.node, name).await?, context.node.catalog());
    let offsets = group.commits.iter().filter_map(|(key, commit)| {
        let row = catalog
            .collections
            .get(&key.collection)
            .filter(|row| !row.is_dropped && row.is_mirror())?;
        context.lists(Resource::Collection(row.name.as_str())).then(|| v1::MirrorOffset {
            collection: row.name.to_string(),
            collection_id: row.id,
            partition: key.partition,
            offset: commit.offset,
            metadata: commit.note.metadata.clone(),
            is_mirrored: commit.note.is_mirrored,
            continues: None,
        })
    });
    Ok(v1::ReadMirrorGroupReply {
        offsets: offsets.collect(),
        is_active: check_inactive(name, &group).is_err(),
        removals: removals(context, &request.collections).await,
    })
}

async fn removals(context: &Context, collections: &[String]) -> Vec<Removal> {
    let mut removals = Vec::new();
    for name in collections.iter().collect::<BTreeSet<_>>() {
        // A mirror of a dry run may not exist.
        if let Ok(route) = context.node.route(name)
            && context.lists(Resource::Collection(name))
        {
            let found = deletions::removals(&context.node, &route.collection, |_| true).await;
            removals.extend(found.into_iter().map(|(partition, it)| Removal {
                collection: name.clone(),
                partition,
                end: it.removed_tombstones_end,
            }));
        }
    }
    removals
}

/// Copies offsets of a group.
///
/// # Errors
/// [`ErrorCode::PermissionDenied`], [`ErrorCode::MirrorRefused`], [`ErrorCode::OffsetOutOfRange`], [`ErrorCode::GroupActive`],
/// [`ErrorCode::OffsetsMoved`].
pub async fn commit(
    context: &Context,
    request: v1::CommitMirrorGroupRequest,
) -> Result<v1::CommitMirrorGroupReply, Failure> {
    let (node, name) = (&context.node, &request.group);
    admit(context, name)?;
    let wanted = checked(context, &request.offsets).await?;
    let keys: Vec<CommitKey> = wanted.keys().copied().collect();
    let mut attempts = Attempts::default();
    while !keys.is_empty() {
        let group = commits::read(node, name).await?;
        check_inactive(name, &group)?;
        wanted
            .iter()
            .try_for_each(|(key, offset)| check_replaceable((name, &group), *key, offset))?;
        let note = |offset: &v1::MirrorOffset| CommitNote {
            metadata: offset.metadata.clone(),
            is_mirrored: true,
            ..CommitNote::default()
        };
        let edit = Edit {
            commits: wanted
                .iter()
                .map(|(key, it)| Change { key: *key, offset: Some(it.offset) })
                .collect(),
            notes: wanted.iter().map(|(key, offset)| (*key, note(offset))).collect(),
            ..Edit::default()
        };
        if attempts.is_applied(commits::write(node, name, (&group, &keys), edit).await)? {
            break;
        }
    }
    Ok(v1::CommitMirrorGroupReply {})
}

/// Returns the offsets by partition, if each is within a mirror that the caller owns.
async fn checked<'a>(
    context: &Context,
    offsets: &'a [v1::MirrorOffset],
) -> Result<BTreeMap<CommitKey, &'a v1::MirrorOffset>, Failure> {
    let mut by_mirror = BTreeMap::<_, Vec<_>>::new();
    for one in offsets {
        if one.metadata.len() > METADATA_BYTES_MAX {
            return Err(invalid(format!(
                "the metadata of an offset is {} bytes, limit {METADATA_BYTES_MAX} bytes",
                one.metadata.len()
            )));
        }
        let offset =
            v1::CommittedOffset { partition: one.partition, offset: one.offset, continues: None };
        by_mirror.entry((one.collection.as_str(), one.collection_id)).or_default().push(offset);
    }
    for (name, _) in by_mirror.keys() {
        context.authorise_routine(Action::Manage, Resource::Collection(name))?;
    }
    context.node.catch_up_catalog().await?;
    for ((name, id), offsets) in by_mirror {
        let route = context.node.route(name)?;
        if route.collection.id != id || !route.collection.is_mirror() {
            return Err(Failure::new(
                ErrorCode::MirrorRefused,
                format!("collection '{name}' was promoted or replaced"),
            ));
        }
        checked_offsets(&context.node, &route, &offsets).await?;
    }
    Ok(offsets
        .iter()
        .map(|it| (CommitKey { collection: it.collection_id, partition: it.partition }, it))
        .collect())
}

/// Refuses to replace a client's commit, or a commit that has changed since the caller read it.
fn check_replaceable(
    (name, group): (&str, &Group),
    key: CommitKey,
    wanted: &v1::MirrorOffset,
) -> Result<(), Failure> {
    let present = group.commits.get(&key);
    if present.is_none_or(|it| it.note.is_mirrored)
        && present.map(|it| it.offset) == wanted.continues
    {
        return Ok(());
    }
    let message = format!(
        "the offset of group '{name}' in {}/{} has changed; nothing was committed",
        wanted.collection, key.partition
    );
    Err(Failure::new(ErrorCode::OffsetsMoved, message))
}
