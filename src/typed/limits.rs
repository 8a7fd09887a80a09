//! Limits of one commit. They are the same for all stores, including the one in memory.

use bytes::Bytes;
use prkdb_types::{
    ErrorCode,
    limits::{MAX_KEY_CEILING, MAX_TRANSACTION_WRITES, MAX_VALUE_CEILING},
    record::{Descriptor, Index, key_text},
};

use super::{error::refused, port::Change};
use crate::db::DbError;

/// Maximum bytes of one commit.
pub(super) const COMMIT_BYTES_MAX: usize = 64 << 20;

/// Refuses a commit with too many changes, or too large ones.
pub(super) fn check_commit(changes: &[Change]) -> Result<(), DbError> {
    if changes.len() > MAX_TRANSACTION_WRITES {
        let message = format!(
            "a call can write at most {MAX_TRANSACTION_WRITES} keys, counting each record and each index entry, but this one writes {}: write fewer records at a time",
            changes.len()
        );
        return Err(refused(ErrorCode::MessageTooLarge, message));
    }
    let bytes = |change: &Change| change.key.len() + change.value.as_ref().map_or(0, Bytes::len);
    let sum: usize = changes.iter().map(bytes).sum();
    if sum > COMMIT_BYTES_MAX {
        let message = format!(
            "a call can write at most {COMMIT_BYTES_MAX} bytes, but this one writes {sum}: write fewer records at a time"
        );
        return Err(refused(ErrorCode::MessageTooLarge, message));
    }
    Ok(())
}

/// Refuses a record whose key or value is too large.
pub(super) fn check_record(
    descriptor: &Descriptor,
    key: &[u8],
    value: &[u8],
) -> Result<(), DbError> {
    let Descriptor { name, key_kind, .. } = descriptor;
    if key.len() > MAX_KEY_CEILING {
        let message = format!(
            "collection '{name}': the key of the record has {} bytes, limit {MAX_KEY_CEILING} bytes",
            key.len()
        );
        return Err(refused(ErrorCode::KeyTooLarge, message));
    }
    if value.len() > MAX_VALUE_CEILING {
        let message = format!(
            "collection '{name}': record '{}' has {} bytes, limit {MAX_VALUE_CEILING} bytes",
            key_text(*key_kind, key),
            value.len()
        );
        return Err(refused(ErrorCode::ValueTooLarge, message));
    }
    Ok(())
}

/// Refuses an entry that is too large: it is a key, made of the value and of the record's key.
pub(super) fn check_entry(
    descriptor: &Descriptor,
    index: &Index,
    key: &[u8],
    entry_len: usize,
) -> Result<(), DbError> {
    if entry_len <= MAX_KEY_CEILING {
        return Ok(());
    }
    let message = format!(
        "collection '{}': the entry of record '{}' in index '{}', over {}, has {entry_len} bytes, limit {MAX_KEY_CEILING} bytes",
        descriptor.name,
        key_text(descriptor.key_kind, key),
        index.name,
        fields(index)
    );
    Err(refused(ErrorCode::KeyTooLarge, message))
}

/// Returns the fields of an index as a message names them.
pub(super) fn fields(index: &Index) -> String {
    match index.fields {
        [field] => format!("field `{field}`"),
        fields => format!("fields `{}`", fields.join("`, `")),
    }
}
