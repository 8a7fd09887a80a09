//! Fences readers without a member. Their commit states the offset from which it continues, so that it cannot undo a reset.

use prkdb_storage::bug;
use prkdb_types::ErrorCode;

use super::{CommitKey, Group};
use crate::{outcome::Failure, router::Route};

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
