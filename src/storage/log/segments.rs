//! The segments of a log as its readers see them: by number, without the writer's lock.
//!
//! A segment is mapped at its first read, one that is written to as far as it is written; on disks
//! that have no map it is read by `pread`. A slice stays valid: nothing written is overwritten, and
//! a slice keeps its map alive. The disk may close a sealed segment, which is then mapped again.

use std::{
    collections::BTreeMap,
    ops::Deref,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use arc_swap::{ArcSwap, Guard};
use bytes::{Bytes, BytesMut};

use super::{
    body::decode_body,
    entry::Item,
    header::{ENTRY_HEADER_BYTES, EntryHeader, Seed},
    met::MetDamage,
    mmap::GrowingMap,
    views::{ViewCell, Views},
    walk::Walked,
};
use crate::{
    StorageError,
    disk::DiskFile,
    read_pool::{CachedBatches, PoolCell},
};

/// A larger length, which may come from a damaged header, is first limited to the size of the file.
const UNASKED_BYTES_MAX: usize = 1 << 20;

/// One file of the log.
#[derive(Debug)]
pub struct Segment {
    /// Its number in the log.
    pub number: u64,
    /// Its file's path, for messages.
    pub path: PathBuf,
    /// Its file.
    pub file: Arc<dyn DiskFile>,
    /// Where its checksums start.
    pub seed: Seed,
    /// How many bytes are used; set when it is sealed.
    sealed_len: OnceLock<u64>,
    pub(super) views: Arc<ViewCell>,
    /// The written length, as reported by the writer.
    written: AtomicU64,
    /// Whether this process has written a part of it past the page cache.
    pub(crate) is_written_directly: AtomicBool,
    /// Where damage is noted, once the segment is part of a log.
    pub(super) met: OnceLock<Arc<MetDamage>>,
    pub(crate) cached: CachedBatches,
}

impl Segment {
    /// Returns a segment that is still written to.
    pub fn new(number: u64, path: PathBuf, file: Arc<dyn DiskFile>, seed: Seed) -> Self {
        Self {
            number,
            path,
            file,
            seed,
            sealed_len: OnceLock::new(),
            views: Arc::default(),
            written: AtomicU64::new(0),
            is_written_directly: AtomicBool::new(false),
            met: OnceLock::new(),
            cached: CachedBatches::default(),
        }
    }

    /// Returns a segment of `len` bytes that is not read at the start.
    pub(super) fn checkpointed(
        number: u64,
        path: PathBuf,
        file: Arc<dyn DiskFile>,
        seed: Seed,
        len: u64,
    ) -> Self {
        let segment = Self::new(number, path, file, seed);
        segment.seal(len);
        segment
    }

    /// Returns a handle of the same file that reads only by `pread`, so that a bad disk causes an error and no signal.
    pub(super) fn unmapped(&self) -> Self {
        // The clones count references.
        let (file, met) = (Arc::clone(&self.file), self.met.clone());
        Self { met, ..Self::new(self.number, self.path.clone(), file, self.seed.clone()) }
    }

    /// Seals the segment at `len`. What was written to it must be synced.
    pub fn seal(&self, len: u64) {
        // A second call would set the same length: a segment is sealed once, by its writer.
        let _first = self.sealed_len.set(len);
        self.file.rest(Some(Arc::<ViewCell>::downgrade(&self.views)));
    }

    /// Returns the bytes at `position`, fewer at the end of the file.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the file cannot be read.
    pub fn read(&self, position: u64, len: usize) -> Result<Bytes, StorageError> {
        let views = self.views.load();
        if let Some(map) = self.mapped(&views) {
            let start = usize::try_from(position).unwrap_or(usize::MAX).min(map.len());
            let end = start.saturating_add(len).min(map.len());
            return Ok(map.slice(start..end));
        }
        let growing = self.growing(&views, position);
        if let Some(bytes) = growing.and_then(|(map, written)| map.read(written, position, len)) {
            return Ok(bytes);
        }
        let failed = |source| StorageError::io("read segment", &self.path)(source);
        let len = match len {
            0..=UNASKED_BYTES_MAX => len,
            _ => {
                let left = self.file.len().map_err(failed)?.saturating_sub(position);
                len.min(usize::try_from(left).unwrap_or(usize::MAX))
            }
        };
        let mut buffer = BytesMut::zeroed(len);
        let read = self.file.read_at(position, &mut buffer).map_err(failed)?;
        buffer.truncate(read);
        Ok(buffer.freeze())
    }

    /// Returns the bytes at `position`, as [`Segment::read`] does; where they are mapped nothing is copied,
    /// allocated or counted.
    ///
    /// # Errors
    /// The same errors.
    pub(super) fn bytes_at<'v>(
        &self,
        views: &'v Views,
        position: u64,
        len: usize,
    ) -> Result<SegmentBytes<'v>, StorageError> {
        if let Some(map) = self.mapped(views) {
            let start = usize::try_from(position).unwrap_or(usize::MAX).min(map.len());
            let end = start.saturating_add(len).min(map.len());
            return Ok(SegmentBytes::Mapped(map.get(start..end).unwrap_or_default()));
        }
        if let Some(bytes) = self
            .growing(views, position)
            .and_then(|(map, written)| map.bytes_at(written, position, len))
        {
            return Ok(SegmentBytes::Mapped(bytes));
        }
        self.read(position, len).map(SegmentBytes::Read)
    }

    /// Returns whether the segment is sealed.
    pub fn is_sealed(&self) -> bool {
        self.sealed_len.get().is_some()
    }

    /// Returns the number of used bytes, once the segment is sealed.
    pub fn sealed_len(&self) -> Option<u64> {
        self.sealed_len.get().copied()
    }

    fn written_len(&self) -> u64 {
        self.sealed_len().unwrap_or_else(|| self.written.load(Ordering::Acquire))
    }

    pub(super) fn mapped<'v>(&self, views: &'v Views) -> Option<&'v Bytes> {
        let len = *self.sealed_len.get()?;
        // Without a map the segment is read by pread: slower, but correct.
        views.map.get_or_init(|| self.file.map(len)).as_ref()
    }

    /// Records that the segment is written up to `end`. Nothing below is written again.
    pub(super) fn advance(&self, end: u64) {
        self.written.store(end, Ordering::Release);
    }

    /// Returns the map and its written length; `None` if `position` is not written yet.
    pub(super) fn growing<'v>(
        &self,
        views: &'v Views,
        position: u64,
    ) -> Option<(&'v Arc<GrowingMap>, u64)> {
        let written = self.written.load(Ordering::Acquire);
        if position >= written || self.is_sealed() {
            return None;
        }
        let map = views.growing.get_or_init(|| {
            // Without a map it is read by pread.
            self.file.map_source().and_then(|file| GrowingMap::of(&file).ok())
        });
        map.as_ref().map(|map| (map, written))
    }

    /// Reads the entry that starts at `position`.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn read_entry(&self, position: u64) -> Result<(EntryHeader, Item), StorageError> {
        let head = self.read(position, ENTRY_HEADER_BYTES)?;
        let head: &[u8; ENTRY_HEADER_BYTES] = head
            .as_ref()
            .try_into()
            .map_err(|_| self.corrupt(position, "an entry", "the end of the file"))?;
        let (header, _) = EntryHeader::decode(head, &self.seed)
            .map_err(|fault| self.header_fault(position, fault))?;
        let body_len =
            usize::try_from(header.total_bytes()).unwrap_or(usize::MAX) - ENTRY_HEADER_BYTES;
        let body = self.read(position + ENTRY_HEADER_BYTES as u64, body_len)?;
        let item = decode_body(&header, &body, &self.seed)
            .map_err(|fault| self.body_fault(position, fault))?;
        Ok((header, item))
    }

    /// Reads the header of the entry that starts at `position`, and returns it with its CRC.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub(super) fn read_header(&self, position: u64) -> Result<(EntryHeader, u32), StorageError> {
        let head = self.read(position, ENTRY_HEADER_BYTES)?;
        let Some(head) = head.first_chunk::<ENTRY_HEADER_BYTES>() else {
            return Err(self.corrupt(position, "an entry", "the end of the file"));
        };
        EntryHeader::decode(head, &self.seed).map_err(|fault| self.header_fault(position, fault))
    }
}

