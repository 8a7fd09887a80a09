//! Messages about damaged or incomplete logs.

use std::{fmt::Write as _, path::Path};

use prkdb_storage::{
    StorageError,
    log::inspect::{Damage, LogReport, Torn},
};

use crate::support::stderr::Stderr;

/// Returns the name of a segment's file.
pub(super) fn file(path: &Path) -> String {
    path.file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned()
}

/// Returns a count with its noun.
pub(super) fn count(number: u64, one: &str, many: &str) -> String {
    if number == 1 { format!("1 {one}") } else { format!("{number} {many}") }
}

/// Describes a damaged place: file, position, index, and the amount of data after it.
pub(super) fn damage(shard: u32, damage: &Damage) -> String {
    let index = damage.index.map_or(String::new(), |index| format!(" (index {index})"));
    let records = damage.following.records;
    let follow = if records == 1 { "follows" } else { "follow" };
    let records = count(records, "record", "records");
    let Damage { problem, position, .. } = damage;
    let name = file(&damage.path);
    let mut line = if damage.path.extension().is_some_and(|it| it == "log" || it == "history") {
        format!(
            "shard {shard}: segment {name}: {problem} at byte {position}{index}, {records} {follow}"
        )
    } else {
        format!("shard {shard}: {name}: {problem}")
    };
    if let StorageError::Corrupt { expected, found, .. } = &damage.error {
        // Writing to a String cannot fail.
        let _ = write!(line, ": expected {expected}, found {found}");
    }
    line
}

/// Reports an incomplete entry at the end of a log, which a crash leaves and which is no damage.
pub(super) fn torn(stderr: Stderr, shard: u32, report: &LogReport) {
    for Torn { path, position, bytes, entries } in &report.torn {
        let bytes = count(*bytes, "byte", "bytes");
        let entries = count(*entries, "entry", "entries");
        stderr.notice(&format!(
            "note: shard {shard}: segment {}: a torn tail of {bytes} ({entries}) from byte {position} on: \
             normal after a crash, the next start cuts it",
            file(path)
        ));
    }
}
