//! Describes changes of a group's offsets for the audit log.

use super::{CommitKey, Group};
use crate::context::Context;

/// Notes the offsets that a call sets, or with `None` removes.
pub(super) fn offsets(
    context: &Context,
    offsets: impl IntoIterator<Item = (CommitKey, Option<u64>)>,
) {
    let catalog = context.node.catalog();
    for (key, offset) in offsets {
        if let Some(row) = catalog.collections.get(&key.collection) {
            context.changes_offset(row.name.as_str(), key.partition, offset);
        }
    }
}

/// Notes a commit, unless it comes from a member. The commits of members are too many for the audit log.
pub(super) fn commit(
    context: &Context,
    (group, member): (&str, &str),
    committed: impl ExactSizeIterator<Item = (CommitKey, Option<u64>)>,
) {
    if member.is_empty() && committed.len() > 0 {
        context.commits_to(group);
        offsets(context, committed);
    }
}

/// Notes if a commit without a member is below the offsets that the group has.
pub(super) fn rewind(
    context: &Context,
    (group, member): (&Group, &str),
    mut committed: impl Iterator<Item = (CommitKey, Option<u64>)>,
) {
    if member.is_empty() && committed.any(|(key, offset)| offset < group.committed(key)) {
        context.note_rewind();
    }
}
