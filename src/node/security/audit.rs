//! The audit log: JSON lines of refusals and of changes.
//!
//! A request only adds its event in memory, and the node writes the events once a second. Each change has its own lines, in
//! the order of the changes. Equal refusals and reads share a line, and commits without a member share a line for a minute.

mod subject;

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
    time::Duration,
};

use chrono::{DateTime, SecondsFormat};
use prkdb_types::ErrorCode;
use serde::Serialize;

pub(crate) use self::subject::Subject;
use super::{Caller, Security, lock};
use crate::outcome::{Failure, Outcome};

const FILES: u32 = 5;
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Lines that can wait to be written.
const WAITING_MAX: usize = 16_384;
/// Refusals and dry runs are dropped when this many lines wait, so that they cannot hide a change.
const WAITING_REFUSALS_MAX: usize = 2048;
/// Longest text of a caller in a line.
const TEXT_BYTES_MAX: usize = 512;
/// After a commit without a member, further commits of the same caller to the same group are counted for this long.
const COMMITS_COUNTED_FOR: Duration = Duration::from_mins(1);
/// Pairs of a caller and a group whose commits are counted. Each commit of a further pair gets its own line.
const COMMITTERS_MAX: usize = 4096;
const OK: &str = "ok";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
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

/// How often an event has occurred.
#[derive(Clone, Copy, Debug)]
struct Occurrences {
    time_ms: i64,
    count: u64,
}

/// The commits of one caller to one group since their last line.
#[derive(Debug)]
struct Commits {
    /// The monotonic time of the last line.
    since: Duration,
    /// Their number, and the last offset of each partition.
    counted: Option<(Occurrences, Subject)>,
}

impl Commits {
    fn count(&mut self, subject: &Subject, now_ms: i64) {
        let new = || (Occurrences { time_ms: now_ms, count: 0 }, subject.clone());
        let (occurred, earlier) = self.counted.get_or_insert_with(new);
        // The line has the last offsets, so it also has the time of the last commit.
        *occurred = Occurrences { time_ms: now_ms, count: occurred.count + 1 };
        earlier.offsets.extend(subject.offsets.clone());
    }
}

#[derive(Debug, Default)]
struct Waiting {
    lines: Vec<(Event, Occurrences)>,
    /// The index in `lines` of each event that shares its line with equal events.
    shared: BTreeMap<Event, usize>,
    commits: BTreeMap<Event, Commits>,
}

#[derive(Debug, Default)]
pub(super) struct AuditLog {
    waiting: Mutex<Waiting>,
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
        self.audit_subject(caller, call, &Subject::of(object.to_owned()), failure);
    }

    /// As [`Security::audit`], with the details of a change.
    pub(crate) fn audit_subject(
        &self,
        caller: &Caller,
        call: &str,
        subject: &Subject,
        failure: Option<&Failure>,
    ) {
        if self.keys().is_some_and(|keys| keys.config.audit_log.is_some()) {
            let result = match failure {
                None => OK,
                // Any other code would tell the reader that nothing has changed.
                Some(it) if it.outcome == Outcome::Unknown => ErrorCode::UnknownOutcome.name(),
                Some(it) => it.code.name(),
            };
            let event = Event {
                user: shortened(caller.principal.name()),
                address: caller.address,
                call: shortened(call),
                object: subject.object(),
                result,
            };
            self.audit_log.add(event, subject, self.now_ms(), self.clock.monotonic());
        }
    }

    /// Writes the events that wait. If `is_last`, that includes the commits whose minute has not ended. Blocks.
    pub(super) fn write_audit_log(&self, node: u64, is_last: bool) {
        if let Some(path) = self.keys().and_then(|keys| keys.config.audit_log.clone()) {
            let now = if is_last { Duration::MAX } else { self.clock.monotonic() };
            self.audit_log.release_commits(now);
            self.audit_log.write(&path, node, FILE_BYTES_MAX);
        }
    }
}

