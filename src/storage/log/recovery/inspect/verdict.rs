//! The verdict on a log that was walked: whole, torn, or damaged.

use std::{
    collections::BTreeSet,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    super::{
        survey::{Found, PREPARED, Page, Survey, survey},
        tail_scan,
    },
    chained::Chained,
    following::Search,
    report::{
        Damage, Depth, Following, LogOwner, LogReport, Problem, SegmentReport, SegmentState, Torn,
    },
    tally::{blank_report, quarantined},
    walk::{Break, PAGE_END, Visit, Walk},
};
use crate::{
    Shard, ShardOptions, StorageError,
    bug::bug,
    checkpoint::{MANIFEST, current, find},
    clock::SeededRng,
    disk::Disk,
    kv::window::PRODUCER_BYTES_MAX,
    log::{
        HISTORY_FIRST, Resume,
        header::{Lsn, Seed},
        options::LogOptions,
    },
};

/// Reads the log in `dir` and reports its content. `disk` should be one that refuses to be changed.
///
/// # Errors
/// Errors that keep a log from being read at all: [`StorageError::NewerFormat`],
/// [`StorageError::Foreign`], [`StorageError::Io`], and [`StorageError::Corrupt`] for a whole
/// segment under another's name. All other damage is in the report.
pub fn inspect(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    owner: LogOwner,
    depth: Depth,
    visit: &mut Visit<'_>,
) -> Result<LogReport, StorageError> {
    let survey = survey(disk.as_ref(), dir, &options(owner))?;
    let cleaning = cleaning(disk, dir, owner)?;
    let resume = if let Cleaning::Resumes(resume) = &cleaning { Some(&**resume) } else { None };
    let chain = Chained::of(&survey, resume, dir)?;
    let mut walk = Walk::new(&survey, depth, dir);
    walk.was_cleaned = matches!(cleaning, Cleaning::Resumes(_) | Cleaning::NoCheckpoint(_));
    if let Some(resume) = resume {
        walk.read_cleaned(resume, visit)?;
        walk.resume = Some((resume.segment, resume.position));
    }
    if walk.broken.is_none() && walk.missing.is_none() && !walk.is_stopped {
        walk.read_chain(&chain.numbers, visit)?;
    }
    // A caller that stopped the walk needs no search past that point.
    let past_end = if walk.is_stopped { Vec::new() } else { walk.search_tail(&chain.numbers)? };
    let newest = chain.numbers.last().copied();
    walk.refuse_cut(newest);
    let has_synced = walk.watermark <= walk.end.lsn;
    let error = walk.missing.take().or(chain.error);
    let error = error.or_else(|| survey.cut_short(newest).filter(|_| has_synced));
    let damage = walk.judge(error)?;
    let spared = resume.map_or_else(Vec::new, |resume| resume.sealed.clone());
    let live: Vec<u64> =
        spared.iter().map(|(number, _)| *number).chain(chain.numbers.iter().copied()).collect();
    let mut report = walk.finish(&live, damage, past_end);
    report.segments.extend(quarantined(disk.as_ref(), dir)?);
    report.segments.sort_by_key(|segment| segment.number);
    if report.damage.is_some() || report.was_cleaned {
        let may_be_cleaned =
            report.was_cleaned || has_traces_of_cleaning(disk.as_ref(), dir, &survey);
        blame_checkpoint(&mut report, cleaning, may_be_cleaned);
    }
    Ok(report)
}

/// What the manifest and the checkpoint of a log show.
enum Cleaning {
    Never,
    /// The log was cleaned, and reading continues here.
    Resumes(Box<Resume>),
    /// The log was cleaned, and its checkpoint has this error.
    NoCheckpoint(StorageError),
    /// The manifest has this error, or was never written.
    NoManifest(StorageError),
}

fn cleaning(disk: &Arc<dyn Disk>, dir: &Path, owner: LogOwner) -> Result<Cleaning, StorageError> {
    match current(disk.as_ref(), dir, owner.shard, owner.cluster_id) {
        Ok(Some((manifest, _))) if manifest.is_cleaned => {}
        Ok(Some(_)) => return Ok(Cleaning::Never),
        Ok(None) => {
            return Ok(Cleaning::NoManifest(StorageError::Corrupt {
                path: dir.join(MANIFEST),
                position: 0,
                expected: "the manifest of a log that was cleaned".to_owned(),
                found: "no such file".to_owned(),
            }));
        }
        Err(error @ StorageError::Corrupt { .. }) => return Ok(Cleaning::NoManifest(error)),
        Err(other) => return Err(other),
    }
    match find(disk, dir, owner.shard, owner.cluster_id, PRODUCER_BYTES_MAX) {
        Ok(opened) => {
            Ok(opened.loaded.map_or(Cleaning::Never, |it| Cleaning::Resumes(it.resume.into())))
        }
        Err(error @ StorageError::Corrupt { .. }) => Ok(Cleaning::NoCheckpoint(error)),
        Err(other) => Err(other),
    }
}

