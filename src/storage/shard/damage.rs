//! Damage in a shard's files: what readers have met, and the search of the whole log for more.

use std::{
    collections::BTreeSet,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{JudgedShard, Shard};
use crate::{
    StorageError,
    log::{
        Damaged, EndsWith, Log, Lost, Pace, Segment, read_for_damage, segment::parse_any_file_name,
    },
    stream::StreamIndex,
};

/// Sidecars that one lookup rebuilds before it gives up.
const REBUILDS_MAX: usize = 4;

/// Counts of a scrub of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogRead {
    /// Segments.
    pub segments: usize,
    /// Entries that could be read.
    pub entries: u64,
    /// Bytes.
    pub bytes: u64,
    /// How many damaged places there are.
    pub damaged: u64,
}

impl Shard {
    /// Returns a damaged place of the log that any read has met since the last call.
    pub fn take_met_damage(&self) -> Option<String> {
        self.segments.met.take()
    }

    /// Reads the index of streams. A sidecar that proves damaged is rebuilt from its segment, and the read is repeated.
    ///
    /// # Errors
    /// The segment is damaged too, or the disk keeps damaging sidecars.
    pub(super) fn look_up<T>(
        &self,
        read: impl Fn(&mut StreamIndex) -> T,
    ) -> Result<T, StorageError> {
        let mut rebuilds = 0;
        loop {
            let mut stream = self.stream();
            let found = read(&mut stream);
            let Some((segment, path)) = stream.take_damaged_sidecar() else { return Ok(found) };
            drop(stream);
            if rebuilds == REBUILDS_MAX {
                let (expected, found) = ("a sidecar".to_owned(), "a checksum mismatch".to_owned());
                return Err(StorageError::Corrupt { path, position: 0, expected, found });
            }
            rebuilds += 1;
            // Neither a cleaning nor another reader may replace the tracks meanwhile.
            let _relocation = self.relocation();
            let is_damaged = self.stream().has_damaged_sidecar(segment);
            if is_damaged {
                self.restore_segment(segment)?;
            }
        }
    }

    /// Reads the log as far as it is written, and reports each damaged place with its file. `pace` is called with the
    /// bytes read since its last call, and may wait. Returns `None` if `pace` stopped the reading.
    pub fn read_for_damage(
        &self,
        pace: &mut dyn FnMut(u64) -> ControlFlow<()>,
        on_damage: &mut dyn FnMut(&Path, Damaged),
    ) -> Option<LogRead> {
        self.read_for_damage_from(0, pace, on_damage)
    }

    /// As [`Shard::read_for_damage`], without the segments that end within the first `skipped_bytes` of the log.
    pub fn read_for_damage_from(
        &self,
        skipped_bytes: u64,
        pace: &mut dyn FnMut(u64) -> ControlFlow<()>,
        on_damage: &mut dyn FnMut(&Path, Damaged),
    ) -> Option<LogRead> {
        let (log_id, mut segments) = written(&self.log());
        let mut end = 0;
        segments.retain(|(_, bytes)| {
            end += bytes;
            end > skipped_bytes || skipped_bytes == 0
        });
        read(log_id, segments, pace, &mut |path, damaged| {
            let name = path.file_name().and_then(|name| parse_any_file_name(name.to_str()?));
            if let (Some((_, number)), Lost::Records { partition, offset, count }) =
                (name, &damaged.lost)
            {
                let mut known = self.checkpoints();
                let end = known.damaged.entry(number).or_default().entry(*partition).or_default();
                *end = offset.saturating_add((*count).into()).max(*end);
            }
            on_damage(path, damaged);
        })
    }

    /// Returns the segments whose damaged records were all dropped or trimmed, and allows one more attempt to clean each.
    pub(super) fn disposable_segments(&self) -> BTreeSet<u64> {
        let mut known = self.checkpoints();
        let is_discarded = |(partition, end): (&u32, &u64)| {
            self.log_start(*partition).is_none_or(|start| *end <= start)
        };
        let found: Vec<_> =
            known.damaged.extract_if(.., |_, ends| ends.iter().all(is_discarded)).collect();
        for (number, _) in found {
            if known.disposable.insert(number) {
                known.unreadable.remove(&number);
            }
        }
        known.disposable.clone()
    }

    /// Returns how many bytes [`Shard::read_for_damage`] reads.
    pub fn written_bytes(&self) -> u64 {
        self.segments.written().iter().map(|(_, bytes)| bytes).sum()
    }
}

impl JudgedShard {
    /// Reads the whole log, and returns each damaged place with its file.
    pub fn read_for_damage(&self) -> (LogRead, Vec<(PathBuf, Damaged)>) {
        let (log_id, segments) = written(self.log.log());
        let mut damaged = Vec::new();
        let mut on_damage = |path: &Path, place| damaged.push((path.to_path_buf(), place));
        let log_read = read(log_id, segments, &mut |_| ControlFlow::Continue(()), &mut on_damage);
        (log_read.unwrap_or_default(), damaged)
    }
}

type Written = (u64, Vec<(Arc<Segment>, u64)>);

fn written(log: &Log) -> Written {
    (log.home().2, log.segments().written())
}

fn read(
    log_id: u64,
    segments: Vec<(Arc<Segment>, u64)>,
    pace: &mut Pace<'_>,
    on_damage: &mut dyn FnMut(&Path, Damaged),
) -> Option<LogRead> {
    let mut sum = LogRead::default();
    for (segment, end) in segments {
        let mut count = 0;
        let mut on_damage = |damaged| {
            count += 1;
            on_damage(&segment.path, damaged);
        };
        match read_for_damage((log_id, &segment), (end, EndsWith::Entry), pace, &mut on_damage) {
            ControlFlow::Continue(entries) => sum.entries += entries,
            ControlFlow::Break(()) => return None,
        }
        sum.damaged += count;
        sum.segments += 1;
        sum.bytes += end;
    }
    Some(sum)
}
