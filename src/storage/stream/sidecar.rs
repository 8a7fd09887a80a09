//! The sidecar of a segment: its part of the index as a file, `<log id>-<segment number>.index`.
//!
//! | at | size | field | |
//! |---|---|---|---|
//! | 0 | 4 | magic | `PrkX` |
//! | 4 | 1 | format | 1 |
//! | 5 | 3 | zero | |
//! | 8 | 8 | log id | |
//! | 16 | 8 | segment number | |
//! | 24 | 4 | row count | |
//! | 28 | 4 | zero | |
//! | 32 | 8 | length of the file | |
//! | 40 | 4 | body CRC | of everything behind the header |
//! | 44 | 4 | header CRC | of 0..44 |
//! | 48 | | rows, by partition | 48 bytes each |
//! | | | points and steps of each row | in the order of the rows |
//!
//! A row: partition u32, frames u32, first offset u64, next offset u64, largest timestamp i64, where
//! its points begin u32, their length u32, where its steps begin u32, their length u32. All numbers are
//! little-endian. The CRCs are seeded with the log and the segment, as those of the segment itself.
//!
//! It is written to a temporary name and renamed, and neither is synced: after a power cut it may be old, torn or
//! missing, which the CRC detects.

use std::{
    collections::BTreeMap,
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::{BufMut as _, Bytes, BytesMut};

use super::{
    guarded::Guarded,
    track::{Summary, Track, View},
};
use crate::{
    bug::bug,
    disk::{Access, Disk, DiskFile},
    log::header::{Seed, array_at},
};

const MAGIC: [u8; 4] = *b"PrkX";
const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 48;
const ROW_BYTES: usize = 48;

/// The tracks of a finished segment.
#[derive(Debug)]
pub(super) enum SegmentTracks {
    /// In memory.
    Memory(BTreeMap<u32, Track>),
    /// In a sidecar.
    Mapped(Guarded),
}

impl SegmentTracks {
    /// Returns the track of a partition.
    pub(super) fn view(&self, partition: u32) -> Option<View<'_>> {
        match self {
            Self::Memory(tracks) => tracks.get(&partition).map(Track::view),
            Self::Mapped(file) => mapped_view(file, partition),
        }
    }

    /// Returns the partitions that have a track.
    pub(super) fn partitions(&self) -> Vec<u32> {
        match self {
            Self::Memory(tracks) => tracks.keys().copied().collect(),
            Self::Mapped(file) => {
                let rows = rows(file).and_then(|rows| file.verified(rows)).unwrap_or_default();
                rows.chunks(ROW_BYTES).map(|row| u32::from_le_bytes(array_at(row, 0))).collect()
            }
        }
    }

    pub(super) fn is_damaged(&self) -> bool {
        matches!(self, Self::Mapped(file) if file.is_damaged())
    }

    /// Returns how many bytes of memory it takes.
    pub(super) fn memory_bytes(&self) -> u64 {
        match self {
            Self::Memory(tracks) => tracks.values().map(Track::bytes).sum::<usize>() as u64,
            Self::Mapped(_) => 0,
        }
    }
}

/// Returns the name of a segment's sidecar.
pub(super) fn file_name(log_id: u64, number: u64) -> String {
    format!("{log_id:016x}-{number:010}.index")
}

/// Work on the sidecar of one segment.
#[derive(Debug)]
pub struct SidecarJob {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) log_id: u64,
    pub(super) number: u64,
    pub(super) tracks: Arc<SegmentTracks>,
}

/// A sidecar that is there.
#[derive(Debug)]
pub struct SidecarDone(pub(super) Guarded);

