//! Truncates a log after an entry, in a copy or in place.
//!
//! Nothing is deleted: the removed parts are kept under other names. In place, the files change in an order that makes
//! a start refuse an interrupted truncation, and never leaves the log shorter than requested: first the shortened
//! segment replaces the whole one, then the later segments are set aside, the newest first.

use std::{
    ffi::OsString,
    io::IoSlice,
    path::{Path, PathBuf},
};

use super::report::{LogReport, SegmentReport, SegmentState};
use crate::{
    StorageError,
    checkpoint::MANIFEST,
    disk::{Access, Disk},
    log::{
        is_history,
        segment::{SEGMENT_HEADER_BYTES, SegmentHeader, parse_any_file_name},
    },
};

/// Files are copied in pieces of this size.
const PIECE_BYTES: u64 = 1 << 20;

/// Where a log shall end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutPlan {
    /// The last segment that is kept, and its length then; `None` keeps nothing.
    keep: Option<(u64, u64)>,
    /// Segments that are not kept, by number.
    aside: Vec<u64>,
}

impl CutPlan {
    /// Ends a log after the last entry that could be read in order.
    pub fn at_end(report: &LogReport) -> Self {
        Self::after(report, report.end)
    }

    /// Ends a log at a byte of a segment.
    pub fn after(report: &LogReport, keep: Option<(u64, u64)>) -> Self {
        let last = keep.map_or(0, |(segment, _)| segment);
        let is_written = |segment: &&SegmentReport| {
            !matches!(segment.state, SegmentState::Prepared | SegmentState::Quarantined)
        };
        let later = report.segments.iter().filter(is_written).map(|segment| segment.number);
        // History segments have the highest numbers, but come before the checkpoint.
        let goes = |number: &u64| *number > last && !is_history(*number);
        Self { keep, aside: later.filter(goes).collect() }
    }

    /// Returns whether a cut would lose state that only the checkpoint of a cleaned log has. Such a cut is not allowed.
    pub fn loses_history(&self, report: &LogReport) -> bool {
        let is_after_checkpoint = match (self.keep, report.resume) {
            (Some(keep), Some(resume)) => !is_history(keep.0) && keep >= resume,
            _ => false,
        };
        report.was_cleaned && !is_after_checkpoint
    }

    /// Returns how long a segment is afterwards; `None` if it is not kept.
    fn kept_bytes(&self, segment: &SegmentReport) -> Option<u64> {
        match self.keep {
            _ if self.aside.contains(&segment.number) => None,
            Some((number, position)) if number == segment.number => {
                Some(position.min(segment.file_bytes))
            }
            _ => Some(segment.file_bytes),
        }
    }

    /// Returns whether a segment will be the last one and shorter than its header page states.
    fn is_shortened(&self, segment: &SegmentReport) -> bool {
        let kept = self.keep.filter(|(number, _)| *number == segment.number);
        kept.is_some_and(|(_, len)| len < segment.file_bytes.max(segment.prepared_bytes))
    }

    /// Returns the files that are shortened or set aside, each with the length that is kept.
    pub fn changes<'a>(
        &'a self,
        report: &'a LogReport,
    ) -> impl Iterator<Item = (&'a Path, Option<u64>)> {
        report
            .segments
            .iter()
            .filter(|segment| segment.state != SegmentState::Quarantined)
            .filter_map(|segment| {
                let kept = self.kept_bytes(segment);
                let is_changed = kept != Some(segment.file_bytes) || self.is_shortened(segment);
                is_changed.then_some((segment.path.as_path(), kept))
            })
    }
}

/// Truncates the log in `dir`, which no other process may use meanwhile; returns the files that were set aside.
///
/// # Errors
/// [`StorageError::Io`]; the same call continues where it was interrupted.
pub fn cut_in_place(
    disk: &dyn Disk,
    dir: &Path,
    report: &LogReport,
    plan: &CutPlan,
    now_ms: i64,
) -> Result<Vec<PathBuf>, StorageError> {
    let mut aside = Vec::new();
    // The manifest may refer to entries that are cut off. Without it, a start reads the whole log, if that is complete.
    let manifest = dir.join(MANIFEST);
    if !report.was_cleaned
        && disk.exists(&manifest).map_err(StorageError::io("look for", &manifest))?
    {
        let name = quarantine_name(&manifest, now_ms);
        disk.rename(&manifest, &name).map_err(StorageError::io("set aside", &manifest))?;
        sync_dir(disk, dir)?;
        aside.push(name);
    }
    let kept = report.segments.iter().find(|segment| {
        plan.keep.is_some_and(|(number, _)| number == segment.number)
            && segment.state != SegmentState::Quarantined
    });
    if let Some(segment) = kept
        && let Some(len) = plan.kept_bytes(segment).filter(|_| plan.is_shortened(segment))
    {
        let short = copy_beside(disk, &segment.path, ".cut", len)?;
        state_length(disk, &short, segment, len)?;
        let copy = copy_beside(disk, &segment.path, ".whole", segment.file_bytes)
            .inspect_err(|_| drop(disk.remove(&short)))?;
        let whole = quarantine_name(&segment.path, now_ms);
        disk.rename(&copy, &whole).map_err(StorageError::io("set aside", &segment.path))?;
        sync_dir(disk, dir)?;
        disk.rename(&short, &segment.path).map_err(StorageError::io("replace", &segment.path))?;
        sync_dir(disk, dir)?;
        aside.push(whole);
    }
    for segment in report.segments.iter().rev() {
        if segment.state == SegmentState::Quarantined || !plan.aside.contains(&segment.number) {
            continue;
        }
        let name = quarantine_name(&segment.path, now_ms);
        disk.rename(&segment.path, &name).map_err(StorageError::io("set aside", &segment.path))?;
        sync_dir(disk, dir)?;
        aside.push(name);
    }
    Ok(aside)
}

