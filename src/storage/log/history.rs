//! History segments: the result of cleaning segments that Raft no longer reads.
//!
//! They hold entries as the log does, each with its id and time, in the order of the log; but records, frames and
//! entries that are garbage are left out. A history segment takes the place of the segments that it was made of. It is
//! written once, synced, and never written to again. Its first page is that of a segment; it names no predecessor,
//! since the manifest lists the history segments of a log in order.

use std::{
    io::{self, IoSlice},
    path::PathBuf,
    sync::Arc,
};

use bytes::Bytes;

use super::{
    body::decode_body_except,
    entry::{Entry, Item, Stamp},
    header::{ENTRY_HEADER_BYTES, EntryHeader, Lsn, Seed},
    index::Stretch,
    segment::{HardState, SEGMENT_HEADER_BYTES, SegmentHeader},
    segments::Segment,
    walk::walk,
};
use crate::{StorageError, bug::bug, disk::Disk};

/// History segments are numbered from here on, segments of the log up to it.
pub(crate) const HISTORY_FIRST: u64 = 1 << 31;
/// Entries are written in pieces of about this size.
const PIECE_BYTES: u64 = 1 << 20;
/// Bytes between two syncs, so that syncs of the log never wait for a large backlog.
const SYNC_BYTES: u64 = 8 << 20;

/// Returns whether a segment was made by cleaning.
pub(crate) fn is_history(number: u64) -> bool {
    number >= HISTORY_FIRST
}

/// The log that a history segment belongs to.
#[derive(Clone, Debug)]
pub(crate) struct Home {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) shard: u32,
    pub(crate) cluster_id: [u8; 16],
    pub(crate) log_id: u64,
}

impl Home {
    /// Returns the path of a segment of either kind.
    pub(crate) fn path(&self, number: u64) -> PathBuf {
        self.dir.join(super::segment::any_file_name(self.log_id, number))
    }
}

/// Writes a history segment.
pub(crate) struct HistoryWriter {
    segment: Segment,
    position: u64,
    lsn: Lsn,
    prev_crc: u32,
    pending: Vec<Bytes>,
    pending_bytes: u64,
    unsynced: u64,
}