/// Bytes of a segment.
#[derive(Debug)]
pub(super) enum SegmentBytes<'a> {
    Mapped(&'a [u8]),
    Read(Bytes),
}

impl Deref for SegmentBytes<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Mapped(bytes) => bytes,
            Self::Read(bytes) => bytes,
        }
    }
}

/// The segments as they were at one moment. A clone counts a reference.
#[derive(Clone, Debug, Default)]
pub(crate) struct PinnedSegments(Arc<Known>);

impl PinnedSegments {
    /// Returns the segment of that number.
    pub(crate) fn get(&self, number: u64) -> Option<&Arc<Segment>> {
        self.0.by_number.get(&number)
    }

    /// Returns the bytes of the segments that the log has removed since, which stay on the disk for this reference.
    pub(crate) fn removed_bytes(&self, now: &Segments) -> u64 {
        let now = now.known.load();
        let removed =
            self.0.by_number.iter().filter(|(number, _)| !now.by_number.contains_key(number));
        removed.map(|(_, segment)| segment.written_len()).sum()
    }
}

/// The segments as they were at one moment, for a short time.
pub(crate) struct BorrowedSegments(Guard<Arc<Known>>);

impl BorrowedSegments {
    /// Returns the segment of that number.
    pub(crate) fn get(&self, number: u64) -> Option<&Segment> {
        self.0.by_number.get(&number).map(Arc::as_ref)
    }
}

