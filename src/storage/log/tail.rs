//! The newest entries, in memory, for apply and for readers at the end of the log.
//!
//! An entry stays until it is flushed and applied; after that until newer ones need its memory, or its segment is cleaned.

use std::collections::VecDeque;

use super::{
    entry::{Entry, Frame, LogId, Payload, Write},
    header::Lsn,
    index::LogPosition,
};

/// What the buffer of a batch takes beyond its bytes: its count of references, and the least rounding.
const BUFFER_BYTES: usize = 48;

/// Returns the memory of a cached entry that has `encoded` bytes in the log.
fn allocated_bytes(entry: &Entry, encoded: u64) -> u64 {
    let frames = match &entry.payload {
        Payload::Normal(write) => {
            size_of::<([usize; 2], Write)>()
                + write.frames.capacity() * size_of::<Frame>()
                + write.frames.len() * BUFFER_BYTES
        }
        Payload::Blank | Payload::Membership(_) => 0,
    };
    // The allocator rounds a buffer up by an eighth on average, and the queue may be half empty.
    encoded + encoded / 8 + (frames + 2 * size_of::<Cached>()) as u64
}

/// The newest entries, contiguous in their index.
#[derive(Debug)]
pub(super) struct TailCache {
    entries: VecDeque<Cached>,
    /// Their memory, as allocated.
    bytes: u64,
    bytes_max: u64,
    /// The last applied index that is known.
    applied: Option<u64>,
}

#[derive(Debug)]
struct Cached {
    entry: Entry,
    bytes: u64,
    /// A running total of `bytes` that includes this entry. Only differences have a meaning.
    total_bytes: u64,
    lsn: Lsn,
    /// `None` until its group is cut. The index of entries forgets places at each checkpoint.
    place: Option<LogPosition>,
}

impl TailCache {
    /// Returns an empty cache.
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, bytes_max, applied: None }
    }

    /// Returns how many bytes it holds.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the size above which applied entries are evicted.
    pub(super) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Returns the memory of the entries up to and including an index.
    pub(super) fn bytes_up_to(&self, index: u64) -> u64 {
        let Some((first, slot)) = self.entries.front().zip(self.slot(index)) else { return 0 };
        let last = self.entries.get(slot);
        last.map_or(self.bytes, |last| last.total_bytes - first.total_bytes + first.bytes)
    }

    /// Adds the next entry, which has `bytes` bytes in the log under the number `lsn`.
    pub(super) fn push(&mut self, entry: Entry, bytes: u64, lsn: Lsn) {
        if self.entries.back().is_some_and(|last| last.entry.id.index + 1 != entry.id.index) {
            // The log jumped over the purge mark: nothing before it is read any more.
            self.truncate_after(None);
        }
        let bytes = allocated_bytes(&entry, bytes);
        self.bytes += bytes;
        let total_bytes = self.entries.back().map_or(0, |last| last.total_bytes) + bytes;
        self.entries.push_back(Cached { entry, bytes, total_bytes, lsn, place: None });
    }

    /// Sets the position of an entry, unless it was truncated meanwhile.
    pub(super) fn set_place(&mut self, id: LogId, place: LogPosition) {
        let cached = self.slot(id.index).and_then(|slot| self.entries.get_mut(slot));
        if let Some(cached) = cached.filter(|cached| cached.entry.id == id) {
            cached.place = Some(place);
        }
    }

    fn slot(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.first_index()?)?).ok()
    }

    /// Returns the entry at `index`.
    pub(super) fn get(&self, index: u64) -> Option<&Entry> {
        self.entries.get(self.slot(index)?).map(|cached| &cached.entry)
    }

    /// Returns the index of the oldest entry.
    pub(super) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|cached| cached.entry.id.index)
    }

    /// Returns the number in the log of the entry at `index`.
    pub(super) fn lsn_of(&self, index: u64) -> Option<Lsn> {
        self.entries.get(self.slot(index)?).map(|cached| cached.lsn)
    }

    /// Returns the entries that have a place, from the last one at or before `first` onwards.
    pub(super) fn since(&self, first: LogPosition) -> impl Iterator<Item = (&Entry, LogPosition)> {
        let after = self.entries.partition_point(|it| it.place.is_some_and(|place| place <= first));
        let entries = self.entries.range(after.saturating_sub(1)..);
        entries.map_while(|cached| Some((&cached.entry, cached.place?)))
    }

    /// Drops the entries after `kept`; all of them for `None`.
    pub(super) fn truncate_after(&mut self, kept: Option<u64>) {
        while let Some(last) = self.entries.back()
            && kept.is_none_or(|kept| last.entry.id.index > kept)
        {
            self.bytes -= last.bytes;
            self.entries.pop_back();
        }
    }

    /// Drops the entries up to one.
    pub(super) fn drop_up_to(&mut self, last: u64) {
        while let Some(oldest) = self.entries.front()
            && oldest.entry.id.index <= last
        {
            self.bytes -= oldest.bytes;
            self.entries.pop_front();
        }
    }

    /// Changes its size, and makes room.
    pub(super) fn limit(&mut self, bytes_max: u64, synced_lsn: Lsn) {
        self.bytes_max = bytes_max;
        if let Some(applied) = self.applied {
            self.evict(applied, synced_lsn);
        }
        if self.entries.capacity() / 4 > self.entries.len() {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }

    /// Makes room: drops the oldest entries that are synced and at or below `applied`.
    pub(super) fn evict(&mut self, applied: u64, synced_lsn: Lsn) {
        self.applied = Some(applied);
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.entries.front()
            && oldest.lsn <= synced_lsn
            && oldest.entry.id.index <= applied
        {
            self.bytes -= oldest.bytes;
            self.entries.pop_front();
        }
    }
}
