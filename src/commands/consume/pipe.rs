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
        atomic::{AtomicU64, Ordering},
    },
};

use prkdb_documents::{
    exit,
    failure::{Failure, Result, Stop},
};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::support::output::Output;

/// A pipe takes a write of this size whole or not at all (`PIPE_BUF`).
const ATOMIC_BYTES: usize = 4096;
/// A larger record is written in pieces of this size, so that its progress shows.
const PIECE_BYTES: usize = 64 << 10;
/// A pipe of the default size has room for this many bytes, even if its pages are only half full.
const ROOM_BYTES: u64 = 28 << 10;

/// The number of bytes that were written to the pipe.
static WRITTEN: AtomicU64 = AtomicU64::new(0);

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
pub(super) fn attach(output: &mut Output, is_member: bool) -> Option<Queue> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned().ok()?);
    stdout.metadata().ok().filter(|it| it.file_type().is_fifo())?;
    let pipe = Pipe(Arc::new(stdout));
    let pieces = Pieces::default();
    let writer: Box<dyn Write> = if is_member {
        Box::new(BufWriter::with_capacity(ATOMIC_BYTES, pieces.clone()))
    } else {
        Box::new(BufWriter::with_capacity(ATOMIC_BYTES, pipe.clone()))
    };
    *output = Output::to(writer, output.options.clone());
    is_member.then_some(Queue { pipe, pieces, writing: None })
}

/// Output that is not in the pipe yet. A group member must not block in a write, because it has to commit meanwhile.
/// The member empties the queue before it prints more, so the queue holds one record, buffer or page of a table.
pub(super) struct Queue {
    pipe: Pipe,
    pieces: Pieces,
    /// A write that waits for the reader on another thread.
    writing: Option<JoinHandle<io::Result<()>>>,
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
            let may_block = unread_bytes() + piece.len() as u64 > ROOM_BYTES;
            let mut pipe = self.pipe.clone();
            // A larger write would hide the reader's progress until it has ended.
            let mut write =
                move || piece.chunks(ATOMIC_BYTES).try_for_each(|bytes| pipe.write_all(bytes));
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
struct Pipe(Arc<File>);

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.0.write(bytes.get(..PIECE_BYTES).unwrap_or(bytes))?;
        WRITTEN.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