/// All segments of a log.
#[derive(Debug, Default)]
pub struct Segments {
    known: ArcSwap<Known>,
    pub(super) walked: Walked,
    pub(crate) met: Arc<MetDamage>,
    pub(crate) pool: Arc<PoolCell>,
}

/// The segments at one moment.
#[derive(Clone, Debug, Default)]
struct Known {
    by_number: BTreeMap<u64, Arc<Segment>>,
    /// Their numbers in the order of the log; those that were replaced and are still read are not in it.
    order: Vec<u64>,
}

impl Segments {
    /// Returns the segment of that number.
    pub fn get(&self, number: u64) -> Option<Arc<Segment>> {
        self.known.load().by_number.get(&number).cloned()
    }

    /// Examines the segment of that number, without counting a reference.
    pub(crate) fn with<T>(&self, number: u64, visit: impl FnOnce(Option<&Segment>) -> T) -> T {
        visit(self.known.load().by_number.get(&number).map(Arc::as_ref))
    }

    /// Returns the segments as they are now, without counting a reference.
    pub(crate) fn borrowed(&self) -> BorrowedSegments {
        BorrowedSegments(self.known.load())
    }

    fn adopt(&self, segment: &Segment) {
        segment.met.get_or_init(|| Arc::clone(&self.met));
        segment.cached.join(&self.pool);
    }

    /// Adds a segment after all others; only the writer does.
    pub fn insert(&self, segment: &Arc<Segment>) {
        self.insert_all(std::slice::from_ref(segment));
    }

    /// Adds segments after all others. Each call copies the list of segments.
    pub(super) fn insert_all(&self, segments: &[Arc<Segment>]) {
        for segment in segments {
            self.adopt(segment);
        }
        self.known.rcu(|now| {
            let mut next = Known::clone(now);
            for segment in segments {
                let is_new = next.by_number.insert(segment.number, Arc::clone(segment)).is_none();
                if is_new || !next.order.contains(&segment.number) {
                    next.order.push(segment.number);
                }
            }
            next
        });
    }

    /// Adds a segment that is read and has no place in the order yet.
    pub(crate) fn show(&self, segment: &Arc<Segment>) {
        self.adopt(segment);
        self.known.rcu(|now| {
            let mut next = Known::clone(now);
            next.by_number.insert(segment.number, Arc::clone(segment));
            next
        });
    }

