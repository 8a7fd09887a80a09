//! `serve --check`: prints a line for each log and for each damaged place.

use std::path::Path;

use prkdb_commands::support::{
    global::Global,
    output::{Format, Object, Output, OutputOptions, readable_size},
    owner,
};
use prkdb_documents::failure::{Failure, Result};
use prkdb_node::{Checked, CheckedLog, Config, check, check_fence};
use prkdb_storage::{dir::DataDir, disk::RealDisk};
use prkdb_types::ErrorCode;

use super::config;

/// Checks a configuration and its data directory, and prints the result.
///
/// # Errors
/// Errors of a start; 12 if a log is damaged.
pub(super) fn run(node: &Config, global: &Global) -> Result {
    let failed = |error| config::failure_in(&node.data_dir, &error);
    if let Some(mismatch) = owner::files_of_root(&node.data_dir) {
        tracing::warn!("{mismatch}");
    }
    if DataDir::is_copy(&RealDisk, &node.data_dir) {
        tracing::warn!(
            "the data directory is a copy, so the node waits for a leader, or exits if it is the only voter; after a move, delete its file BIRTH"
        );
    }
    let dir = node.data_dir.display();
    let (state, text, logs) = match check(node).map_err(failed)? {
        Checked::New => ("new", format!("{dir}: no data yet\n"), Vec::new()),
        Checked::InUse(holder) => {
            let pid = holder.pid.unwrap_or_default();
            // This is normal before a reload.
            tracing::info!(pid, "the data directory is in use: its logs were not checked");
            ("in_use", String::new(), Vec::new())
        }
        Checked::Read(logs) => ("checked", logs.iter().map(lines).collect(), logs),
    };
    fence(&node.data_dir)?;
    let format = global.output.unwrap_or(Format::Plain);
    let has_int_strings = global.json_int_strings;
    let mut output =
        Output::stdout(OutputOptions { format, has_int_strings, ..OutputOptions::plain() });
    let printed = if format.is_json() {
        let mut document = Object::document("prkdb.serve-check/1");
        document.add("data_dir", dir.to_string()).add("state", state);
        document.add("logs", logs.iter().map(object).collect::<Vec<_>>());
        output.document(&document)
    } else {
        output.bytes(text.as_bytes())
    };
    let printed = printed.and_then(|()| output.flush());
    // Damage decides the exit code, also if stdout is closed.
    judge(&node.data_dir, &logs).and(printed)
}

/// Checks the logs of a stopped node; returns a summary, or `None` if there are no logs.
///
/// # Errors
/// Errors of a start; 12 if a log is damaged.
pub(crate) fn read_logs(dir: &Path, node_id: u64) -> Result<Option<String>> {
    // The amount of memory makes no difference here.
    let mut config = Config { node_id, ..Config::new(dir.to_owned(), 1 << 30) };
    config.follow_machine();
    let checked = check(&config).map_err(|error| config::failure(&error))?;
    let Checked::Read(logs) = checked else { return Ok(None) };
    judge(dir, &logs)?;
    let bytes = logs.iter().map(|log| log.read.bytes).sum();
    Ok(Some(format!("{} are sound, {}", logs.len(), readable_size(bytes))))
}

/// Checks the fence files of a data directory, as a start does.
pub(crate) fn fence(dir: &Path) -> Result {
    Ok(check_fence(dir).map_err(|error| config::failure(&error))?)
}

/// Returns an error if a log is damaged.
fn judge(dir: &Path, logs: &[CheckedLog]) -> Result {
    if let Some(error) = logs.iter().find_map(|log| log.refused.as_ref()) {
        return Err(config::failure(error).into());
    }
    let count: usize = logs.iter().map(|log| log.damaged.len()).sum();
    if count == 0 {
        return Ok(());
    }
    let message = format!("{}: damaged at {count} places; a node serves the rest", dir.display());
    Err(Failure::of(ErrorCode::Corrupt, message)
        .hint("an earlier backup may have them: prkdb backup restore FILE --data-dir DIR")
        .into())
}

fn lines(log: &CheckedLog) -> String {
    let CheckedLog { shard, read, damaged, refused } = log;
    let damaged_at = |place: &String| format!("shard {shard}: damaged: {place}\n");
    let (entries, size) = (read.entries, readable_size(read.bytes));
    let sum = match (refused, damaged.len()) {
        (Some(_), _) => format!("shard {shard}: no node starts on it\n"),
        (None, 0) => format!("shard {shard}: sound, {entries} entries, {size}\n"),
        (None, count) => {
            format!("shard {shard}: damaged at {count} places, {entries} entries can be read\n")
        }
    };
    damaged.iter().map(damaged_at).chain([sum]).collect()
}

fn object(log: &CheckedLog) -> Object {
    let mut object = Object::default();
    object
        .add("shard", log.shard)
        .add("entries", log.read.entries)
        .add("size_bytes", log.read.bytes)
        .add("damaged", log.damaged.clone())
        .add("refused", log.refused.as_ref().map(ToString::to_string));
    object
}