impl Waiting {
    /// Adds the lines of an event, and returns how many of them were dropped.
    fn push(&mut self, event: &Event, subject: &Subject, occurred: Occurrences) -> u64 {
        let may_have_changed = [OK, ErrorCode::UnknownOutcome.name()].contains(&event.result);
        let limit = if may_have_changed && !subject.is_dry_run {
            WAITING_MAX
        } else {
            WAITING_REFUSALS_MAX
        };
        // A shared line has the time of its first event, so it would hide the order of changes.
        let is_shared = !(event.result == OK && subject.is_change());
        let mut lost = 0;
        for object in subject.lines() {
            let event = Event { object, ..event.clone() };
            let equal = self.shared.get(&event).and_then(|index| self.lines.get_mut(*index));
            if let Some((_, earlier)) = equal {
                earlier.count += occurred.count;
            } else if self.lines.len() >= limit {
                lost += 1;
            } else {
                if is_shared {
                    self.shared.insert(event.clone(), self.lines.len());
                }
                self.lines.push((event, occurred));
            }
        }
        lost
    }
}

impl AuditLog {
    fn add(&self, event: Event, subject: &Subject, now_ms: i64, now: Duration) {
        let (mut waiting, once) = (lock(&self.waiting), Occurrences { time_ms: now_ms, count: 1 });
        let is_counted = subject.is_commit && !subject.is_rewind;
        if let Some(commits) = waiting.commits.get_mut(&event).filter(|_| is_counted) {
            return commits.count(subject, now_ms);
        }
        if event.result == OK && subject.is_change() {
            // The counted commits of a group came before this change of it.
            let is_earlier = |other: &Event, it: &mut Commits| {
                other.object == event.object && it.counted.is_some()
            };
            self.release(&mut waiting, is_earlier, now);
        }
        self.lost.fetch_add(waiting.push(&event, subject, once), Ordering::Relaxed);
        if subject.is_commit && event.result == OK && waiting.commits.len() < COMMITTERS_MAX {
            waiting.commits.insert(event, Commits { since: now, counted: None });
        }
    }

    /// Adds the line of each committer whose minute has ended, and forgets the committers that were idle in it.
    fn release_commits(&self, now: Duration) {
        let is_due =
            |_: &Event, it: &mut Commits| now.saturating_sub(it.since) >= COMMITS_COUNTED_FOR;
        self.release(&mut lock(&self.waiting), is_due, now);
    }

    fn release(
        &self,
        waiting: &mut Waiting,
        is_due: impl FnMut(&Event, &mut Commits) -> bool,
        now: Duration,
    ) {
        let due: Vec<_> = waiting.commits.extract_if(.., is_due).collect();
        for (event, Commits { counted, .. }) in due {
            if let Some((occurred, subject)) = counted {
                self.lost.fetch_add(waiting.push(&event, &subject, occurred), Ordering::Relaxed);
                waiting.commits.insert(event, Commits { since: now, counted: None });
            }
        }
    }