/// Copies the log of a report from `dir` into `to`, an empty directory; with a plan, the copy is truncated accordingly.
/// The checkpoint is copied only if the log was cleaned.
///
/// A segment that is not copied keeps its number: an empty file with the name of a quarantined segment reserves it, so
/// that no later segment gets a name that the original has too.
///
/// # Errors
/// [`StorageError::Io`].
pub fn copy_log(
    disk: &dyn Disk,
    (dir, to): (&Path, &Path),
    report: &LogReport,
    plan: Option<&CutPlan>,
    now_ms: i64,
) -> Result<(), StorageError> {
    for segment in &report.segments {
        let Some(name) = segment.path.file_name() else { continue };
        let target = to.join(name);
        match segment.state {
            SegmentState::Prepared => {}
            SegmentState::Quarantined => copy_file(disk, &segment.path, &target, 0)?,
            _ => match plan.map_or(Some(segment.file_bytes), |plan| plan.kept_bytes(segment)) {
                Some(len) => {
                    copy_file(disk, &segment.path, &target, len)?;
                    if plan.is_some_and(|plan| plan.is_shortened(segment)) {
                        state_length(disk, &target, segment, len)?;
                    }
                }
                None => {
                    copy_file(disk, &segment.path, &quarantine_name(&target, now_ms), 0)?;
                }
            },
        }
    }
    if report.was_cleaned {
        for name in disk.list(dir).map_err(StorageError::io("list log", dir))? {
            let is_checkpoint = name.to_str().is_some_and(|name| name.ends_with(".checkpoint"));
            if is_checkpoint || name == MANIFEST {
                copy_file(disk, &dir.join(&name), &to.join(&name), u64::MAX)?;
            }
        }
    }
    sync_dir(disk, to)
}

/// Writes the length of a shortened copy into its page.
fn state_length(
    disk: &dyn Disk,
    copy: &Path,
    segment: &SegmentReport,
    len: u64,
) -> Result<(), StorageError> {
    let failed = |source| StorageError::io("rewrite segment header", copy)(source);
    let name = segment.path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let Some((log_id, number)) = parse_any_file_name(name) else { return Ok(()) };
    let file = disk.open(copy, Access::ReadWrite).map_err(failed)?;
    let mut page = Box::new([0; SEGMENT_HEADER_BYTES]);
    file.read_at(0, page.as_mut_slice()).map_err(failed)?;
    match SegmentHeader::decode(&page, log_id, number) {
        Ok(header) if header.file_bytes > len => {
            let page = SegmentHeader { file_bytes: len, ..header }.encode();
            file.write_at(0, &[IoSlice::new(page.as_slice())]).map_err(failed)?;
            file.sync_all().map_err(failed)
        }
        _ => Ok(()),
    }
}

/// Copies the first bytes of a file beside it, under a name that is not the log's; first removes the leftover of an
/// interrupted call.
fn copy_beside(
    disk: &dyn Disk,
    path: &Path,
    ending: &str,
    len: u64,
) -> Result<PathBuf, StorageError> {
    let copy = with_ending(path, ending);
    if disk.exists(&copy).map_err(StorageError::io("look for", &copy))? {
        disk.remove(&copy).map_err(StorageError::io("remove", &copy))?;
    }
    // A partial copy would keep the disk full.
    copy_file(disk, path, &copy, len).inspect_err(|_| drop(disk.remove(&copy)))?;
    Ok(copy)
}

/// Copies the first bytes of a file into a new one, and syncs it.
///
/// # Errors
/// [`StorageError::Io`], also if the new name is taken.
fn copy_file(disk: &dyn Disk, from: &Path, to: &Path, len: u64) -> Result<(), StorageError> {
    let source = disk.open(from, Access::Read).map_err(StorageError::io("open", from))?;
    let target = disk.create(to).map_err(StorageError::io("create", to))?;
    let mut position = 0;
    while position < len {
        let want = usize::try_from((len - position).min(PIECE_BYTES)).unwrap_or(usize::MAX);
        let mut piece = vec![0; want];
        let read = source.read_at(position, &mut piece).map_err(StorageError::io("read", from))?;
        let bytes = piece.get(..read).unwrap_or_default();
        if bytes.is_empty() {
            break;
        }
        target.write_at(position, &[IoSlice::new(bytes)]).map_err(StorageError::io("write", to))?;
        position += read as u64;
    }
    target.sync_all().map_err(StorageError::io("sync", to))
}

fn quarantine_name(path: &Path, now_ms: i64) -> PathBuf {
    with_ending(path, &format!(".quarantine-{now_ms}"))
}

fn with_ending(path: &Path, ending: &str) -> PathBuf {
    let mut name: OsString = path.into();
    name.push(ending);
    name.into()
}

fn sync_dir(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    disk.sync_dir(dir).map_err(StorageError::io("sync log", dir))
}
