//! Work that the writer of a log hands out.

use std::{io, ops::Range, path::Path, sync::Arc};

use bytes::Bytes;

use super::{Log, header::Lsn, mmap, segments::Segment};
use crate::StorageError;

/// Size of the pieces in which a large group is handed to the disk.
const PIECE_BYTES: u64 = 512 << 10;

/// A group of entries to be written and synced by a driver.
#[derive(Debug)]
pub struct FlushJob {
    pub(super) segment: Arc<Segment>,
    pub(super) position: u64,
    /// The position after the group.
    pub(super) end: u64,
    pub(super) parts: Vec<Bytes>,
    pub(super) bytes: u64,
    pub(super) entries: usize,
    pub(super) last_lsn: Lsn,
}

impl FlushJob {
    /// Writes the group and makes it durable.
    ///
    /// # Errors
    /// Errors of the disk. Pass the error to [`Log::flushed`]; never run the job again.
    pub fn run(&self) -> io::Result<()> {
        self.write_for_sync()?;
        self.sync()
    }

    /// Writes a group that is synced next. The disk begins with each piece of a large one while the next is copied.
    ///
    /// # Errors
    /// Errors of the disk. Pass the error to [`Log::flushed`]; never run the job again.
    pub fn write_for_sync(&self) -> io::Result<()> {
        if self.bytes <= PIECE_BYTES {
            return self.write();
        }
        let file = &self.segment.file;
        let mut start = self.position;
        while start < self.end {
            // Pieces end at multiples of their size, so that no page is written to the disk twice.
            let end = (start + 1).next_multiple_of(PIECE_BYTES).min(self.end);
            file.write_at(start, &self.slices(start..end))?;
            if let Some(source) = file.map_source().filter(|_| end < self.end) {
                mmap::begin_writeback(&source, start..end);
            }
            start = end;
        }
        Ok(())
    }

    /// Returns the bytes of the group that belong at these positions of its file.
    pub(super) fn slices(&self, range: Range<u64>) -> Vec<io::IoSlice<'_>> {
        let (mut start, mut slices) = (self.position, Vec::new());
        for part in &self.parts {
            let within = |at: u64| {
                usize::try_from(at.saturating_sub(start)).unwrap_or(usize::MAX).min(part.len())
            };
            let slice = part.get(within(range.start)..within(range.end));
            slices.extend(slice.filter(|slice| !slice.is_empty()).map(io::IoSlice::new));
            start += part.len() as u64;
        }
        assert_eq!(start, self.end, "the parts are the whole group");
        slices
    }

    /// Writes the group without a sync: it survives a crash of the process, but no power cut.
    ///
    /// # Errors
    /// Errors of the disk. Pass the error to [`Log::written`]; never run the job again.
    pub fn write(&self) -> io::Result<()> {
        let slices: Vec<_> = self.parts.iter().map(|part| io::IoSlice::new(part)).collect();
        self.segment.file.write_at(self.position, &slices)
    }

    /// Syncs the written group.
    ///
    /// # Errors
    /// Errors of the disk. Pass the error to [`Log::flushed`]; never run the job again.
    pub fn sync(&self) -> io::Result<()> {
        self.segment.file.sync_data()
    }

    /// Returns the size of the group.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of entries in the group.
    pub fn entries(&self) -> usize {
        self.entries
    }

    /// Returns the path of the group's file, for messages.
    pub fn path(&self) -> &Path {
        &self.segment.path
    }
}

/// The sync of groups that were written without one.
#[derive(Debug)]
pub struct SyncJob {
    pub(super) segment: Arc<Segment>,
    pub(super) last_lsn: Lsn,
}

impl SyncJob {
    /// Syncs the written group.
    ///
    /// # Errors
    /// Errors of the disk. Pass the error to [`Log::synced`]; never run the job again.
    pub fn run(&self) -> io::Result<()> {
        self.segment.file.sync_data()
    }
}

impl Log {
    /// Records that a group was written and is to be synced later; returns its last number.
    ///
    /// # Errors
    /// As [`Log::flushed`].
    pub fn written(&mut self, job: FlushJob, result: io::Result<()>) -> Result<Lsn, StorageError> {
        self.group_in_flight = false;
        if let Err(source) = result {
            self.has_failed = true;
            return Err(StorageError::io("write segment", &job.segment.path)(source));
        }
        self.grown_bytes += job.bytes;
        job.segment.advance(job.end);
        self.unsynced = Some((job.last_lsn, job.segment));
        Ok(job.last_lsn)
    }

    /// Returns the sync of the groups written without one. `None`: there is nothing, a group is in
    /// progress, or the log has failed.
    pub fn next_sync(&mut self) -> Option<SyncJob> {
        if self.has_failed || self.group_in_flight {
            return None;
        }
        let (last_lsn, segment) = self.unsynced.take()?;
        self.group_in_flight = true;
        Some(SyncJob { segment, last_lsn })
    }

    /// Returns whether the next write must wait for a sync of the earlier ones.
    pub fn waits_for_sync(&self) -> bool {
        self.unsynced.is_some() && !self.has_failed && !self.pending.is_empty()
    }

    /// Records how a sync ended, and returns the highest number that is now synced.
    ///
    /// # Errors
    /// As [`Log::flushed`].
    #[expect(clippy::needless_pass_by_value, reason = "a job ends here: it must not run again")]
    pub fn synced(&mut self, job: SyncJob, result: io::Result<()>) -> Result<Lsn, StorageError> {
        self.group_in_flight = false;
        if let Err(source) = result {
            self.has_failed = true;
            return Err(StorageError::io("sync segment", &job.segment.path)(source));
        }
        self.note_synced(job.last_lsn);
        Ok(self.synced_lsn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        disk::{Disk as _, RealDisk},
        log::header::Seed,
    };

    #[test]
    fn a_group_that_is_written_in_pieces_is_whole_wherever_its_parts_end() {
        let piece = usize::try_from(PIECE_BYTES).unwrap();
        let groups: [(usize, &[usize]); 4] = [
            (0, &[piece, piece]),
            (7, &[piece - 8, 1, 0, 1, 3 * piece + 5]),
            (piece - 1, &[1, piece - 1, 2]),
            (piece, &[piece + 1]),
        ];
        let dir = tempfile::tempdir().unwrap();
        for (start, lengths) in groups {
            let path = dir.path().join(start.to_string());
            let file = RealDisk.create(&path).unwrap();
            let mut pattern = (1..=251_u8).cycle();
            let parts: Vec<Bytes> =
                lengths.iter().map(|length| pattern.by_ref().take(*length).collect()).collect();
            let whole = parts.concat();
            let (position, bytes) = (start as u64, whole.len() as u64);
            let segment = Arc::new(Segment::new(1, path.clone(), file, Seed::new(7, 1)));
            let end = position + bytes;
            FlushJob { segment, position, end, parts, bytes, entries: 1, last_lsn: 1 }
                .run()
                .unwrap();
            let expected = [vec![0; start], whole].concat();
            assert!(std::fs::read(path).unwrap() == expected, "{lengths:?} at {start}");
        }
    }
}