/// A cleaning that keeps nothing does not leave a history segment, but it needs a purge mark and a checkpoint.
fn has_traces_of_cleaning(disk: &dyn Disk, dir: &Path, survey: &Survey) -> bool {
    let mut headers = survey.files.values().filter_map(Found::header);
    let names = disk.list(dir).unwrap_or_default();
    headers.any(|header| header.hard_state.purged.is_some())
        && names.iter().any(|name| name.to_string_lossy().ends_with(".checkpoint"))
}

/// Reports the manifest or the checkpoint of a cleaned log as the damage. Without them, the segments that the cleaner has removed
/// seem to be missing.
fn blame_checkpoint(report: &mut LogReport, cleaning: Cleaning, may_be_cleaned: bool) {
    let is_segment_missing =
        report.damage.as_ref().is_some_and(|it| it.problem == Problem::Missing);
    let error = match cleaning {
        Cleaning::NoCheckpoint(error) => error,
        Cleaning::NoManifest(error) if is_segment_missing && may_be_cleaned => error,
        _ => return,
    };
    let StorageError::Corrupt { path, position, .. } = &error else { return };
    let is_missing = problem_of(&error) == Problem::Missing;
    report.damage = Some(Damage {
        problem: if is_missing { Problem::Missing } else { Problem::Crc },
        path: path.clone(),
        position: *position,
        index: None,
        following: report.damage.take().map_or_default(|damage| damage.following),
        error,
    });
}

/// As [`inspect`], and also runs the checks of a start, manifest and checkpoint included.
///
/// # Errors
/// As [`inspect`].
pub fn verify(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    owner: LogOwner,
    depth: Depth,
) -> Result<LogReport, StorageError> {
    let mut report = inspect(disk, dir, owner, depth, &mut |_| ControlFlow::Continue(()))?;
    if report.damage.is_some() {
        return Ok(report);
    }
    // A random number is drawn only for a new log, which is discarded here.
    let mut rng = SeededRng::new(0);
    let options = ShardOptions {
        shard: owner.shard,
        cluster_id: owner.cluster_id,
        segment_bytes_first: 0,
        segment_bytes_max: 0,
        tail_cache_bytes: 0,
        producer_bytes_max: PRODUCER_BYTES_MAX,
        checkpoint_bytes: u64::MAX,
        tombstone_grace_ms: u64::MAX,
    };
    match Shard::judge(Arc::clone(disk), dir, &options, &mut rng, 0) {
        Ok(_) => {}
        Err(StorageError::Corrupt { path, position, expected, found }) => {
            report.damage = Some(Damage {
                problem: if expected.ends_with(PREPARED) {
                    Problem::Short
                } else {
                    Problem::NoEntry
                },
                path: path.clone(),
                position,
                index: None,
                error: StorageError::Corrupt { path, position, expected, found },
                following: Following::default(),
            });
        }
        Err(other) => return Err(other),
    }
    Ok(report)
}

/// Options for validating a log. The sizes matter only to writers.
pub(super) fn options(owner: LogOwner) -> LogOptions {
    LogOptions {
        shard: owner.shard,
        cluster_id: owner.cluster_id,
        segment_bytes_first: 0,
        segment_bytes_max: 0,
        tail_cache_bytes: 0,
        group_bytes_max: 0,
    }
}

