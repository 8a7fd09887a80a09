//! The audit log: JSON lines of refusals and of changes.
//!
//! A call only counts its event in memory. The node writes the events once a second, equal ones as one line.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    net::IpAddr,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use chrono::{DateTime, SecondsFormat};
use serde::Serialize;

use super::{Caller, Security, lock};
use crate::outcome::Failure;

const FILES: u32 = 5;
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Different events that can wait to be written. Refusals may take half, so that they cannot hide a change.
const WAITING_MAX: usize = 4096;
/// Longest text of a caller in a line.
const TEXT_BYTES_MAX: usize = 512;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Event {
    user: String,
    address: Option<IpAddr>,
    call: String,
    object: String,
    result: &'static str,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    node: u64,
    #[serde(flatten)]
    event: &'a Event,
    count: u64,
}

#[derive(Debug, Default)]
pub(super) struct AuditLog {
    /// Each event with the time of its first occurrence, and their number.
    waiting: Mutex<BTreeMap<Event, (i64, u64)>>,
    writing: Mutex<()>,
    lost: AtomicU64,
}

/// Shortens a caller's text, and removes tokens from it.
pub(super) fn shortened(text: &str) -> String {
    prkdb_tls::hide_tokens(text.get(..text.floor_char_boundary(TEXT_BYTES_MAX)).unwrap_or_default())
}

impl Security {
    /// Adds a call to the audit log, if the node writes one. Never waits for the disk.
    pub fn audit(&self, caller: &Caller, call: &str, object: &str, failure: Option<&Failure>) {
        if self.keys().is_some_and(|keys| keys.config.audit_log.is_some()) {
            let event = Event {
                user: shortened(caller.principal.name()),
                address: caller.address,
                call: shortened(call),
                object: shortened(object),
                result: failure.map_or("ok", |failure| failure.code.name()),
            };
            self.audit_log.add(event, self.now_ms());
        }
    }

    /// Writes the events that wait. Blocks.
    pub(super) fn write_audit_log(&self, node: u64) {
        if let Some(path) = self.keys().and_then(|keys| keys.config.audit_log.clone()) {
            self.audit_log.write(&path, node, FILE_BYTES_MAX);
        }
    }
}

impl AuditLog {
    fn add(&self, event: Event, now_ms: i64) {
        let mut waiting = lock(&self.waiting);
        let limit = if event.result == "ok" { WAITING_MAX } else { WAITING_MAX / 2 };
        if waiting.len() < limit || waiting.contains_key(&event) {
            waiting.entry(event).or_insert((now_ms, 0)).1 += 1;
        } else {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns how many lines were lost since the node started.
    pub(super) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    fn write(&self, path: &Path, node: u64, bytes_max: u64) {
        let _one_at_a_time = lock(&self.writing);
        let mut events: Vec<_> = std::mem::take(&mut *lock(&self.waiting)).into_iter().collect();
        events.sort_by_key(|(_, (first_ms, _))| *first_ms);
        let mut text = String::new();
        for (event, (first_ms, count)) in &events {
            let time = DateTime::from_timestamp_millis(*first_ms).unwrap_or_default();
            let time = time.to_rfc3339_opts(SecondsFormat::Millis, true);
            text.extend(serde_json::to_string(&Line { time, node, event, count: *count }));
            text.push('\n');
        }
        if !text.is_empty()
            && let Err(error) = append(path, &text, bytes_max)
            && self.lost.fetch_add(events.len() as u64, Ordering::Relaxed) == 0
        {
            tracing::error!(path = %path.display(), %error, "the audit log cannot be written");
        }
    }
}

fn append(path: &Path, text: &str, bytes_max: u64) -> io::Result<()> {
    let numbered = |number: u32| -> PathBuf {
        if number == 0 { path.to_owned() } else { path.with_added_extension(number.to_string()) }
    };
    let is_full = |file: fs::Metadata| file.is_file() && file.len() + text.len() as u64 > bytes_max;
    if fs::symlink_metadata(path).is_ok_and(is_full) {
        for number in (1..FILES).rev().filter(|number| numbered(number - 1).exists()) {
            fs::rename(numbered(number - 1), numbered(number))?;
        }
    }
    File::options().create(true).append(true).mode(0o600).open(path)?.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(object: usize, result: &'static str) -> Event {
        let (user, call) = ("ann".to_owned(), "Kv/Put".to_owned());
        Event { user, address: None, call, object: object.to_string(), result }
    }

    #[test]
    fn repeats_are_one_line_and_five_files_are_kept() {
        let (dir, log) = (tempfile::tempdir().unwrap(), AuditLog::default());
        for round in 0..8 {
            (0..3).for_each(|_| log.add(event(round, "ok"), 0));
            log.write(&dir.path().join("audit.log"), 1, 200);
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 5);
        let oldest = fs::read_to_string(dir.path().join("audit.log.4")).unwrap();
        assert!(oldest.ends_with("\"object\":\"3\",\"result\":\"ok\",\"count\":3}\n"), "{oldest}");
    }

    #[test]
    fn many_refusals_hide_no_change_and_lost_lines_are_counted() {
        let (dir, log) = (tempfile::tempdir().unwrap(), AuditLog::default());
        (0..WAITING_MAX).for_each(|object| log.add(event(object, "permission_denied"), 0));
        log.add(event(0, "ok"), 0);
        assert_eq!(log.lost(), WAITING_MAX as u64 / 2);
        log.write(dir.path(), 1, FILE_BYTES_MAX);
        assert_eq!(log.lost(), WAITING_MAX as u64 + 1);
    }
}
