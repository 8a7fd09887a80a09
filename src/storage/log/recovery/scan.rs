//! Reads a log from its first entry to where it breaks, and searches past the break.

mod entries;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;

use super::{
    Evidence, Recovery, checkpointed,
    survey::{Page, Survey},
    tail_scan::search,
};
use crate::{
    StorageError,
    bug::bug,
    log::{
        entry::Item,
        header::{EntryHeader, Lsn, Seed},
        resume::Resume,
        segment::{HardState, SEGMENT_HEADER_BYTES},
        segments::Segments,
        summary::LogSummary,
        writer::Joint,
    },
};

/// The result of the scan.
#[derive(Debug)]
pub(super) struct Scanned {
    pub(super) segments: Arc<Segments>,
    pub(super) summary: LogSummary,
    /// The end of the entries that were certainly synced.
    pub(super) joint: Joint,
    /// Vote and purge mark there.
    pub(super) settled_state: HardState,
    pub(super) watermark: Lsn,
    pub(super) largest_lsn: Lsn,
    /// Valid entries above the watermark.
    pub(super) above_watermark: Vec<Above>,
    /// Segments of the chain up to the one that holds the watermark.
    pub(super) live: BTreeSet<u64>,
    /// The newest segment, if it has a page and nothing after it: the log can continue there.
    pub(super) page_only: Option<u64>,
    /// Segments that contain nothing but the entries that were read.
    pub(super) read_whole: BTreeSet<u64>,
    /// The last membership that was read.
    pub(super) membership: Option<Bytes>,
    pub(super) recovery: Recovery,
}

/// An entry that was perhaps never on disk.
#[derive(Debug)]
pub(super) struct Above {
    pub(super) header: EntryHeader,
    pub(super) item: Item,
    end: End,
    /// Vote and purge mark after it.
    state: HardState,
}

/// Where an entry ends.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct End {
    pub(super) segment: u64,
    pub(super) lsn: Lsn,
    pub(super) position: u64,
    pub(super) header_crc: u32,
}

impl End {
    pub(super) fn of(resume: &Resume) -> Self {
        Self {
            segment: resume.segment,
            lsn: resume.lsn,
            position: resume.position,
            header_crc: resume.header_crc,
        }
    }
}

/// Where and why reading stopped.
struct Break {
    error: StorageError,
    segment: u64,
    position: u64,
    /// The file ends inside of an entry.
    is_cut: bool,
}

struct Scan<'a> {
    survey: &'a Survey,
    resume: Option<&'a Resume>,
    log_id: u64,
    segments: Arc<Segments>,
    summary: LogSummary,
    /// The last entry read.
    end: End,
    /// The last entry at or below the watermark.
    settled: End,
    settled_state: HardState,
    watermark: Lsn,
    largest_lsn: Lsn,
    above: VecDeque<Above>,
    /// Where reading ended in each segment.
    ends: BTreeMap<u64, u64>,
    /// Files that have bytes after where reading ended.
    dirty: BTreeSet<u64>,
    membership: Option<Bytes>,
    recovery: Recovery,
}

/// Reads the segments of `chain` in order.
///
/// # Errors
/// [`StorageError::Corrupt`] if something at or below the watermark is missing.
pub(super) fn scan(
    survey: &Survey,
    chain: &[u64],
    evidence: Evidence<'_>,
    dir: &Path,
) -> Result<Scanned, StorageError> {
    let resume = evidence.resume;
    let mut scan = Scan {
        survey,
        resume,
        log_id: survey.log_id.unwrap_or_default(),
        segments: Arc::default(),
        summary: resume.map_or_default(LogSummary::resumed),
        end: resume.map_or_default(End::of),
        settled: resume.map_or_default(End::of),
        settled_state: resume.map_or_default(|resume| resume.hard_state),
        watermark: evidence.synced_lsn,
        largest_lsn: evidence.synced_lsn,
        above: VecDeque::new(),
        ends: BTreeMap::new(),
        dirty: BTreeSet::new(),
        membership: None,
        recovery: Recovery {
            checkpoint: resume.map(|resume| resume.applied.index),
            ..Recovery::default()
        },
    };
    if let Some(resume) = resume {
        checkpointed::check(survey, chain, resume, dir)?;
        scan.spare(resume);
    }
    for found in survey.files.values() {
        if let Some(header) = found.header() {
            scan.raise_watermark(header.synced_lsn);
            // The number was assigned, though its entry may be lost.
            scan.largest_lsn = scan.largest_lsn.max(header.first_lsn);
        }
    }
    let broken = scan.read_chain(chain)?;
    scan.search_tail(chain, broken.as_ref())?;
    let newest = chain.last().copied();
    let is_cut =
        broken.as_ref().is_some_and(|broken| broken.is_cut && Some(broken.segment) == newest);
    if (scan.watermark > scan.end.lsn || is_cut) && !bug!(CorruptionCut) {
        return Err(scan.lost(broken));
    }
    if let Some(error) = survey.cut_short(newest) {
        return Err(error);
    }
    if bug!(CopyNotMade) {
        scan.raise_watermark(scan.end.lsn);
    }
    scan.settle_up_to_watermark();
    Ok(scan.finish(chain))
}

