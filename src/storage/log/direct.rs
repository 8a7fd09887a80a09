//! Writing large groups, and reading old ones, past the page cache (`O_DIRECT`).
//!
//! Only the whole blocks of a group go directly. Its first and its last block are shared with other groups, and go
//! through the page cache. So the bytes of earlier groups stay untouched. Around a direct write, the kernel drops the
//! cached pages of its range, which a reader's read-ahead may have filled with zeros. That needs pages that nobody
//! changes meanwhile: a segment has one writer, and maps only read.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    sync::atomic::Ordering,
};

use memmap2::{Advice, MmapMut};
use rustix::{
    fs::{AtFlags, Mode, OFlags, StatxFlags},
    io::Errno,
};

use super::{job::FlushJob, options::GROUP_BYTES_MAX, segments::Segment};

/// Smaller groups go through the page cache: for them, waiting for the disk twice costs more than the pages.
const DIRECT_BYTES_MIN: u64 = 256 << 10;
/// Position, length and memory of a direct write or read are multiples of this.
pub(crate) const BLOCK_BYTES: u64 = 4096;

/// Writes the large groups of one log directly.
#[derive(Debug, Default)]
pub struct DirectWriter {
    /// Aligned memory into which a group is copied; mapped for the first large group.
    buffer: Option<MmapMut>,
}

/// The way that a group took.
#[derive(Debug)]
pub enum Wrote {
    /// Past the page cache.
    Directly,
    /// Through the page cache, because it is small.
    Cached,
    /// Through the page cache, because of this error.
    CachedInstead(io::Error),
}

impl DirectWriter {
    /// Writes a group that is synced next. All earlier groups must be synced.
    ///
    /// # Errors
    /// Errors of the disk. Pass the error to [`Log::flushed`](super::Log::flushed); never run the job again.
    pub fn write(&mut self, job: &FlushJob) -> io::Result<Wrote> {
        if job.bytes < DIRECT_BYTES_MIN {
            return job.write_for_sync().map(|()| Wrote::Cached);
        }
        // A descriptor that stayed open would keep the space of a removed segment.
        let opened = open(&job.segment, OFlags::WRONLY);
        let (file, buffer) = match opened.and_then(|file| Ok((file, self.buffer()?))) {
            Ok(ready) => ready,
            Err(reason) => return job.write_for_sync().map(|()| Wrote::CachedInstead(reason)),
        };
        job.segment.is_written_directly.store(true, Ordering::Relaxed);
        let blocks = job.position.next_multiple_of(BLOCK_BYTES)..job.end - job.end % BLOCK_BYTES;
        // A kill does not interrupt the long direct write. If that comes last, the group is then whole.
        for edge in [job.position..blocks.start, blocks.end..job.end] {
            job.segment.file.write_at(edge.start, &job.slices(edge))?;
        }
        for start in (blocks.start..blocks.end).step_by(buffer.len()) {
            let end = blocks.end.min(start + buffer.len() as u64);
            let mut room = buffer.as_mut();
            for slice in job.slices(start..end) {
                io::Write::write_all(&mut room, &slice)?;
            }
            let unused = room.len() + if crate::bug!(DirectWriteShort) { 4096 } else { 0 };
            match file.write_all_at(buffer.split_at(buffer.len() - unused).0, start) {
                // No failure of the disk: the kernel refuses an alignment that it did not report.
                Err(reason) if Errno::from_io_error(&reason) == Some(Errno::INVAL) => {
                    job.segment.file.write_at(start, &job.slices(start..blocks.end))?;
                    return Ok(Wrote::CachedInstead(reason));
                }
                written => written?,
            }
        }
        Ok(Wrote::Directly)
    }

    fn buffer(&mut self) -> io::Result<&mut MmapMut> {
        let buffer = match self.buffer.take() {
            Some(buffer) => buffer,
            None => aligned_buffer(usize::try_from(GROUP_BYTES_MAX).map_err(io::Error::other)?)?,
        };
        Ok(self.buffer.insert(buffer))
    }
}

/// Returns memory for direct writes or reads.
pub(crate) fn aligned_buffer(len: usize) -> io::Result<MmapMut> {
    let buffer = MmapMut::map_anon(len)?;
    // Huge pages let the disk fill or take it in fewer requests. Only a hint.
    let _heard = buffer.advise(Advice::HugePage);
    Ok(buffer)
}

impl Segment {
    /// Reads ascending ranges of whole blocks, end to end into aligned memory. Returns the position that it has reached:
    /// the file may end earlier. It uses the page cache only if the file cannot be opened for direct reads.
    pub(crate) fn read_directly(&self, ranges: &[Range<u64>], into: &mut [u8]) -> io::Result<u64> {
        let (direct, mut room, mut reached) = (open(self, OFlags::RDONLY), into, 0);
        for range in ranges {
            let len = usize::try_from(range.end - range.start).map_err(io::Error::other)?;
            let part = room.split_off_mut(..len).ok_or(io::ErrorKind::InvalidInput)?;
            let read = match &direct {
                Ok(file) => file.read_at(part, range.start)?,
                Err(_) => self.file.read_at(range.start, part)?,
            };
            reached = range.start + read as u64;
            if read < len {
                break;
            }
        }
        Ok(reached)
    }
}

