//! `serve --check`: prints a line for each log and for each damaged place.

use std::{
    io::{self, Write as _},
    path::Path,
};

use prkdb_types::ErrorCode;

use super::config;
use crate::{
    commands::{
        failure::{Failure, Result},
        output::readable_size,
    },
    node::{Checked, CheckedLog, Config, check},
};

/// Checks a configuration and its data directory, and prints the result.
///
/// # Errors
/// Errors of a start; 12 if a log is damaged.
pub(super) fn run(node: &Config) -> Result {
    let dir = node.data_dir.display();
    let logs = match check(node).map_err(|error| config::failure(&error))? {
        Checked::New => return print(&format!("{dir}: no data yet\n")),
        Checked::InUse(holder) => {
            let pid = holder.pid.unwrap_or_default();
            tracing::warn!(pid, "the data directory is in use: its logs were not checked");
            return Ok(());
        }
        Checked::Read(logs) => logs,
    };
    for log in &logs {
        print(&lines(log))?;
    }
    judge(&node.data_dir, &logs)
}

/// Checks the logs of a stopped node; returns a summary, or `None` if there are no logs.
///
/// # Errors
/// Errors of a start; 12 if a log is damaged.
pub(in crate::commands) fn read_logs(dir: &Path, node_id: u64) -> Result<Option<String>> {
    // The amount of memory makes no difference here.
    let config = Config { node_id, ..Config::new(dir.to_owned(), 1 << 30) };
    let checked = check(&config).map_err(|error| config::failure(&error))?;
    let Checked::Read(logs) = checked else { return Ok(None) };
    judge(dir, &logs)?;
    let bytes = logs.iter().map(|log| log.read.bytes).sum();
    Ok(Some(format!("{} are sound, {}", logs.len(), readable_size(bytes))))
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

fn print(lines: &str) -> Result {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(lines.as_bytes()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::io("write standard output", &error).into())
        }
        _ => Ok(()),
    }
}
