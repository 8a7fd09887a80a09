//! Fences readers without a member. Their commit states the offset from which it continues, so that it cannot undo a reset.

use prkdb_storage::bug;
use prkdb_types::ErrorCode;

use super::{CommitKey, Group};
use crate::{Node, catalog::levels::all_have_current_level, outcome::Failure, router::Route};

/// Refuses a commit with `code` if the group has an offset in the partition that differs from `continues`.
pub(super) fn check(
    (name, group): (&str, &Group),
    (route, partition): (&Route, u32),
    continues: Option<u64>,
    code: ErrorCode,
) -> Result<(), Failure> {
    let key = CommitKey { collection: route.collection.id, partition };
    match group.committed(key).zip(continues) {
        Some((offset, continues)) if offset != continues && !bug!(ContinuesIgnored) => {
            let message = format!(
                "group '{name}' is at offset {offset} of {}/{partition}, but the commit continues from {continues}; \
                 nothing was committed",
                route.collection.name
            );
            let hint = "the group was reset, or another reader has committed; read again from the group's offsets";
            Err(Failure::new(code, message).with_hint(hint))
        }
        _ => Ok(()),
    }
}

/// Returns whether a reader without a member must state exactly where the group is. A node with version 0.1.9 gives its
/// HTTP readers an offset for each partition, even if the group has none.
pub fn is_exact(node: &Node) -> bool {
    all_have_current_level(node)
}

/// Refuses a commit without a member if only the group has an offset in the partition, or if only the commit states one.
pub(super) fn check_presence(
    (name, group): (&str, &Group),
    (route, partition): (&Route, u32),
    continues: Option<u64>,
    code: ErrorCode,
) -> Result<(), Failure> {
    let place = format!("{}/{partition}", route.collection.name);
    let (state, hint) = match (
        group.committed(CommitKey { collection: route.collection.id, partition }),
        continues,
    ) {
        (Some(offset), None) => (
            format!(
                "is at offset {offset} of {place}, but the commit does not continue from an offset"
            ),
            "read from the group's offsets, and send them as 'continues' with the commit",
        ),
        (None, Some(continues)) => (
            format!("has no offset in {place}, but the commit continues from {continues}"),
            "the offsets were deleted, or the collection was created again; read again from the group's offsets",
        ),
        _ => return Ok(()),
    };
    let message = format!("group '{name}' {state}; nothing was committed");
    Err(Failure::new(code, message).with_hint(hint))
}
