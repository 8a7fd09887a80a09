//! The times that a segment stores: when it was created, and when each of its batches was appended.

use super::{
    entry::{Entry, Item, Payload},
    header::{ENTRY_ALIGNMENT, EntryHeader},
    segment::{SEGMENT_HEADER_BYTES, SegmentHeader},
    segments::Segment,
};
use crate::StorageError;

/// The first search for the header of an entry covers so many bytes, and each further one sixteen times as many.
const SEARCH_BYTES_FIRST: u64 = 4 << 10;

impl Segment {
    /// Returns when the segment was created, in milliseconds since 1970; 0 if that is unknown.
    pub(crate) fn created_ms(&self, log_id: u64) -> i64 {
        let mut page = Box::new([0; SEGMENT_HEADER_BYTES]);
        let read = self.file.read_at(0, page.as_mut_slice()).ok();
        let header = read.and_then(|_| SegmentHeader::decode(&page, log_id, self.number).ok());
        header.map_or(0, |header| header.created_ms)
    }

    /// Returns whether the segment may have truncated or void entries. A history segment can have them only as the copy of
    /// another replica's log, and such a copy has no creation time.
    pub(crate) fn may_be_uncleaned(&self, log_id: u64) -> bool {
        !super::is_history(self.number) || self.created_ms(log_id) == 0
    }

    /// Returns the append time of the entry that contains the batch at a position.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub(crate) fn append_ms_at(&self, position: u64) -> Result<i64, StorageError> {
        match self.read_entry(self.entry_around(position)?)? {
            (_, Item::Entry(Entry { payload: Payload::Normal(write), .. })) => {
                Ok(write.append_time_ms)
            }
            _ => Err(self.corrupt(position, "a batch", "an entry without batches")),
        }
    }

    /// Searches backwards for the header of the entry that contains a position. The checksum of a header depends on its
    /// segment, so no record looks like one.
    fn entry_around(&self, position: u64) -> Result<u64, StorageError> {
        let (first, mut bytes_max) = (SEGMENT_HEADER_BYTES as u64, SEARCH_BYTES_FIRST);
        loop {
            let from =
                position.saturating_sub(bytes_max).next_multiple_of(ENTRY_ALIGNMENT).max(first);
            let len = position.saturating_sub(from);
            let bytes = self.read(from, usize::try_from(len).unwrap_or(usize::MAX))?;
            let begins_entry = |at: &u64| {
                let head = usize::try_from(*at).ok().and_then(|at| bytes.get(at..)?.first_chunk());
                let header = head.and_then(|head| EntryHeader::decode(head, &self.seed).ok());
                header.is_some_and(|(header, _)| at + header.total_bytes() > len)
            };
            let aligned = (0..len / ENTRY_ALIGNMENT).map(|step| step * ENTRY_ALIGNMENT);
            if let Some(at) = aligned.rev().find(begins_entry) {
                return Ok(from + at);
            }
            if from == first {
                return Err(self.corrupt(position, "a batch in an entry", "no header before it"));
            }
            bytes_max = bytes_max.saturating_mul(16);
        }
    }
}
