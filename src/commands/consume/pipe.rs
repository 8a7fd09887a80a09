//! Writes the output of `consume` to a pipe, and measures how much of it the reader has taken.
//!
//! Each write is atomic and ends with a record, so even a killed process cuts only a record that is larger than a write.

use std::{
    cell::RefCell,
    collections::VecDeque,
    fs::File,
    io::{self, BufWriter, Write},
    os::{fd::AsFd as _, unix::fs::FileTypeExt as _},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use prkdb_documents::{
    exit,
    failure::{Failure, Result, Stop},
};
use tokio::task::{JoinHandle, spawn_blocking};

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

/// Takes over the output if stdout is a pipe. The output of a group member goes into the returned queue.
pub(super) fn attach(output: &mut Output, is_member: bool, is_table: bool) -> Option<Queue> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned().ok()?);
    stdout.metadata().ok().filter(|it| it.file_type().is_fifo())?;
    // A large write hides the reader's progress until it has ended.
    let write_bytes_max = if is_member { ATOMIC_BYTES } else { PIECE_BYTES };
    let pipe = Pipe { file: Arc::new(stdout), write_bytes_max, is_table };
    let pieces = Pieces::default();
    let writer: Box<dyn Write> = if is_member {
        Box::new(BufWriter::with_capacity(ATOMIC_BYTES, pieces.clone()))
    } else {
        Box::new(BufWriter::with_capacity(ATOMIC_BYTES, pipe.clone()))
    };
    *output = Output::to(writer, output.options.clone());
    is_member.then_some(Queue { pipe, pieces, writing: None, unread_max: 0 })
}

/// Output that is not in the pipe yet. A group member must not block in a write, because it has to commit meanwhile.
/// The member empties the queue before it prints more, so the queue holds one record, buffer or page of a table.
pub(super) struct Queue {
    pipe: Pipe,
    pieces: Pieces,
    /// A write that waits for the reader on another thread.
    writing: Option<JoinHandle<io::Result<()>>>,
    /// The most bytes that were seen in the pipe.
    unread_max: u64,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.writing.is_none() && self.pieces.0.borrow().is_empty()
    }

    /// Returns the lengths of the queued lines.
    pub(super) fn line_lengths(&self) -> Vec<u64> {
        let bytes = self.pieces.0.borrow_mut().make_contiguous().concat();
        bytes.split_inclusive(|byte| *byte == b'\n').map(|line| line.len() as u64).collect()
    }

    /// Writes the queue to the pipe.
    ///
    /// Cancel safety: the next call continues the write.
    ///
    /// # Errors
    /// Exit 0 if the reader has gone, otherwise 13.
    pub(super) async fn write(&mut self) -> Result {
        self.write_pieces().await.map_err(|error| match error.kind() {
            io::ErrorKind::BrokenPipe => Stop::Quiet(exit::OK),
            _ => Failure::io("write to standard output", &error).into(),
        })
    }

    async fn write_pieces(&mut self) -> io::Result<()> {
        loop {
            if let Some(writing) = &mut self.writing {
                let written = writing.await;
                self.writing = None;
                written??;
            }
            let Some(piece) = self.pieces.0.borrow_mut().pop_front() else { return Ok(()) };
            let unread = unread_bytes();
            self.unread_max = self.unread_max.max(unread);
            // The size of the pipe is unknown, and its pages may be only half full.
            let page = ATOMIC_BYTES as u64;
            let room = (self.unread_max / 2).saturating_sub(page).max(page);
            let may_block = unread + piece.len() as u64 > room;
            let mut pipe = self.pipe.clone();
            let mut write = move || pipe.write_all(&piece);
            if may_block {
                self.writing = Some(spawn_blocking(write));
            } else {
                write()?;
            }
        }
    }
}

#[derive(Clone, Default)]
struct Pieces(Rc<RefCell<VecDeque<Vec<u8>>>>);

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().push_back(bytes.to_vec());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Clone)]
struct Pipe {
    file: Arc<File>,
    write_bytes_max: usize,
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
        let piece = rows.or(bytes.get(..self.write_bytes_max)).unwrap_or(bytes);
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
