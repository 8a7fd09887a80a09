//! Lets a signal end `consume` after a whole record, however slow the reader of its output is.

use std::{
    fs::File,
    io::{self, BufWriter, Write},
    os::{fd::AsFd as _, unix::fs::FileTypeExt as _},
    sync::atomic::{AtomicU8, AtomicU64, Ordering},
};

use crate::support::{
    output::Output,
    runtime::{CLEARING_UP, Signals},
};

/// A pipe takes a write of this size whole or not at all (`PIPE_BUF`).
const ATOMIC_BYTES: usize = 4096;
/// A larger record is written in pieces of this size, so that its progress shows.
const PIECE_BYTES: usize = 64 << 10;

/// The exit code of the first signal; 0 before it.
static SIGNAL: AtomicU8 = AtomicU8::new(0);
/// The number of bytes that were written to the pipe.
static WRITTEN: AtomicU64 = AtomicU64::new(0);

/// Returns the exit code if a signal has come. It is cheap enough for each record.
pub(super) fn signalled() -> Option<u8> {
    Some(SIGNAL.load(Ordering::Relaxed)).filter(|code| *code != 0)
}

/// Notes a signal. Ends the process at a second one, or when the output has stood still for some time.
pub(super) async fn watch(mut signals: Signals) {
    let code = signals.next().await;
    SIGNAL.store(code, Ordering::Relaxed);
    let progress = || (WRITTEN.load(Ordering::Relaxed), taken_bytes());
    loop {
        let before = progress();
        if tokio::time::timeout(CLEARING_UP, signals.next()).await.is_ok() || progress() == before {
            #[expect(clippy::exit, reason = "the main thread may be blocked in a write")]
            std::process::exit(code.into());
        }
    }
}

/// Returns the number of bytes that the reader has taken from the pipe. It stays valid after the reader has gone.
pub(super) fn taken_bytes() -> u64 {
    let written = WRITTEN.load(Ordering::Relaxed);
    written.saturating_sub(rustix::io::ioctl_fionread(io::stdout()).unwrap_or_default())
}

/// If stdout is a pipe, writes it in atomic pieces that end with a record. Even a process that is
/// killed then cuts only a record that is larger than a piece. Returns whether stdout is a pipe.
pub(super) fn write_whole_records(output: &mut Output) -> bool {
    if let Ok(stdout) = io::stdout().as_fd().try_clone_to_owned().map(File::from)
        && stdout.metadata().is_ok_and(|it| it.file_type().is_fifo())
    {
        let writer = BufWriter::with_capacity(ATOMIC_BYTES, Pipe(stdout));
        *output = Output::to(Box::new(writer), output.options.clone());
        return true;
    }
    false
}

struct Pipe(File);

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