impl Scan<'_> {
    fn raise_watermark(&mut self, synced_lsn: Lsn) {
        self.watermark = self.watermark.max(synced_lsn);
    }

    /// Accepts the segments before the checkpoint's without reading them.
    fn spare(&mut self, resume: &Resume) {
        let mut spared = Vec::with_capacity(resume.sealed.len());
        for (number, len) in &resume.sealed {
            if let Some(found) = self.survey.any(*number) {
                spared.push(Arc::new(checkpointed::segment(found, self.log_id, *number, *len)));
                self.ends.insert(*number, *len);
            }
        }
        self.segments.insert_all(&spared);
    }

    fn settle_up_to_watermark(&mut self) {
        while self.above.front().is_some_and(|above| above.header.lsn <= self.watermark)
            && let Some(settled) = self.above.pop_front()
        {
            self.settled = settled.end;
            self.settled_state = settled.state;
        }
    }

    /// Searches past the end for headers, which reveal used LSNs and watermarks.
    fn search_tail(&mut self, chain: &[u64], broken: Option<&Break>) -> Result<(), StorageError> {
        let newest = chain.last().copied();
        for (number, found) in &self.survey.files {
            if self.resume.is_some_and(|resume| *number < resume.segment) {
                // The bytes after its end predate the checkpoint. A segment that the manifest does
                // not name was replaced.
                continue;
            }
            let (from, is_tail) = match broken {
                Some(broken) if broken.segment == *number => (broken.position, true),
                // The entries after a cut were judged at that time, but their LSNs stay used.
                _ if self.ends.contains_key(number) => {
                    (self.end_of(*number), broken.is_none() && newest == Some(*number))
                }
                _ => (0, true),
            };
            let past_end = search(found, &Seed::new(self.log_id, *number), from)?;
            self.largest_lsn = self.largest_lsn.max(past_end.largest_lsn);
            self.watermark = self.watermark.max(past_end.watermark);
            if past_end.bytes > 0 {
                self.dirty.insert(*number);
            }
            if is_tail {
                self.recovery.cut_bytes += past_end.bytes;
                self.recovery.cut_entries += past_end.entries;
            }
        }
        Ok(())
    }

    fn end_of(&self, number: u64) -> u64 {
        self.ends.get(&number).copied().unwrap_or(SEGMENT_HEADER_BYTES as u64)
    }

    /// Something that was synced is missing.
    fn lost(&self, broken: Option<Break>) -> StorageError {
        if let Some(broken) = broken {
            return broken.error;
        }
        // The chain ends before a segment whose page cannot be read: the loss is in that segment.
        let damaged = self.survey.files.iter().find_map(|(number, found)| match found.page {
            Page::Damaged { expected, found: sum } if *number > self.end.segment => {
                Some((found, expected, sum))
            }
            _ => None,
        });
        if let Some((file, expected, sum)) = damaged {
            return StorageError::Corrupt {
                path: file.path.clone(),
                position: 0,
                expected: format!("segment header checksum {expected:08x}"),
                found: format!("{sum:08x}"),
            };
        }
        let expected = format!("entries up to {}, which were synced", self.watermark);
        let found = format!("the last entry is {}", self.end.lsn);
        if let Some(segment) = self.segments.get(self.end.segment) {
            return segment.corrupt(self.end.position, &expected, &found);
        }
        let path = self.survey.files.values().next().map(|found| found.path.clone());
        StorageError::Corrupt { path: path.unwrap_or_default(), position: 0, expected, found }
    }

    fn finish(self, chain: &[u64]) -> Scanned {
        let settled_at = chain.iter().position(|number| *number == self.settled.segment);
        let followed = settled_at.map_or(0, |at| at + 1);
        let spared = self.resume.map_or(&[][..], |resume| resume.sealed.as_slice());
        let live: BTreeSet<u64> = spared
            .iter()
            .map(|(number, _)| *number)
            .chain(chain.iter().take(followed).copied())
            .collect();
        for number in &live {
            let end = if *number == self.settled.segment {
                self.settled.position
            } else {
                self.end_of(*number)
            };
            if let Some(segment) = self.segments.get(*number) {
                segment.seal(end);
            }
        }
        let read_whole: BTreeSet<u64> =
            self.ends.keys().copied().filter(|number| !self.dirty.contains(number)).collect();
        // The newest segment continues the last settled entry, and nothing was ever written after
        // its page that is still there.
        let page_only = chain.last().copied().filter(|newest| {
            let follows = chain.len() == followed + 1 && !live.contains(newest);
            follows && self.above.is_empty() && read_whole.contains(newest)
        });
        Scanned {
            segments: self.segments,
            summary: self.summary,
            joint: Joint {
                predecessor: self.settled.segment,
                cut_lsn: self.settled.lsn,
                cut_position: self.settled.position,
                prev_crc: self.settled.header_crc,
            },
            settled_state: self.settled_state,
            watermark: self.watermark,
            largest_lsn: self.largest_lsn,
            above_watermark: self.above.into(),
            live,
            page_only,
            read_whole,
            membership: self.membership,
            recovery: self.recovery,
        }
    }
}
