//! Finds damage in a segment, by checking every checksum and the chain of entries in order.
//!
//! Reading continues after each damaged place, so that all of them are named, with the records that
//! are lost there. The input must end where the last entry does.

use std::{fmt, ops::ControlFlow};

use bytes::{Buf as _, BytesMut};

use super::{
    body::{Check, DamagedFrame, damaged_frames, decode_body},
    entry::{Frame, Item, Payload},
    header::{ENTRY_ALIGNMENT, ENTRY_HEADER_BYTES, EntryHeader, Lsn, Seed},
    segment::{SEGMENT_HEADER_BYTES, SegmentHeader, parse_any_file_name},
    segments::Segment,
    zeros::is_zero,
};

/// Files are read in pieces of this size.
const PIECE_BYTES: u64 = 1 << 20;

/// The largest entry that is ever written: a header with a larger length is not trusted.
const ENTRY_BYTES_MAX: u64 = 256 << 20;

/// A damaged place in a segment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Damaged {
    /// Where in the file it begins.
    pub position: u64,
    /// The lost content.
    pub lost: Lost,
}

/// The content lost at a damaged place.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lost {
    /// Records of a partition of the shard.
    Records {
        /// The partition's number in the shard.
        partition: u32,
        /// The offset of the first.
        offset: u64,
        /// How many.
        count: u32,
    },
    /// A whole entry; its records cannot be identified.
    Entry {
        /// Its index.
        index: u64,
    },
    /// This many bytes of unknown content.
    Bytes(u64),
}

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "byte {}: {}", self.position, self.lost)
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Records { partition, offset, count: 0 | 1 } => {
                write!(f, "partition {partition} of the shard, offset {offset}")
            }
            Self::Records { partition, offset, count } => {
                let last = offset + u64::from(*count) - 1;
                write!(f, "partition {partition} of the shard, offsets {offset} to {last}")
            }
            Self::Entry { index } => write!(f, "entry {index}"),
            Self::Bytes(0) => f.write_str("entries are missing"),
            Self::Bytes(count) => write!(f, "{count} bytes"),
        }
    }
}

/// Searches for damage in a segment whose bytes the caller passes in.
#[derive(Debug)]
pub struct DamageScan {
    log_id: u64,
    number: u64,
    seed: Seed,
    /// Input that is not processed yet.
    rest: BytesMut,
    /// Where in the file that begins.
    position: u64,
    /// The CRC that the next entry names; `None` after damage.
    prev_crc: Option<u32>,
    lsn: Lsn,
    /// The start of the bytes in which no entry was found.
    lost_from: Option<u64>,
    /// Not all of them are zeros.
    has_lost: bool,
    found: Vec<Damaged>,
    entries: u64,
    /// If present, the index and the metadata frames of each entry after an index.
    pub(crate) metadata: Option<(u64, Vec<(u64, Vec<Frame>)>)>,
}

impl DamageScan {
    /// Begins with the first byte of a segment.
    pub fn new(log_id: u64, number: u64) -> Self {
        Self {
            log_id,
            number,
            seed: Seed::new(log_id, number),
            rest: BytesMut::new(),
            position: 0,
            prev_crc: None,
            lsn: 0,
            lost_from: None,
            has_lost: false,
            found: Vec::new(),
            entries: 0,
            metadata: None,
        }
    }

    /// As [`DamageScan::new`], of a segment by its file's name; `None` for any other file.
    pub fn of_file(name: &str) -> Option<Self> {
        let (log_id, number) = parse_any_file_name(name)?;
        Some(Self::new(log_id, number))
    }

