//! Starts writing a large file to the disk while it grows, so that its final sync has little left to wait for.

use std::{
    fs::File,
    io::{self, Write},
};

use prkdb_storage::log::begin_writeback;

/// The disk starts writing after this many new bytes.
const STEP_BYTES: u64 = 4 << 20;

/// Appends to an empty file. The caller must still sync the file.
pub(super) struct Writeback<'a> {
    file: &'a File,
    started: u64,
    written: u64,
}

impl<'a> Writeback<'a> {
    pub(super) fn new(file: &'a File) -> Self {
        Self { file, started: 0, written: 0 }
    }
}

impl Write for Writeback<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.file.write(bytes)?;
        self.written += len as u64;
        // The next write must not change a page that the disk is writing.
        let end = self.written - self.written % STEP_BYTES;
        if end > self.started {
            begin_writeback(self.file, self.started..end);
            self.started = end;
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