    /// Returns how many lines were lost since the node started.
    pub(super) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    fn write(&self, path: &Path, node: u64, bytes_max: u64) {
        let _one_at_a_time = lock(&self.writing);
        let events = {
            let mut waiting = lock(&self.waiting);
            waiting.shared.clear();
            std::mem::take(&mut waiting.lines)
        };
        let mut text = String::new();
        for (event, Occurrences { time_ms, count }) in &events {
            let time = DateTime::from_timestamp_millis(*time_ms).unwrap_or_default();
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
    let mut file = File::options().create(true).append(true).mode(0o600).open(path)?;
    let length = file.metadata()?.len();
    file.write_all(text.as_bytes()).inspect_err(|_| {
        // The next line would continue a partial one. A pipe cannot be truncated.
        let _truncated = file.set_len(length);
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::needless_pass_by_value, reason = "the callers build it in place")]
    fn add(log: &AuditLog, subject: Subject, result: &'static str, seconds: u64) {
        let (user, call) = ("ann".to_owned(), "Kv/Put".to_owned());
        let event = Event { user, address: None, call, object: subject.object(), result };
        log.add(event, &subject, 0, Duration::from_secs(seconds));
    }

    fn object(number: usize) -> Subject {
        Subject::of(number.to_string())
    }

    fn take_lines(log: &AuditLog) -> Vec<String> {
        let lines = std::mem::take(&mut lock(&log.waiting).lines);
        lines.iter().map(|(event, it)| format!("{} x{}", event.object, it.count)).collect()
    }

    #[test]
    fn equal_refusals_are_one_line_and_five_files_are_kept() {
        let (dir, log) = (tempfile::tempdir().unwrap(), AuditLog::default());
        for round in 0..8 {
            (0..3).for_each(|_| add(&log, object(round), "no", 0));
            log.write(&dir.path().join("audit.log"), 1, 200);
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 5);
        let oldest = fs::read_to_string(dir.path().join("audit.log.4")).unwrap();
        assert!(oldest.ends_with("\"object\":\"3\",\"result\":\"no\",\"count\":3}\n"), "{oldest}");
    }

    #[test]
    fn changes_keep_their_order() {
        let log = AuditLog::default();
        [2, 1, 2].into_iter().for_each(|number| add(&log, object(number), OK, 0));
        assert_eq!(take_lines(&log), ["2 x1", "1 x1", "2 x1"]);
    }

    #[test]
    fn many_refusals_and_dry_runs_hide_no_change_and_lost_lines_are_counted() {
        for (is_dry_run, result) in [(false, "permission_denied"), (true, OK)] {
            let (dir, log) = (tempfile::tempdir().unwrap(), AuditLog::default());
            for number in 0..WAITING_MAX {
                add(&log, Subject { is_dry_run, ..object(number) }, result, 0);
            }
            add(&log, object(0), OK, 0);
            assert_eq!(log.lost(), (WAITING_MAX - WAITING_REFUSALS_MAX) as u64);
            log.write(dir.path(), 1, FILE_BYTES_MAX);
            assert_eq!(log.lost(), WAITING_MAX as u64 + 1);
        }
    }

    #[test]
    fn counted_commits_come_before_a_commit_that_moves_back_and_before_another_change() {
        let log = AuditLog::default();
        for (offset, is_rewind) in [(5, false), (40, false), (5, true), (6, false)] {
            let offsets = [(("t".to_owned(), 0), Some(offset))].into();
            add(&log, Subject { offsets, is_commit: true, is_rewind, ..object(7) }, OK, 0);
        }
        add(&log, object(7), OK, 0);
        let commits = [5, 40, 5, 6].map(|offset| format!("7, t/0 offset {offset} x1"));
        assert_eq!(take_lines(&log), [&commits[..], &["7 x1".to_owned()]].concat());
    }

    // An HTTP reader used to add a line every second, which rotated the real changes away.
    #[test]
    fn commits_after_the_first_are_one_line_per_minute_with_the_last_offsets() {
        let log = AuditLog::default();
        let commit = |partition, seconds| {
            let offsets = [(("t".to_owned(), partition), Some(seconds))].into();
            add(&log, Subject { offsets, is_commit: true, ..object(7) }, OK, seconds);
        };
        let lines_at = |seconds| {
            log.release_commits(Duration::from_secs(seconds));
            take_lines(&log)
        };
        [(0, 0), (1, 1), (0, 2), (0, 3)].into_iter().for_each(|(number, at)| commit(number, at));
        assert_eq!(lines_at(59), ["7, t/0 offset 0 x1"]);
        assert_eq!(lines_at(60), ["7, t/0 offset 3, t/1 offset 1 x3"]);
        commit(0, 61);
        assert!(lines_at(119).is_empty());
        assert_eq!(lines_at(120), ["7, t/0 offset 61 x1"]);
        assert!(lines_at(180).is_empty());
        commit(0, 181);
        assert_eq!(lines_at(181), ["7, t/0 offset 181 x1"]);
    }
}