    /// Takes the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.rest.extend_from_slice(bytes);
        while self.step() {}
    }

    /// Skips bytes that cannot be read.
    pub fn skip(&mut self, count: u64) {
        self.lost_from.get_or_insert(self.position);
        self.has_lost = true;
        self.position += self.rest.len() as u64 + count;
        self.rest.clear();
    }

    /// Returns the damage found since the last call.
    pub fn take(&mut self) -> Vec<Damaged> {
        std::mem::take(&mut self.found)
    }

    /// Ends after the last entry; returns how many entries could be read, and the damage found
    /// since the last call.
    pub fn finish(mut self) -> (u64, Vec<Damaged>) {
        if !self.rest.is_empty() {
            self.lose(self.rest.len());
        }
        self.end_lost();
        (self.entries, self.found)
    }

    /// Ends the scan of a segment that is not full: zeros at the end are no damage.
    pub fn finish_prepared(mut self) -> (u64, Vec<Damaged>) {
        if !self.has_lost && is_zero(&self.rest) {
            (self.lost_from, self.rest) = (None, BytesMut::new());
        }
        self.finish()
    }

    /// Reads the next page or entry; returns false if that needs more bytes.
    fn step(&mut self) -> bool {
        if self.position < SEGMENT_HEADER_BYTES as u64 {
            return self.page();
        }
        let Some(head) = self.rest.first_chunk::<ENTRY_HEADER_BYTES>() else { return false };
        let decoded = EntryHeader::decode(head, &self.seed);
        let is_next =
            |header: &EntryHeader| header.lsn > self.lsn && header.total_bytes() <= ENTRY_BYTES_MAX;
        match decoded {
            Ok((header, crc)) if is_next(&header) => self.entry(&header, crc),
            _ => {
                self.lose(usize::try_from(ENTRY_ALIGNMENT).unwrap_or(1));
                true
            }
        }
    }

    fn page(&mut self) -> bool {
        let Some(page) = self.rest.first_chunk::<SEGMENT_HEADER_BYTES>() else { return false };
        match SegmentHeader::decode(page, self.log_id, self.number) {
            Ok(header) => self.prev_crc = Some(header.prev_crc),
            Err(_) => self.note(0, Lost::Bytes(SEGMENT_HEADER_BYTES as u64)),
        }
        self.advance(SEGMENT_HEADER_BYTES as u64);
        true
    }

    fn entry(&mut self, header: &EntryHeader, crc: u32) -> bool {
        let total = header.total_bytes();
        let len = usize::try_from(total).unwrap_or(usize::MAX);
        if self.rest.len() < len {
            return false;
        }
        let follows_damage = self.lost_from.is_some();
        self.end_lost();
        if !follows_damage && self.prev_crc.is_some_and(|before| before != header.prev_crc) {
            self.note(self.position, Lost::Bytes(0));
        }
        let start = self.position;
        let mut bytes = self.rest.split_to(len).freeze();
        self.position += total;
        bytes.advance(ENTRY_HEADER_BYTES);
        match damaged_frames(header, &bytes, &self.seed) {
            Ok(frames) => {
                for DamagedFrame { at, partition, base_offset, record_count } in frames {
                    let lost =
                        Lost::Records { partition, offset: base_offset, count: record_count };
                    self.note(start + (ENTRY_HEADER_BYTES + at) as u64, lost);
                }
            }
            Err(_) if header.kind.is_control() => self.note(start, Lost::Bytes(total)),
            Err(_) => self.note(start, Lost::Entry { index: header.index }),
        }
        if let Some((_, kept)) = self.metadata.as_mut().filter(|(after, _)| header.index > *after)
            && let Ok(Item::Entry(entry)) = decode_body(header, &bytes, &self.seed, Check::Body)
        {
            let frames = match &entry.payload {
                Payload::Normal(write) if !entry.is_void => write.frames.as_slice(),
                _ => &[],
            };
            let metadata = frames
                .iter()
                .filter(|frame| frame.partition == crate::kv::catalog::CONTROL_PARTITION);
            kept.push((header.index, metadata.cloned().collect()));
        }
        (self.prev_crc, self.lsn) = (Some(crc), header.lsn);
        self.entries += 1;
        true
    }

    /// Skips bytes that belong to no entry.
    fn lose(&mut self, count: usize) {
        self.lost_from.get_or_insert(self.position);
        self.has_lost |= !is_zero(self.rest.get(..count).unwrap_or(&self.rest));
        self.advance(count as u64);
    }

    /// Notes the bytes in which no entry was found.
    fn end_lost(&mut self) {
        self.has_lost = false;
        if let Some(from) = self.lost_from.take() {
            self.note(from, Lost::Bytes(self.position - from));
        }
    }

    fn note(&mut self, position: u64, lost: Lost) {
        self.found.push(Damaged { position, lost });
    }

    fn advance(&mut self, bytes: u64) {
        self.rest.advance(usize::try_from(bytes).unwrap_or(usize::MAX).min(self.rest.len()));
        self.position += bytes;
    }
}

/// Called after each piece with the bytes read, and may wait. `Break` stops the reading.
pub(crate) type Pace<'a> = dyn FnMut(u64) -> ControlFlow<()> + 'a;

/// How the input ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndsWith {
    /// The last entry.
    Entry,
    /// These may be zeros of the prepared file, not written yet.
    Prepared,
}

/// Reads a segment up to `end`, and reports damage, including read errors. Returns the number of
/// readable entries.
pub(crate) fn read_for_damage(
    (log_id, segment): (u64, &Segment),
    (end, ends_with): (u64, EndsWith),
    pace: &mut Pace<'_>,
    on_damage: &mut dyn FnMut(Damaged),
) -> ControlFlow<(), u64> {
    // Use `pread`: a read error in a memory map would end the process.
    let reader = segment.unmapped();
    let mut scan = DamageScan::new(log_id, segment.number);
    let mut position = 0;
    while position < end {
        let want = PIECE_BYTES.min(end - position);
        match reader.read(position, usize::try_from(want).unwrap_or(usize::MAX)) {
            Ok(bytes) => {
                scan.push(&bytes);
                // A file that was shortened returns fewer bytes.
                let missing = want - bytes.len() as u64;
                if missing > 0 {
                    scan.skip(missing);
                }
            }
            Err(_) => scan.skip(want),
        }
        position += want;
        scan.take().into_iter().for_each(&mut *on_damage);
        pace(want)?;
    }
    let (entries, damaged) = match ends_with {
        EndsWith::Entry => scan.finish(),
        EndsWith::Prepared => scan.finish_prepared(),
    };
    damaged.into_iter().for_each(on_damage);
    ControlFlow::Continue(entries)
}
