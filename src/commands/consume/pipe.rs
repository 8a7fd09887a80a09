//! Writes the output of `consume` to a pipe, and measures how much of it the reader has taken.
//!
//! Each write is atomic and ends with a record, so even a killed process cuts only a record that is larger than a write.

use std::{
    fs::File,
    io::{self, BufWriter, Write},
    os::{fd::AsFd as _, unix::fs::FileTypeExt as _},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};

use crate::support::{output::Output, stderr::Stderr};

/// A pipe takes a write of this size whole or not at all (`PIPE_BUF`).
const ATOMIC_BYTES: usize = 4096;
/// A larger record is written in pieces of this size, so that its progress shows.
const PIECE_BYTES: usize = 64 << 10;
/// Pause before a write to a full non-blocking pipe is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(2);

/// The number of bytes that were written to the pipe.
static WRITTEN: AtomicU64 = AtomicU64::new(0);
/// A record that needs several writes is being written.
static IS_IN_RECORD: AtomicBool = AtomicBool::new(false);

/// Warns if an exit would leave a part of a record in the pipe.
pub(super) fn warn_of_cut_record(stderr: Stderr) {
    if IS_IN_RECORD.swap(false, Ordering::Relaxed) {
        stderr.warning(
            "the last record in the pipe may be incomplete, because it was not read in time",
        );
    }
}

pub(super) fn written_bytes() -> u64 {
    WRITTEN.load(Ordering::Relaxed)
}

/// Returns the number of bytes that the reader has taken from the pipe. It stays valid after the reader has gone, and
/// can be too low during a write.
pub(super) fn taken_bytes() -> u64 {
    written_bytes().saturating_sub(unread_bytes())
}

fn unread_bytes() -> u64 {
    rustix::io::ioctl_fionread(io::stdout()).unwrap_or_default()
}

/// Takes over the output if stdout is a pipe.
pub(super) fn attach(output: &mut Output, is_table: bool) {
    let Ok(file) = io::stdout().as_fd().try_clone_to_owned().map(File::from) else { return };
    if file.metadata().is_ok_and(|it| it.file_type().is_fifo()) {
        let writer = BufWriter::with_capacity(ATOMIC_BYTES, Pipe { file, is_table });
        *output = Output::to(Box::new(writer), output.options.clone());
    }
}

struct Pipe {
    file: File,
    /// The rows of a table arrive together, and each line is a record.
    is_table: bool,
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let first = bytes.get(..ATOMIC_BYTES).filter(|_| self.is_table);
        let rows = first.and_then(|first| first.get(..=memchr::memrchr(b'\n', first)?));
        if rows.is_none() && bytes.len() > ATOMIC_BYTES {
            IS_IN_RECORD.store(true, Ordering::Relaxed);
        }
        let piece = rows.or(bytes.get(..PIECE_BYTES)).unwrap_or(bytes);
        let count = loop {
            match self.file.write(piece) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    thread::sleep(RETRY_PAUSE);
                }
                written => break written?,
            }
        };
        WRITTEN.fetch_add(count as u64, Ordering::Relaxed);
        IS_IN_RECORD.store(rows.is_none() && count < bytes.len(), Ordering::Relaxed);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