/// Opens a segment a second time, for direct writes or reads.
fn open(segment: &Segment, access: OFlags) -> io::Result<File> {
    let cached = segment.file.map_source().ok_or(io::ErrorKind::Unsupported)?.metadata()?;
    let flags = access | OFlags::DIRECT | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let file = File::from(rustix::fs::open(&segment.path, flags, Mode::empty())?);
    let opened = file.metadata()?;
    if (opened.dev(), opened.ino()) != (cached.dev(), cached.ino()) {
        return Err(io::Error::other("another file has the segment's name"));
    }
    // Not every kernel and file system reports the alignment. 0 means that it has no direct writes.
    if let Ok(found) = rustix::fs::statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN)
        && StatxFlags::from_bits_retain(found.stx_mask).contains(StatxFlags::DIOALIGN)
        && [found.stx_dio_offset_align, found.stx_dio_mem_align]
            .into_iter()
            .any(|bytes| !BLOCK_BYTES.is_multiple_of(bytes.into()))
    {
        return Err(io::Error::other("the file system has no direct writes in blocks of 4 KiB"));
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::{
        path::Path,
        sync::{Arc, atomic::AtomicU64},
    };

    use bytes::Bytes;

    use super::*;
    use crate::{
        disk::{Disk, RealDisk, sim::SimDisk},
        log::header::Seed,
    };

    const LARGE: u64 = DIRECT_BYTES_MIN;

    fn segment(disk: &dyn Disk, path: &Path, bytes: u64) -> Arc<Segment> {
        let file = disk.create(path).unwrap();
        file.allocate(0, bytes).unwrap();
        Arc::new(Segment::new(1, path.to_owned(), file, Seed::new(7, 1)))
    }

    /// Returns the bytes that belong at these positions. None is zero.
    fn pattern(range: Range<u64>) -> Bytes {
        range.map(|at| u8::try_from(at % 251).unwrap() + 1).collect()
    }

    fn group(segment: &Arc<Segment>, position: u64, lengths: &[u64]) -> FlushJob {
        let (mut end, mut parts) = (position, Vec::new());
        for length in lengths {
            parts.push(pattern(end..end + length));
            end += length;
        }
        let (segment, bytes) = (Arc::clone(segment), end - position);
        FlushJob { segment, position, end, parts, bytes, entries: 1, last_lsn: 1 }
    }

    #[test]
    fn groups_are_whole_wherever_they_begin_and_end() {
        let dir = tempfile::tempdir().unwrap();
        let segment = segment(&RealDisk, &dir.path().join("a"), 16 << 20);
        let is_direct = open(&segment, OFlags::WRONLY).is_ok();
        let groups: [&[u64]; 7] = [
            &[LARGE],
            &[LARGE, 0, 1],
            &[100],
            &[1, LARGE, BLOCK_BYTES - 102],
            &[LARGE - 1],
            &[72, GROUP_BYTES_MAX, 5, GROUP_BYTES_MAX + LARGE],
            &[8],
        ];
        let (mut writer, mut end) = (DirectWriter::default(), 0);
        for lengths in groups {
            let job = group(&segment, end, lengths);
            let wrote = writer.write(&job).unwrap();
            assert_eq!(matches!(wrote, Wrote::Directly), is_direct && job.bytes >= LARGE);
            job.sync().unwrap();
            end = job.end;
        }
        assert_eq!(segment.is_written_directly.load(Ordering::Relaxed), is_direct);
        let file = std::fs::read(&segment.path).unwrap();
        let (written, rest) = file.split_at(usize::try_from(end).unwrap());
        assert!(written == pattern(0..end));
        assert!(rest.iter().all(|byte| *byte == 0));
    }

    #[test]
    fn a_reader_of_the_map_never_sees_the_zeros_that_were_read_ahead() {
        const GROUPS: u64 = 60;
        let dir = tempfile::tempdir().unwrap();
        let segment = segment(&RealDisk, &dir.path().join("a"), 32 << 20);
        let written = AtomicU64::new(0);
        std::thread::scope(|scope| {
            let writing = scope.spawn(|| {
                let (mut writer, mut end) = (DirectWriter::default(), 0);
                for number in 0..GROUPS {
                    let job = group(&segment, end, &[LARGE * (number % 2) + 1000 * number + 8]);
                    writer.write(&job).unwrap();
                    job.sync().unwrap();
                    end = job.end;
                    segment.advance(end);
                    written.store(end, Ordering::Release);
                }
            });
            let mut read = 0;
            while !writing.is_finished() || read < written.load(Ordering::Acquire) {
                let end = written.load(Ordering::Acquire);
                segment.file.will_need(end, 2 * LARGE);
                let bytes = segment.read(read, usize::try_from(end - read).unwrap()).unwrap();
                assert!(bytes == pattern(read..end), "bytes {read} to {end}");
                read = end;
            }
        });
    }

    #[test]
    fn a_group_goes_through_the_cache_if_its_file_cannot_be_opened_again() {
        let dir = tempfile::tempdir().unwrap();
        let replaced = segment(&RealDisk, &dir.path().join("a"), LARGE);
        std::fs::rename(&replaced.path, dir.path().join("b")).unwrap();
        std::fs::write(&replaced.path, "other").unwrap();
        for segment in [&replaced, &segment(&SimDisk::new(), Path::new("/a"), LARGE)] {
            let wrote = DirectWriter::default().write(&group(segment, 0, &[LARGE])).unwrap();
            assert!(matches!(wrote, Wrote::CachedInstead(_)), "{wrote:?}");
            assert!(segment.read(0, usize::MAX).unwrap() == pattern(0..LARGE));
        }
        assert_eq!(std::fs::read(&replaced.path).unwrap(), b"other");
    }
}