impl SidecarJob {
    /// Maps the existing sidecar if it is correct; otherwise writes it first.
    ///
    /// # Errors
    /// Errors of the disk. The index then stays in memory, and remains correct.
    pub fn run(&self) -> io::Result<SidecarDone> {
        let SegmentTracks::Memory(tracks) = self.tracks.as_ref() else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let path = self.path();
        let fresh = encode(tracks, self.log_id, self.number)?;
        if let Ok(file) = self.disk.open(&path, Access::Read)
            && let Ok(found) = content(file.as_ref())
            && (found == fresh || bug!(SidecarNotCompared))
        {
            return Ok(SidecarDone(Guarded::new(found.clone(), &found)));
        }
        let temporary = path.with_extension("index-new");
        match self.disk.remove(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = self.disk.create(&temporary)?;
        let written = file
            .write_at(0, &[IoSlice::new(&fresh)])
            .and_then(|()| self.disk.rename(&temporary, &path));
        if let Err(error) = written {
            let _removed = self.disk.remove(&temporary);
            return Err(error);
        }
        // If the file differs from the written bytes, its first reader has it written again.
        content(file.as_ref()).map(|found| SidecarDone(Guarded::new(found, &fresh)))
    }

    /// Returns the path of the sidecar.
    pub fn path(&self) -> PathBuf {
        self.dir.join(file_name(self.log_id, self.number))
    }
}

/// Returns the sidecar of a segment that is not read itself; `None` if there is none that verifies.
pub(super) fn read(disk: &dyn Disk, path: &Path, log_id: u64, number: u64) -> Option<Guarded> {
    let file = disk.open(path, Access::Read).ok()?;
    let found = content(file.as_ref()).ok()?;
    let (header, body) = found.split_at_checked(HEADER_BYTES)?;
    let seed = Seed::new(log_id, number);
    let word = |at| u32::from_le_bytes(array_at(header, at));
    let is_whole = header.starts_with(&MAGIC)
        && header.get(4) == Some(&FORMAT)
        && u64::from_le_bytes(array_at(header, 32)) == found.len() as u64
        && word(44) == seed.checksum(&[header.get(..44)?])
        && word(40) == seed.checksum(&[body]);
    (is_whole || bug!(SidecarNotCompared)).then(|| Guarded::new(found.clone(), &found))
}

fn content(file: &dyn DiskFile) -> io::Result<Bytes> {
    let len = file.len()?;
    if len == 0 {
        return Ok(Bytes::new());
    }
    if let Some(map) = file.map(len) {
        return Ok(map);
    }
    let mut bytes = BytesMut::zeroed(usize::try_from(len).map_err(io::Error::other)?);
    let read = file.read_at(0, &mut bytes)?;
    bytes.truncate(read);
    Ok(bytes.freeze())
}

#[expect(clippy::indexing_slicing, reason = "the buffer begins with the header")]
fn encode(tracks: &BTreeMap<u32, Track>, log_id: u64, number: u64) -> io::Result<Bytes> {
    let bodies: usize = tracks.values().map(Track::bytes).sum();
    let len = HEADER_BYTES + ROW_BYTES * tracks.len() + bodies;
    let short = |number: usize| u32::try_from(number).map_err(io::Error::other);
    let mut out = BytesMut::with_capacity(len);
    out.put_bytes(0, HEADER_BYTES);
    let mut at = HEADER_BYTES + ROW_BYTES * tracks.len();
    for (partition, track) in tracks {
        let View { summary, points, steps, .. } = track.view();
        out.put_u32_le(*partition);
        out.put_u32_le(summary.frames);
        out.put_u64_le(summary.first_offset);
        out.put_u64_le(summary.next_offset);
        out.put_i64_le(summary.max_timestamp_ms);
        for part in [points, steps] {
            out.put_u32_le(short(at)?);
            out.put_u32_le(short(part.len())?);
            at += part.len();
        }
    }
    for track in tracks.values() {
        let view = track.view();
        out.put_slice(view.points);
        out.put_slice(view.steps);
    }
    let seed = Seed::new(log_id, number);
    let (header, body) = out.split_at_mut(HEADER_BYTES);
    header[0..4].copy_from_slice(&MAGIC);
    header[4] = FORMAT;
    header[8..16].copy_from_slice(&log_id.to_le_bytes());
    header[16..24].copy_from_slice(&number.to_le_bytes());
    header[24..28].copy_from_slice(&short(tracks.len())?.to_le_bytes());
    header[32..40].copy_from_slice(&(len as u64).to_le_bytes());
    header[40..44].copy_from_slice(&seed.checksum(&[body]).to_le_bytes());
    let crc = seed.checksum(&[&header[..44]]);
    header[44..48].copy_from_slice(&crc.to_le_bytes());
    Ok(out.freeze())
}

/// Returns the rows, which are not verified yet.
fn rows(guard: &Guarded) -> Option<&[u8]> {
    let header = guard.verified(guard.bytes.get(..HEADER_BYTES)?)?;
    let count = usize::try_from(u32::from_le_bytes(array_at(header, 24))).ok()?;
    guard.bytes.get(HEADER_BYTES..HEADER_BYTES + count.checked_mul(ROW_BYTES)?)
}

/// Finds the row of a partition.
fn mapped_view(guard: &Guarded, partition: u32) -> Option<View<'_>> {
    let (file, rows) = (&*guard.bytes, rows(guard)?);
    let row = |number: usize| rows.get(number * ROW_BYTES..(number + 1) * ROW_BYTES);
    let (mut low, mut high) = (0, rows.len() / ROW_BYTES);
    while low < high {
        let middle = low + (high - low) / 2;
        if u32::from_le_bytes(array_at(row(middle)?, 0)) < partition {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    // A damaged row that misleads the search is one of the two between which the search ends.
    let around = low.saturating_sub(1) * ROW_BYTES..rows.len().min((low + 1) * ROW_BYTES);
    guard.verified(rows.get(around)?)?;
    let row = row(low)?;
    if u32::from_le_bytes(array_at(row, 0)) != partition {
        return None;
    }
    let part = |at: usize| {
        let start = usize::try_from(u32::from_le_bytes(array_at(row, at))).ok()?;
        let len = usize::try_from(u32::from_le_bytes(array_at(row, at + 4))).ok()?;
        file.get(start..start.checked_add(len)?)
    };
    let summary = Summary {
        frames: u32::from_le_bytes(array_at(row, 4)),
        first_offset: u64::from_le_bytes(array_at(row, 8)),
        next_offset: u64::from_le_bytes(array_at(row, 16)),
        max_timestamp_ms: i64::from_le_bytes(array_at(row, 24)),
    };
    Some(View { summary, points: part(32)?, steps: part(40)?, guard: Some(guard) })
}
