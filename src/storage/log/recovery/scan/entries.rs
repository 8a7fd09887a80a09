//! Reads the entries of a log, segment after segment, to where it ends or breaks.

use std::sync::Arc;

use bytes::Bytes;

use super::{Above, Break, End, Scan};
use crate::{
    StorageError,
    log::{
        entry::{Item, Payload, Vote},
        header::{EntryHeader, Seed},
        index::LogPosition,
        reader::read_placed,
        recovery::{
            step::{Stop, Window, read_entry},
            survey::Found,
        },
        segment::{HardState, SEGMENT_HEADER_BYTES, SegmentHeader},
        segments::Segment,
    },
};

impl Scan<'_> {
    /// Reads until the chain ends or breaks.
    pub(super) fn read_chain(&mut self, chain: &[u64]) -> Result<Option<Break>, StorageError> {
        for (at, number) in chain.iter().enumerate() {
            let Some(found) = self.survey.files.get(number) else { continue };
            let Some(header) = found.header() else { continue };
            let segment = Segment::new(
                *number,
                found.path.clone(),
                Arc::clone(&found.file),
                Seed::new(self.log_id, *number),
            );
            let from = self.resume.filter(|resume| resume.segment == *number);
            let segment = Arc::new(segment);
            self.segments.insert(&segment);
            self.recovery.bytes += found.len - from.map_or(0, |from| from.position.min(found.len));
            self.adopt_hard_state(&header.hard_state);
            let next = chain
                .get(at + 1)
                .and_then(|number| self.survey.files.get(number))
                .and_then(Found::header);
            let broken = self.read_segment(&segment, found, header, next)?;
            self.ends.insert(*number, self.end_in(*number));
            if broken.is_some() {
                return Ok(broken);
            }
        }
        Ok(None)
    }

    fn end_in(&self, number: u64) -> u64 {
        if self.end.segment == number { self.end.position } else { SEGMENT_HEADER_BYTES as u64 }
    }

    /// A segment's page repeats the hard state; the entries after it have the same or a newer state.
    fn adopt_hard_state(&mut self, stated: &HardState) {
        let own = &mut self.summary.hard_state;
        let rank = |vote: Option<Vote>| vote.map(|vote| (vote.term, vote.is_committed));
        if rank(stated.vote) > rank(own.vote) {
            own.vote = stated.vote;
        }
        if stated.purged.map(|id| id.index) > own.purged.map(|id| id.index) {
            own.purged = stated.purged;
        }
        own.committed = own.committed.max(stated.committed);
        if self.above.is_empty() {
            self.settled_state = self.summary.hard_state;
        }
    }

    /// Reads one segment to its end: its cut, its last entry before the next segment's first, or a
    /// break.
    fn read_segment(
        &mut self,
        segment: &Arc<Segment>,
        found: &Found,
        header: &SegmentHeader,
        next: Option<&SegmentHeader>,
    ) -> Result<Option<Break>, StorageError> {
        let broken = |error, position, is_cut| {
            Ok(Some(Break { error, segment: segment.number, position, is_cut }))
        };
        let from = self.resume.filter(|resume| resume.segment == segment.number);
        let mut position = from.map_or(SEGMENT_HEADER_BYTES as u64, |from| from.position);
        let is_joined = header.prev_crc == self.end.header_crc && header.first_lsn > self.end.lsn;
        if from.is_none() && !is_joined {
            let error = segment.corrupt(
                0,
                &format!("a segment that continues entry {}", self.end.lsn),
                &format!("first entry {}", header.first_lsn),
            );
            return broken(error, position, false);
        }
        let limit = next
            .filter(|next| next.cut_lsn > 0)
            .map_or(found.len, |next| next.cut_position.min(found.len));
        let mut window = Window::new(segment);
        loop {
            let is_continued = next.is_some_and(|next| {
                next.prev_crc == self.end.header_crc
                    && next.first_lsn > self.end.lsn
                    && (next.cut_lsn == 0 || next.cut_lsn == self.end.lsn)
            });
            if is_continued && next.is_some_and(|next| next.cut_lsn > 0) && position >= limit {
                return Ok(None);
            }
            match read_entry(&mut window, position, limit, self.end)? {
                Ok((entry, item, header_crc)) => {
                    let start = position;
                    position += entry.total_bytes();
                    self.take(segment, start, position, entry, item, header_crc)?;
                }
                // An unknown entry with a valid checksum is not torn: a later version wrote it.
                Err(Stop::Header(fault)) if fault.is_verified() => {
                    return Err(segment.header_fault(position, fault));
                }
                Err(_) if is_continued => return Ok(None),
                // The newest segment ends here, which is no break.
                Err(Stop::Zero) if next.is_none() => return Ok(None),
                Err(stop) => {
                    let is_cut = matches!(stop, Stop::End);
                    return broken(stop.into_error(segment, position), position, is_cut);
                }
            }
        }
    }

    fn take(
        &mut self,
        segment: &Arc<Segment>,
        start: u64,
        end: u64,
        header: EntryHeader,
        item: Item,
        header_crc: u32,
    ) -> Result<(), StorageError> {
        self.end = End { segment: segment.number, lsn: header.lsn, position: end, header_crc };
        self.largest_lsn = self.largest_lsn.max(header.lsn);
        self.raise_watermark(header.synced_lsn);
        self.recovery.entries += 1;
        self.recovery.read_bytes += header.total_bytes();
        self.summary.hard_state.committed = self.summary.hard_state.committed.max(header.committed);
        match &item {
            Item::Entry(entry) => {
                self.summary.push(entry).map_err(|error| {
                    segment.corrupt(start, "an entry that continues the log", &error.to_string())
                })?;
                let place = LogPosition {
                    segment: u32::try_from(segment.number).unwrap_or(u32::MAX),
                    position: u32::try_from(start).unwrap_or(u32::MAX),
                };
                self.summary.index.set_place(entry.id, place);
                if let Payload::Membership(bytes) = &entry.payload {
                    // A copy, since the entry shares a large buffer.
                    self.membership = Some(Bytes::copy_from_slice(bytes));
                }
            }
            Item::Control(control) => {
                let segments = Arc::clone(&self.segments);
                self.summary
                    .control(*control, &|index, at| read_placed(index.place(at), &segments, at))?;
            }
        }
        let state = self.summary.hard_state;
        self.above.push_back(Above { header, item, end: self.end, state });
        self.settle_up_to_watermark();
        Ok(())
    }
}