impl HistoryWriter {
    /// Begins one that counts as created at a time.
    ///
    /// # Errors
    /// Errors of the disk.
    pub(crate) fn create(home: &Home, number: u64, created_ms: i64) -> Result<Self, StorageError> {
        let path = home.path(number);
        let failed = |source| StorageError::io("create history segment", &path)(source);
        // Discard the leftover of an interrupted cleaning.
        match home.disk.remove(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        let file = home.disk.create(&path).map_err(failed)?;
        let page = SegmentHeader {
            shard: home.shard,
            cluster_id: home.cluster_id,
            log_id: home.log_id,
            number,
            predecessor: 0,
            cut_lsn: 0,
            cut_position: 0,
            prev_crc: 0,
            first_lsn: 0,
            first_index: 0,
            synced_lsn: 0,
            hard_state: HardState::default(),
            created_ms,
            file_bytes: 0,
        };
        if let Err(error) = file.write_at(0, &[IoSlice::new(page.encode().as_slice())]) {
            let _removed = home.disk.remove(&path);
            return Err(failed(error));
        }
        let segment = Segment::new(number, path, file, Seed::new(home.log_id, number));
        Ok(Self {
            segment,
            position: SEGMENT_HEADER_BYTES as u64,
            lsn: 0,
            prev_crc: 0,
            pending: Vec::new(),
            pending_bytes: 0,
            unsynced: 0,
        })
    }

    /// Adds the live part of an entry that had this header; returns where it begins.
    ///
    /// # Errors
    /// Errors of the disk.
    pub(crate) fn push(&mut self, header: &EntryHeader, entry: Entry) -> Result<u64, StorageError> {
        // Numbers rise here too, though some may be those of another replica's log.
        self.lsn = header.lsn.max(self.lsn + 1);
        let stamp = Stamp {
            lsn: self.lsn,
            synced_lsn: header.synced_lsn,
            committed: header.committed,
            prev_crc: self.prev_crc,
        };
        let encoded = Item::Entry(entry).encode(stamp, &self.segment.seed);
        let at = self.position + self.pending_bytes;
        self.prev_crc = encoded.header_crc;
        self.pending_bytes += encoded.len;
        self.pending.extend(encoded.parts);
        if self.pending_bytes >= PIECE_BYTES {
            self.write()?;
        }
        Ok(at)
    }

    fn write(&mut self) -> Result<(), StorageError> {
        let failed = |source| StorageError::io("write history segment", &self.segment.path)(source);
        let slices: Vec<IoSlice<'_>> = self.pending.iter().map(|part| IoSlice::new(part)).collect();
        self.segment.file.write_at(self.position, &slices).map_err(failed)?;
        self.position += self.pending_bytes;
        self.unsynced += self.pending_bytes;
        if self.unsynced >= SYNC_BYTES {
            self.segment.file.sync_data().map_err(failed)?;
            self.unsynced = 0;
        }
        self.pending.clear();
        self.pending_bytes = 0;
        Ok(())
    }

    /// Syncs the segment and returns it.
    ///
    /// # Errors
    /// Errors of the disk; the segment is then abandoned.
    pub(crate) fn finish(mut self, home: &Home) -> Result<Arc<Segment>, StorageError> {
        match self.make_durable(home) {
            Ok(()) => Ok(Arc::new(self.segment)),
            Err(error) => {
                self.abandon(home.disk.as_ref());
                Err(error)
            }
        }
    }

    fn make_durable(&mut self, home: &Home) -> Result<(), StorageError> {
        self.write()?;
        let failed = |source| StorageError::io("sync history segment", &self.segment.path)(source);
        if !bug!(HistoryNotSynced) {
            self.segment.file.sync_all().map_err(failed)?;
        }
        home.disk.sync_dir(&home.dir).map_err(StorageError::io("sync log", &home.dir))?;
        self.segment.seal(self.position);
        Ok(())
    }

    /// Abandons the segment.
    pub(crate) fn abandon(self, disk: &dyn Disk) {
        // A leftover file is removed by the next cleaning of that number, or the next start.
        let _removed = disk.remove(&self.segment.path);
    }
}

/// The live entries of a segment, from its start to its end, read by `pread` and verified.
pub(crate) struct Entries {
    reader: Segment,
    places: Places,
}

enum Places {
    /// Where each of them begins.
    Known(std::vec::IntoIter<u32>),
    /// Consecutive entries between two positions.
    Dense(u64, u64),
}

/// An entry with its position and its header.
pub(crate) type Placed = (u64, EntryHeader, Item);

impl Entries {
    /// Begins to read a segment of the log, whose live entries are in these stretches.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub(crate) fn of_log(segment: &Segment, stretches: &[Stretch]) -> Result<Self, StorageError> {
        let reader = segment.unmapped();
        let mut known = Vec::new();
        for stretch in stretches {
            known.extend(walk(&reader, *stretch)?);
        }
        Ok(Self { reader, places: Places::Known(known.into_iter()) })
    }

    /// Begins to read a history segment.
    pub(crate) fn of_history(segment: &Segment) -> Self {
        let end = segment.sealed_len().unwrap_or_default();
        let places = Places::Dense(SEGMENT_HEADER_BYTES as u64, end);
        Self { reader: segment.unmapped(), places }
    }

    /// Reads the next one.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub(crate) fn next(&mut self) -> Result<Option<Placed>, StorageError> {
        self.next_except(&|_, _| false)
    }

    /// As [`Entries::next`], and tolerates damage in the batches that the caller discards without reading them.
    ///
    /// # Errors
    /// The same errors.
    pub(crate) fn next_except(
        &mut self,
        is_discarded: &dyn Fn(u32, u64) -> bool,
    ) -> Result<Option<Placed>, StorageError> {
        let without_discarded = |reader: &Segment, position: u64| {
            let (header, _) = reader.read_header(position).ok()?;
            let len = usize::try_from(header.total_bytes()).ok()? - ENTRY_HEADER_BYTES;
            let body = reader.read(position + ENTRY_HEADER_BYTES as u64, len).ok()?;
            let item = decode_body_except(&header, &body, &reader.seed, is_discarded).ok()?;
            Some((header, item))
        };
        let position = match &mut self.places {
            Places::Known(places) => match places.next() {
                Some(position) => u64::from(position),
                None => return Ok(None),
            },
            Places::Dense(position, end) if *position < *end => *position,
            Places::Dense(..) => return Ok(None),
        };
        let (header, item) = match self.reader.read_entry(position) {
            Err(error @ StorageError::Corrupt { .. }) => {
                without_discarded(&self.reader, position).ok_or(error)?
            }
            read => read?,
        };
        if let Places::Dense(next, _) = &mut self.places {
            *next = position + header.total_bytes();
        }
        Ok(Some((position, header, item)))
    }
}
