//! Memory mappings, prefetching, and the system calls that no safe library offers: the only file with `unsafe`.
//!
//! Mapped files are read-only and in a directory whose lock we hold. Our writers never change a sealed segment, and its
//! unused tail is trimmed after the mapped length. In the active segment only the written part is read, which is never
//! written again and never trimmed. The remaining risks are another program that truncates the file, or a disk that
//! cannot be read: the kernel then raises SIGBUS at the access. The handler installed here at the first map writes one
//! fixed line and ends the process with code 12; the next start reads the segment by `pread` and finds the damage. See
//! `docs/internals/unsafe.md`.
#![allow(unsafe_code, reason = "the one file that may: see the module's text")]

use std::{
    fs::File,
    io,
    ops::Range,
    os::fd::{AsRawFd as _, BorrowedFd},
    sync::{Arc, Once},
};

use bytes::Bytes;
use memmap2::{Mmap, MmapOptions, MmapRaw};

const SIGBUS_LINE: &[u8] =
    b"prkdb: read mapped segment: the file was cut or cannot be read (SIGBUS); start again to verify the log\n";
const SIGBUS_EXIT_CODE: i32 = 12;

static HANDLER: Once = Once::new();

/// Maps the first `len` bytes of a sealed segment, or of a sidecar.
///
/// # Errors
/// The system's error, or that the file is shorter than `len`.
pub(crate) fn map_sealed(file: &File, len: u64) -> io::Result<Bytes> {
    if file.metadata()?.len() < len {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "segment is shorter than sealed"));
    }
    let len = usize::try_from(len).map_err(io::Error::other)?;
    HANDLER.call_once(install_handler);
    // SAFETY: the segment is sealed, so no writer of ours changes or cuts the first `len` bytes (a
    // sidecar is written once under another name, and replaced by a rename, never in place), and
    // the directory's lock keeps other nodes out. The map is private to reading; a foreign truncation
    // raises SIGBUS, which the handler turns into an exit.
    let map: Mmap = unsafe { MmapOptions::new().len(len).map(file) }?;
    Ok(Bytes::from_owner(map))
}

/// Lets the disk begin to write a range of a file, and does not wait for it. This makes nothing durable.
///
/// The result is ignored: without a flag that waits, the call leaves an error of the disk for the next sync to report.
pub fn begin_writeback(file: &File, range: Range<u64>) {
    let (Ok(from), Ok(len)) = (range.start.try_into(), (range.end - range.start).try_into()) else {
        return;
    };
    // SAFETY: the call takes no pointer, and the descriptor stays open while the file is borrowed.
    let _begun =
        unsafe { libc::sync_file_range(file.as_raw_fd(), from, len, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Returns the kernel's state of a TCP socket, or `None` for any other file. Only the node uses it.
pub fn tcp_info(socket: BorrowedFd<'_>) -> Option<libc::tcp_info> {
    // SAFETY: the struct has only integers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut len = libc::socklen_t::try_from(size_of_val(&info)).ok()?;
    let into = (&raw mut info).cast();
    // SAFETY: the kernel writes at most `len` bytes, which is the size of `info`, and the descriptor is borrowed.
    let failed = unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, into, &raw mut len)
    };
    (failed == 0).then_some(info)
}

/// The first error of `mincore`.
static RESIDENCY_ERROR: std::sync::OnceLock<io::Error> = std::sync::OnceLock::new();

/// Returns why the process cannot find out which pages are in memory, for example because of a filter of system calls.
pub fn residency_error() -> Option<&'static io::Error> {
    RESIDENCY_ERROR.get()
}

/// Returns whether all of these mapped bytes are in the page cache, so that reading them will not wait for the disk. Returns
/// true if that cannot be found out: the caller then reads through the page cache, which is right in either case.
pub(super) fn is_resident(bytes: &[u8]) -> bool {
    // SAFETY: the call takes no pointer.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    let Ok(page @ 1..) = usize::try_from(page) else { return false };
    let mut states = [0; 1024];
    // One page less, because a piece begins within its first page.
    bytes.chunks((states.len() - 1) * page).all(|piece| {
        let before = piece.as_ptr().addr() % page;
        let (start, len) = (piece.as_ptr().wrapping_sub(before), before + piece.len());
        // SAFETY: the kernel does not touch the range, and writes one byte for each of its pages, for which `states`
        // has room.
        let failed = unsafe { libc::mincore(start.cast_mut().cast(), len, states.as_mut_ptr()) };
        if failed != 0 {
            let _first = RESIDENCY_ERROR.set(io::Error::last_os_error());
            return true;
        }
        states.iter().take(len.div_ceil(page)).all(|state| state & 1 == 1)
    })
}

const CACHE_LINE_BYTES: usize = 64;

/// Starts to load a value into the processor's cache, and does not wait for it. This never causes a page fault.
#[inline]
pub(crate) fn prefetch<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    let end = start.wrapping_add(size_of_val(value));
    let mut line = start.wrapping_sub(start.addr() % CACHE_LINE_BYTES);
    while line < end {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: every x86-64 processor has the instruction. It is a hint, which is valid for any address.
        unsafe {
            std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(line.cast());
        }
        #[cfg(target_arch = "aarch64")]
        // SAFETY: the instruction is a hint, which is valid for any address, and changes neither memory nor registers.
        unsafe {
            std::arch::asm!("prfm pldl1keep, [{}]", in(reg) line, options(nostack, readonly, preserves_flags));
        }
        line = line.wrapping_add(CACHE_LINE_BYTES);
    }
}

