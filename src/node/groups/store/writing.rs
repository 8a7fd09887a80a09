//! Turns the change of a group into rows, and writes them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use prkdb_storage::kv::catalog::Catalog;
use prost::Message as _;
use tokio::time::Instant;

use super::{Change, CommitNote, Edit, Group, RowEdit, deleted_row, members};
use crate::{
    Node,
    groups::{
        coordinator::collections_of,
        roster::Roster,
        rows::{self, COLLECTION, CommitKey, CommitRow, DeletedRow, GroupRow},
    },
    outcome::Failure,
    rows::RowChanges,
};

/// Updates the number of partitions that each collection had when the group began to read it, after a change of
/// members, partitions or offsets.
fn partitions_at_start(
    group: &Group,
    (begun, forgotten): (&BTreeSet<u32>, &BTreeSet<u32>),
    roster: &Roster,
    catalog: &Catalog,
) -> BTreeMap<u32, u32> {
    let is_there = |id: &u32| !catalog.is_dropped(*id);
    let known = group.partitions_at_start.iter().map(|(id, count)| (*id, *count));
    let mut counts: BTreeMap<u32, u32> =
        known.filter(|(id, _)| is_there(id) && !forgotten.contains(id)).collect();
    for (id, now) in collections_of(catalog, roster) {
        // Earlier versions did not store it: assume that the group began with the partitions that its members own.
        let owned = group.roster.owners.keys().filter(|key| key.collection == id);
        counts.entry(id).or_insert_with(|| owned.map(|key| key.partition + 1).max().unwrap_or(now));
    }
    // A reset or a commit can begin a group that has no members.
    for id in begun {
        if let Some(row) = catalog.collections.get(id) {
            counts.entry(*id).or_insert(row.settings.partitions);
        }
    }
    counts
}

/// Returns a group's own row as far as it depends on the roster, and the rows of the members that change.
fn rows_of(
    (name, group): (&str, &Group),
    roster: &Roster,
) -> (GroupRow, Vec<(Bytes, Option<Bytes>)>) {
    assert!(roster.epoch > 0 || group.roster.epoch == 0, "a group keeps its epoch");
    let none = Roster::default();
    let before = if group.member_rows > Some(0) { &*group.roster } else { &none };
    let (inline, after) = if roster.classic.is_some() { (roster, &none) } else { (&none, roster) };
    let member_rows = Some(u32::try_from(after.members.len()).unwrap_or(u32::MAX));
    let row = GroupRow {
        member_rows,
        epoch: roster.epoch,
        topics: roster.topics.clone(),
        ..members::inline(inline)
    };
    (row, members::changed(name, before, after))
}

/// Changes a group in one entry, which is applied as a whole or not at all. The group, and the committed offsets of
/// `keys`, must not have changed since they were read. The collection must exist. After a change of the
/// roster, the result is the new version of the group's own row.
///
/// # Errors
/// [`prkdb_types::ErrorCode::VersionMismatch`] if something has changed: then nothing is written.
pub async fn write(
    node: &Node,
    name: &str,
    rests_on: (&Group, &[CommitKey]),
    edit: Edit,
    deadline: Instant,
) -> Result<u64, Failure> {
    let (group, is_removed) = (rests_on.0, edit.row == RowEdit::Remove);
    let mut changes = changes(node, name, rests_on, edit);
    if is_removed && group.member_rows.is_some() {
        // A former member may join a new group of this name under its id.
        let ((key, version), row) = deleted_row(node, name)?;
        if row.epoch < group.roster.epoch {
            let row = DeletedRow { epoch: group.roster.epoch };
            changes.expected.push((key.clone(), version));
            changes.values.push((key, Some(row.encode_to_vec().into())));
        }
    }
    changes.write_for_version(node, COLLECTION, name, deadline).await
}

fn commit_row(offset: u64, committed_ms: i64, by: (String, u64), note: CommitNote) -> CommitRow {
    let (
        CommitNote { metadata, leader_epoch, is_earliest, is_unset, is_mirrored },
        (member, sequence),
    ) = (note, by);
    CommitRow {
        offset,
        committed_ms,
        member,
        sequence,
        metadata,
        leader_epoch,
        is_earliest,
        is_unset,
        is_mirrored,
    }
}

/// Returns the rows that [`write`] writes, with their conditions.
pub(in crate::groups) fn changes(
    node: &Node,
    name: &str,
    (group, keys): (&Group, &[CommitKey]),
    edit: Edit,
) -> RowChanges {
    let timestamp_ms = node.clock().wall_ms();
    let mut expected = vec![(rows::group_key(name), group.version)];
    expected.extend(keys.iter().map(|key| {
        (rows::commit_key(name, *key), group.commits.get(key).map(|commit| commit.version))
    }));
    let commit = |key, offset| {
        let note = edit.notes.get(key).cloned().unwrap_or_default();
        commit_row(offset, timestamp_ms, edit.by.clone(), note)
    };
    let mut values: Vec<(Bytes, Option<Bytes>)> = edit
        .commits
        .iter()
        .map(|Change { key, offset }| {
            let row = offset.map(|offset| commit(key, offset).encode_to_vec().into());
            (rows::commit_key(name, *key), row)
        })
        .collect();
    let mut resets = group.resets;
    if let Some(reset) = edit.reset {
        values.push((rows::reset_key(name, resets), Some(reset.encode_to_vec().into())));
        resets += 1;
    }
    let (mut begun, mut dismissed_until_ms) = (edit.begun, group.dismissed_until_ms);
    begun.extend(
        edit.commits.iter().filter_map(|change| change.offset.and(Some(change.key.collection))),
    );
    let roster = match edit.row {
        // Repeat the row unchanged: its version guards the commit.
        RowEdit::Keep => {
            let is_new = group.version.is_none()
                || resets != group.resets
                || !edit.forgotten.is_empty()
                || begun.iter().any(|id| group.begins_with_commit(*id));
            is_new.then(|| Arc::clone(&group.roster))
        }
        RowEdit::Roster(roster) => Some(roster),
        RowEdit::Dismiss => {
            let members = group.roster.kafka_members();
            let session_ms =
                members.filter_map(|member| i64::try_from(member.session.as_millis()).ok()).max();
            dismissed_until_ms =
                session_ms.map_or(dismissed_until_ms, |session_ms| timestamp_ms + session_ms);
            Some(Arc::new(group.roster.emptied()))
        }
        RowEdit::Remove => {
            assert!(group.roster.members.is_empty(), "a group with members is not removed");
            values.push((rows::group_key(name), None));
            values.extend(rows::reset_keys(name, resets).map(|key| (key, None)));
            None
        }
    };
    if let Some(roster) = roster {
        let created_ms = group.version.map_or(timestamp_ms, |_| group.created_ms);
        let catalog = node.catalog();
        let partitions_at_start =
            partitions_at_start(group, (&begun, &edit.forgotten), &roster, &catalog);
        let (row, of_members) = rows_of((name, group), &roster);
        let row = GroupRow { created_ms, resets, dismissed_until_ms, partitions_at_start, ..row };
        // First, so that the write returns its version.
        values.insert(0, (rows::group_key(name), Some(row.encode_to_vec().into())));
        values.extend(of_members);
    }
    RowChanges { expected, values, is_revocation: false }
}
