//! Reading entries by their Raft index: from the tail cache, or else from the segments.
//!
//! A read is planned under the writer's lock, and executed without it.

use std::{ops::Range, sync::Arc};

use prkdb_types::batch::Batch;

use super::{
    entry::{Entry, Item, LogId, Payload, batch_positions},
    index::{LogPosition, Stretch, Whereabouts},
    segments::{Segment, Segments},
    walk::read_walked,
    writer::Log,
};
use crate::StorageError;

/// One read has at most this many entries, whatever their size.
const ENTRIES_MAX: u64 = 4096;

/// Entries to be read.
#[derive(Debug)]
pub struct ReadPlan {
    sources: Vec<Source>,
    bytes_max: u64,
    segments: Arc<Segments>,
}

#[derive(Debug)]
enum Source {
    Cached(Entry),
    Placed(u64, Option<LogPosition>),
    Walked(u64, Stretch),
}

impl Log {
    /// Plans a read of the entries of `range`, up to about `bytes_max` bytes but at least one. Nothing at or below the
    /// purge mark is read; a range may begin before the log does.
    pub fn plan_read(&self, range: Range<u64>, bytes_max: u64) -> ReadPlan {
        let unpurged = self.summary.hard_state.purged.map_or(0, |mark| mark.index + 1);
        let start = range.start.max(unpurged).max(self.first_index().unwrap_or_default());
        self.plan_fold(start..range.end, bytes_max)
    }

    /// As [`Log::plan_read`], including history below the purge mark: for building the state.
    pub fn plan_fold(&self, range: Range<u64>, bytes_max: u64) -> ReadPlan {
        let start = range.start;
        let mut sources = Vec::new();
        let mut bytes = 0;
        let end = range.end.min(start.saturating_add(ENTRIES_MAX));
        for index in start..end {
            let Some(whereabouts) = self.summary.index.whereabouts(index) else { break };
            if bytes >= bytes_max && bytes > 0 {
                break;
            }
            match self.tail.get(index) {
                Some(entry) => {
                    bytes += entry.encoded_bytes();
                    sources.push(Source::Cached(entry.clone()));
                }
                None => sources.push(match whereabouts {
                    Whereabouts::At(place) => Source::Placed(index, Some(place)),
                    Whereabouts::In(stretch) => Source::Walked(index, stretch),
                    Whereabouts::Nowhere => Source::Placed(index, None),
                }),
            }
        }
        ReadPlan { sources, bytes_max, segments: self.segments() }
    }

    /// Returns the batches at ascending positions of one segment; `None` for each that is not in memory.
    pub fn cached_batches(
        &self,
        segment: u32,
        positions: impl Iterator<Item = u32>,
    ) -> Vec<Option<Batch>> {
        let mut positions = positions.peekable();
        let Some(position) = positions.peek().copied() else { return Vec::new() };
        let entries = self.tail.since(LogPosition { segment, position });
        let entries = entries.take_while(|(_, place)| place.segment <= segment);
        let writes = entries.filter_map(|(entry, place)| match &entry.payload {
            Payload::Normal(write) if place.segment == segment => Some((write, place.position)),
            _ => None,
        });
        let mut batches = writes
            .flat_map(|(write, start)| {
                batch_positions(write).map(move |position| start + position).zip(&write.frames)
            })
            .peekable();
        let find = |position| {
            while batches.next_if(|(start, _)| *start < position).is_some() {}
            // The clone counts a reference.
            batches.next_if(|(start, _)| *start == position).map(|(_, frame)| frame.batch.clone())
        };
        positions.map(find).collect()
    }

    /// Returns the entries of a segment whose positions are known. They follow those of [`Log::stretches_in`].
    pub(crate) fn slots_in(&self, segment: u64) -> Vec<(u64, LogPosition)> {
        self.summary.index.slots_in(segment)
    }

    /// Returns whether a later leader has replaced an entry, as far as the log still knows the terms.
    pub(crate) fn is_replaced(&self, id: LogId) -> bool {
        self.summary.index.id_at(id.index).is_some_and(|current| current != id)
    }

    /// Returns the entry at `index` and its position; `None` if there is none or it has no place yet.
    pub fn locate(&self, index: u64) -> Option<(Option<Entry>, LogPosition)> {
        Some((self.tail.get(index).cloned(), self.summary.index.place(index)?))
    }
}

impl ReadPlan {
    /// Returns whether the tail cache lacks an entry.
    pub(crate) fn reads_files(&self) -> bool {
        self.sources.iter().any(|source| !matches!(source, Source::Cached(_)))
    }

    /// Reads the entries.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn run(self) -> Result<Vec<Entry>, StorageError> {
        let mut entries = Vec::with_capacity(self.sources.len());
        let mut bytes = 0;
        for source in self.sources {
            let entry = match source {
                Source::Cached(entry) => entry,
                Source::Placed(index, place) => read_placed(place, &self.segments, index)?,
                Source::Walked(index, stretch) => read_walked(&self.segments, stretch, index)?,
            };
            bytes += entry.encoded_bytes();
            entries.push(entry);
            if bytes >= self.bytes_max {
                break;
            }
        }
        Ok(entries)
    }
}

/// Reads the entry whose position in the index is `place`.
///
/// # Errors
/// [`StorageError::Io`], and [`StorageError::Corrupt`] if something else is there.
pub fn read_placed(
    place: Option<LogPosition>,
    segments: &Segments,
    index: u64,
) -> Result<Entry, StorageError> {
    let lost = |reason: &str| StorageError::Discontinuous { index, reason: reason.to_owned() };
    let place = place.ok_or_else(|| lost("it has no place in the log"))?;
    let segment: Arc<Segment> = segments
        .get(u64::from(place.segment))
        .ok_or_else(|| lost("its segment is not part of the log"))?;
    let position = u64::from(place.position);
    match segment.read_entry(position)? {
        (_, Item::Entry(entry)) if entry.id.index == index => Ok(entry),
        (header, _) => Err(segment.corrupt(
            position,
            &format!("entry {index}"),
            &format!("{:?} entry {}", header.kind, header.index),
        )),
    }
}