/// A map of a segment that is still written to.
#[derive(Debug)]
pub(super) struct GrowingMap(MmapRaw);

/// Bytes of a map that do not change any more.
struct Part {
    map: Arc<GrowingMap>,
    start: usize,
    len: usize,
}

impl GrowingMap {
    /// Maps a file as long as it is now.
    ///
    /// # Errors
    /// The system's error.
    pub(super) fn of(file: &File) -> io::Result<Arc<Self>> {
        let len = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
        HANDLER.call_once(install_handler);
        Ok(Arc::new(Self(MmapOptions::new().len(len).map_raw_read_only(file)?)))
    }

    /// Returns the bytes at `position`, fewer if less is written; `None` if nothing is. The writer has reported the
    /// file as written up to `written`, and never changes or truncates that part.
    pub(super) fn read(self: &Arc<Self>, written: u64, position: u64, len: usize) -> Option<Bytes> {
        let (start, len) = self.place(written, position, len)?;
        Some(Bytes::from_owner(Part { map: Arc::clone(self), start, len }))
    }

    /// As [`GrowingMap::read`], for as long as the map is borrowed.
    pub(super) fn bytes_at(&self, written: u64, position: u64, len: usize) -> Option<&[u8]> {
        let (start, len) = self.place(written, position, len)?;
        Some(self.slice(start, len))
    }

    /// Returns the range of the map that has the written bytes.
    fn place(&self, written: u64, position: u64, len: usize) -> Option<(usize, usize)> {
        let end = usize::try_from(written).ok()?.min(self.0.len());
        let start = usize::try_from(position).ok().filter(|start| *start < end)?;
        Some((start, len.min(end - start)))
    }

    /// Returns the bytes of a place that [`GrowingMap::place`] gave.
    fn slice(&self, start: usize, len: usize) -> &[u8] {
        // SAFETY: `start + len` lies within the map, as `place` has checked.
        let first = unsafe { self.0.as_ptr().add(start) };
        // SAFETY: the bytes are within the map, and were written before the place was returned. Our writers never
        // change or truncate them, so the slice is immutable for as long as the map exists. The written bytes are
        // visible because the segment's writer publishes its length with `Release`, which is read with `Acquire`, and
        // because the map shows the kernel's page cache.
        unsafe { std::slice::from_raw_parts(first, len) }
    }
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        self.map.slice(self.start, self.len)
    }
}

extern "C" fn on_sigbus(_signal: libc::c_int) {
    // SAFETY: write(2) is async-signal-safe and reads a static buffer of the length given.
    let _written = unsafe { libc::write(2, SIGBUS_LINE.as_ptr().cast(), SIGBUS_LINE.len()) };
    // SAFETY: _exit(2) is async-signal-safe and does not return.
    unsafe { libc::_exit(SIGBUS_EXIT_CODE) }
}

fn install_handler() {
    let handler: extern "C" fn(libc::c_int) = on_sigbus;
    // SAFETY: a zeroed sigaction is a valid one (no flags, empty mask, default action).
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = handler as libc::sighandler_t;
    // SAFETY: `action` is initialised and lives across the call; no old action is asked for. The
    // handler calls only async-signal-safe functions.
    let _installed =
        unsafe { libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut()) };
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_map_reads_what_was_written() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&[7; 8192]).unwrap();
        let map = map_sealed(&file, 5000).unwrap();
        assert_eq!(map.len(), 5000);
        assert!(map.iter().all(|byte| *byte == 7));
    }

    #[test]
    fn a_map_that_grows_shows_what_was_written_and_nothing_else() {
        let mut file = tempfile::tempfile().unwrap();
        file.set_len(9000).unwrap();
        let map = GrowingMap::of(&file).unwrap();
        assert!(map.read(0, 0, 10).is_none());
        file.write_all(&[1; 5000]).unwrap();
        let first = map.read(5000, 4990, 100).unwrap();
        assert_eq!(first.as_ref(), [1; 10]);
        assert_eq!(map.bytes_at(5000, 4990, 100), Some([1; 10].as_slice()));
        assert_eq!(map.bytes_at(5000, 5000, 1), None);
        assert!(map.read(5000, 5000, 1).is_none());
        file.write_all(&[2; 4000]).unwrap();
        assert_eq!(map.read(9000, 5000, usize::MAX).unwrap().as_ref(), [2; 4000]);
        assert_eq!(map.read(9000, 4999, 2).unwrap().as_ref(), [1, 2]);
        assert!(map.read(u64::MAX, 9000, 1).is_none(), "the map ends there");
        drop((file, map));
        assert_eq!(first.as_ref(), [1; 10], "a part holds its map");
    }

    #[test]
    fn a_file_shorter_than_sealed_is_refused() {
        let file = tempfile::tempfile().unwrap();
        assert!(map_sealed(&file, 1).is_err());
    }
}