impl Walk<'_> {
    /// Searches past the end for watermarks; returns the bytes there as a torn tail.
    fn search_tail(&mut self, chain: &[u64]) -> Result<Vec<Torn>, StorageError> {
        let mut torn = Vec::new();
        for (number, found) in &self.survey.files {
            if self.resume.is_some_and(|(first, _)| *number < first) {
                // The segment is before the checkpoint, whose watermark is higher than any in it.
                continue;
            }
            let (from, is_tail) = match (&self.broken, self.end_in(*number)) {
                (Some(broken), _) if broken.segment.number == *number => {
                    (broken.position.max(PAGE_END), true)
                }
                (broken, Some(end)) => (end, broken.is_none() && chain.last() == Some(number)),
                (_, None) => (0, true),
            };
            let past_end = tail_scan::search(found, &Seed::new(self.log_id, *number), from)?;
            if !bug!(BehindNotRead) {
                self.watermark = self.watermark.max(past_end.watermark);
            }
            if is_tail && past_end.bytes > 0 {
                torn.push(Torn {
                    path: found.path.clone(),
                    position: from,
                    bytes: past_end.bytes,
                    entries: past_end.entries,
                });
            }
        }
        Ok(torn)
    }

    /// The newest file ends inside of an entry: it was longer.
    fn refuse_cut(&mut self, newest: Option<u64>) {
        let is_cut = |broken: &Break| {
            broken.problem == Problem::Short && Some(broken.segment.number) == newest
        };
        if self.broken.as_ref().is_some_and(is_cut) {
            self.watermark = Lsn::MAX;
        }
    }

    /// Reports damage if data that is known to be synced is missing.
    fn judge(&mut self, chain_error: Option<StorageError>) -> Result<Option<Damage>, StorageError> {
        if self.is_stopped || (chain_error.is_none() && self.watermark <= self.end.lsn) {
            return Ok(None);
        }
        let mut search = Search::default();
        for (number, found) in &self.survey.files {
            let from = self.end_in(*number).unwrap_or(PAGE_END);
            search.scan(&self.segment(*number, found), from, self.end.lsn)?;
        }
        self.committed = self.committed.max(search.committed);
        let following = search.sum(self.committed);
        let next_index = self.summary.last().map_or(0, |last| last.index + 1);
        // In a broken chain, a break in the last remaining segment is only the place where its successor cut it off.
        let last = self.last_read();
        let is_cut_off = |broken: &Break| chain_error.is_some() && broken.segment.number == last;
        let broken = self.broken.take().filter(|broken| !is_cut_off(broken));
        let (problem, index, error) = match (broken, chain_error) {
            (Some(broken), _) => {
                let index = match broken.header {
                    Some(header) if header.kind.is_control() => None,
                    Some(header) => Some(header.index),
                    None => Some(next_index),
                };
                (broken.problem, index, broken.error)
            }
            (None, Some(error)) => (problem_of(&error), Some(next_index), error),
            (None, None) => {
                let error = self.lost();
                (problem_of(&error), Some(next_index), error)
            }
        };
        let StorageError::Corrupt { path, position, .. } = &error else { return Err(error) };
        let (path, position) = (path.clone(), *position);
        Ok(Some(Damage { problem, path, position, index, error, following }))
    }

    fn last_read(&self) -> u64 {
        self.tallies.range(..HISTORY_FIRST).next_back().map_or(0, |(number, _)| *number)
    }

    /// The log ends too early, and nothing of it is damaged.
    fn lost(&self) -> StorageError {
        let damaged = self.survey.files.range(self.end.segment + 1..);
        for (_, found) in damaged {
            if let Page::Damaged { expected, found: sum } = found.page {
                return StorageError::Corrupt {
                    path: found.path.clone(),
                    position: 0,
                    expected: format!("segment header checksum {expected:08x}"),
                    found: format!("{sum:08x}"),
                };
            }
        }
        let path = match self.segments.get(self.end.segment) {
            Some(segment) => segment.path.clone(),
            None => self.survey.files.values().next().map_or_else(PathBuf::new, |f| f.path.clone()),
        };
        StorageError::Corrupt {
            path,
            position: self.end.position,
            expected: format!("entries up to {}, which were synced", self.watermark),
            found: format!("the last entry is {}", self.end.lsn),
        }
    }

    fn finish(self, chain: &[u64], damage: Option<Damage>, torn: Vec<Torn>) -> LogReport {
        let in_chain: BTreeSet<u64> = chain.iter().copied().collect();
        let damaged = damage.as_ref().map(|damage| damage.path.clone());
        let files = self.survey.files.iter().chain(&self.survey.history);
        let segments = files.map(|(number, found)| {
            let state = match &found.page {
                Page::Valid(_) if chain.last() == Some(number) => SegmentState::Active,
                Page::Valid(_) if in_chain.contains(number) => SegmentState::Sealed,
                Page::Valid(_) => SegmentState::Apart,
                Page::Zero if torn.iter().all(|torn| torn.path != found.path) => {
                    SegmentState::Prepared
                }
                Page::Zero | Page::Damaged { .. } => SegmentState::Unreadable,
            };
            let mut report = blank_report(*number, found.path.clone(), state, found.len);
            report.prepared_bytes = found.header().map_or(0, |header| header.file_bytes);
            if let Some(tally) = self.tallies.get(number) {
                tally.fill(&mut report);
                report.is_read = damaged.as_ref() != Some(&found.path);
            }
            report
        });
        let segments: Vec<SegmentReport> = segments.collect();
        LogReport {
            log_id: self.survey.log_id,
            entries: self.tallies.values().map(|tally| tally.entries).sum(),
            records: self.tallies.values().map(|tally| tally.records).sum(),
            segments,
            last: self.summary.last(),
            purged: self.summary.hard_state.purged.map(|mark| mark.index),
            was_cleaned: self.was_cleaned || !self.survey.history.is_empty(),
            resume: self.resume,
            committed: self.committed,
            end: (self.end.segment > 0).then_some((self.end.segment, self.end.position)),
            torn: if damage.is_some() { Vec::new() } else { torn },
            damage,
        }
    }
}

fn problem_of(error: &StorageError) -> Problem {
    let StorageError::Corrupt { expected, found, .. } = error else { return Problem::NoEntry };
    if found == "no such file" {
        Problem::Missing
    } else if expected.contains("checksum") {
        Problem::Crc
    } else if found.starts_with("the last entry is") || expected.ends_with(PREPARED) {
        Problem::Short
    } else {
        Problem::NoEntry
    }
}
