//! The groups of entries that a driver writes and syncs.
//!
//! One group is in progress at a time; entries that arrive meanwhile form the next one. A group's entries count as
//! durable when [`Log::flushed`] records that its sync returned, and not before. A failed write or sync ends the log:
//! nothing is written after it, nothing is tried again.

use std::{io, sync::Arc};

use bytes::Bytes;

use super::{
    entry::{Control, Item, Stamp},
    header::Lsn,
    index::LogPosition,
    job::FlushJob,
    segment::{HardState, SEGMENT_HEADER_BYTES, SEGMENT_MARGIN_BYTES, SegmentHeader},
    writer::{Active, Log},
};
use crate::{StorageError, bug::bug};

impl Log {
    /// Cuts the next group. `None`: nothing waits, a group is in progress, the log has failed, or
    /// no prepared segment has room yet ([`Log::next_prepare`] then has work).
    pub fn next_flush(&mut self) -> Option<FlushJob> {
        if self.has_failed || self.group_in_flight {
            return None;
        }
        let first_bytes = self.pending.front()?.bytes;
        let is_full = !self.active.as_ref().is_some_and(|active| active.has_room(first_bytes));
        let needed_bytes = SEGMENT_HEADER_BYTES as u64 + first_bytes + SEGMENT_MARGIN_BYTES;
        let is_rolling = is_full || (self.is_sealing() && self.preparation.has_ready(needed_bytes));
        if is_rolling && self.unsynced.is_some() {
            // Keep all unsynced entries in one segment, as with a single group.
            return None;
        }
        if is_rolling {
            self.roll(needed_bytes, is_full)?;
        }
        let job = self.cut_group()?;
        self.group_in_flight = true;
        Some(job)
    }

    /// Records how a group ended, and returns the highest number that is now synced.
    ///
    /// # Errors
    /// [`StorageError::Io`]: the log has failed. Every waiter's outcome is unknown, and the process
    /// must end.
    #[expect(clippy::needless_pass_by_value, reason = "a job ends here: it must not run again")]
    pub fn flushed(&mut self, job: FlushJob, result: io::Result<()>) -> Result<Lsn, StorageError> {
        self.group_in_flight = false;
        if let Err(source) = result {
            self.has_failed = true;
            return Err(StorageError::io("write and sync segment", &job.segment.path)(source));
        }
        self.grown_bytes += job.bytes;
        job.segment.advance(job.end);
        // One sync also covers earlier writes to the same file.
        self.unsynced = None;
        self.note_synced(job.last_lsn);
        Ok(self.synced_lsn)
    }

    pub(super) fn note_synced(&mut self, lsn: Lsn) {
        self.synced_lsn = self.synced_lsn.max(lsn);
        for (segment, tail) in self.stale_tails.drain(..) {
            self.preparation.trim_later(segment, tail);
        }
    }

    /// Continues in the next prepared segment that has so many bytes.
    fn roll(&mut self, needed_bytes: u64, is_full: bool) -> Option<()> {
        let next = self.preparation.take(needed_bytes)?;
        if let Some(full) = self.active.take() {
            full.segment.seal(full.position);
            self.preparation.has_rolled = is_full;
            if full.position < full.capacity {
                let tail = full.position..full.capacity;
                self.stale_tails.push((Arc::clone(&full.segment), tail));
            }
            self.joint.predecessor = full.segment.number;
            (self.joint.cut_lsn, self.joint.cut_position) = (0, 0);
        }
        self.segments.insert(&next.segment);
        self.active = Some(next);
        Some(())
    }

    fn cut_group(&mut self) -> Option<FlushJob> {
        let header = self.header_if_new();
        let active = self.active.as_mut()?;
        let start = active.position;
        let mut parts = Vec::new();
        if let Some(header) = header {
            parts.push(Bytes::copy_from_slice(header.encode().as_slice()));
            active.position = SEGMENT_HEADER_BYTES as u64;
        }
        let segment_number = u32::try_from(active.segment.number).ok()?;
        let mut job = FlushJob {
            segment: Arc::clone(&active.segment),
            position: start,
            end: start,
            parts,
            bytes: 0,
            entries: 0,
            last_lsn: 0,
        };
        while let Some(front) = self.pending.front()
            && active.has_room(front.bytes)
            // A SYNC entry confirms only the entries that were synced before its own group began.
            && (job.entries == 0 || front.item != Item::Control(Control::Sync))
            && (job.entries == 0 || job.bytes + front.bytes <= self.options.group_bytes_max)
            && let Some(next) = self.pending.pop_front()
        {
            let stamp = Stamp {
                lsn: next.lsn,
                synced_lsn: (self.synced_lsn + u64::from(bug!(WatermarkOffByOne)))
                    .min(next.lsn - 1),
                committed: self.summary.hard_state.committed,
                prev_crc: self.joint.prev_crc,
            };
            let encoded = next.item.encode(stamp, &active.segment.seed);
            debug_assert_eq!(encoded.len, next.bytes, "an entry has the size it was queued with");
            match &next.item {
                Item::Entry(entry) => {
                    let position = u32::try_from(active.position).ok()?;
                    let place = LogPosition { segment: segment_number, position };
                    self.summary.index.set_place(entry.id, place);
                    self.tail.set_place(entry.id, place);
                }
                Item::Control(control) => self.placed_state.adopt(*control),
            }
            self.joint.prev_crc = encoded.header_crc;
            active.position += encoded.len;
            self.pending_bytes -= next.bytes;
            job.bytes += encoded.len;
            job.entries += 1;
            job.last_lsn = next.lsn;
            job.parts.extend(encoded.parts);
        }
        job.end = active.position;
        Some(job)
    }

    /// Returns the header of the active segment if nothing is written to it yet.
    fn header_if_new(&self) -> Option<SegmentHeader> {
        let active = self.active.as_ref().filter(|active| active.position == 0)?;
        let first = self.pending.front()?;
        // The first replicated entry is at or after the one this group begins with.
        let first_index = self.pending.iter().find_map(|pending| match &pending.item {
            Item::Entry(entry) => Some(entry.id.index),
            Item::Control(_) => None,
        });
        let end = self.summary.last().map_or(0, |last| last.index + 1);
        Some(SegmentHeader {
            shard: self.options.shard,
            cluster_id: self.options.cluster_id,
            log_id: self.log_id,
            number: active.segment.number,
            predecessor: self.joint.predecessor,
            cut_lsn: self.joint.cut_lsn,
            cut_position: self.joint.cut_position,
            prev_crc: self.joint.prev_crc,
            first_lsn: first.lsn,
            first_index: first_index.unwrap_or(end),
            synced_lsn: self.synced_lsn,
            hard_state: HardState {
                committed: self.summary.hard_state.committed,
                ..self.placed_state
            },
            created_ms: self.now_ms,
            file_bytes: active.capacity,
        })
    }
}

impl Active {
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        let start = self.position.max(SEGMENT_HEADER_BYTES as u64);
        start + bytes + SEGMENT_MARGIN_BYTES <= self.capacity
    }
}