    /// Replaces neighbouring segments with one, or with none. They stay readable until they are removed.
    pub(crate) fn replace(&self, run: &[u64], by: Option<u64>) {
        self.known.rcu(|now| {
            let mut next = Known::clone(now);
            let at = next.order.iter().position(|number| run.contains(number));
            next.order.retain(|number| !run.contains(number));
            if let (Some(at), Some(by)) = (at, by) {
                next.order.insert(at, by);
            }
            next
        });
    }

    /// Replaces all segments before a number, and returns the old ones. They stay readable until they are removed.
    pub(crate) fn begin_with(&self, segments: &[Arc<Segment>], number: u64) -> Vec<Arc<Segment>> {
        for segment in segments {
            self.adopt(segment);
        }
        let before = self.known.load();
        let gone = before.order.iter().take_while(|other| **other != number);
        let gone = gone.filter_map(|number| before.by_number.get(number).cloned()).collect();
        self.known.rcu(|now| {
            let mut next = Known::clone(now);
            let own = next.order.iter().position(|other| *other == number);
            let own = next.order.split_off(own.unwrap_or(next.order.len()));
            next.order = segments.iter().map(|segment| segment.number).chain(own).collect();
            let shown = segments.iter().map(|it| (it.number, Arc::clone(it)));
            next.by_number.extend(shown);
            next
        });
        gone
    }

    /// Returns the current segments. Those that are removed later stay readable through the result.
    pub(crate) fn pinned(&self) -> PinnedSegments {
        PinnedSegments(self.known.load_full())
    }

    /// Removes a segment; slices of it stay valid.
    pub fn remove(&self, number: u64) {
        self.known.rcu(|now| {
            let mut next = Known::clone(now);
            next.by_number.remove(&number);
            next.order.retain(|other| *other != number);
            next
        });
    }

    /// Returns the largest number of any; 0 = there is none.
    pub(crate) fn largest_number(&self) -> u64 {
        self.known.load().by_number.last_key_value().map_or(0, |(number, _)| *number)
    }

    /// Returns how many there are.
    pub fn count(&self) -> usize {
        self.known.load().order.len()
    }

    /// Returns the segments in the order of the log, each with its written length.
    pub(crate) fn written(&self) -> Vec<(Arc<Segment>, u64)> {
        let known = self.known.load();
        let segments = known.order.iter().filter_map(|number| known.by_number.get(number));
        segments.map(|segment| (Arc::clone(segment), segment.written_len())).collect()
    }

    /// Returns the segments before a number in the order of the log, each with its used length.
    pub(crate) fn sealed_before(&self, number: u64) -> Vec<(u64, u64)> {
        let known = self.known.load();
        let before = known.order.iter().take_while(|other| **other != number);
        before
            .filter_map(|number| Some((*number, known.by_number.get(number)?.sealed_len()?)))
            .collect()
    }

    /// Returns how many bytes are written in a segment and in those that follow it.
    pub(crate) fn written_from(&self, number: u64) -> u64 {
        let known = self.known.load();
        let from = known.order.iter().skip_while(|other| **other != number);
        from.filter_map(|number| Some(known.by_number.get(number)?.written_len())).sum()
    }
}

/// Returns the path of a segment in `dir`.
pub(super) fn segment_path(dir: &Path, log_id: u64, number: u64) -> PathBuf {
    dir.join(super::segment::file_name(log_id, number))
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use super::*;
    use crate::disk::{Disk as _, sim::SimDisk};

    #[test]
    fn a_length_is_believed_only_as_far_as_the_file_goes() {
        let path = Path::new("/0000000000000007-0000000001.log");
        let file = SimDisk::new().create(path).unwrap();
        file.write_at(0, &[IoSlice::new(b"abcdef")]).unwrap();
        let segment = Segment::new(1, path.into(), file, Seed::new(7, 1));
        for position in [2, 6, u64::MAX] {
            let read = segment.read(position, usize::MAX).unwrap();
            assert_eq!(read.len() as u64, 6_u64.saturating_sub(position));
        }
    }
}
