//! The reserve of a data directory.

use std::{
    fs::File,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use prkdb_storage::{dir::DataDir, disk::Disk};

use super::Reserve;

/// A file and some file descriptors that can be released when the disk is full.
#[derive(Debug)]
pub struct Ballast {
    directory: Arc<DataDir>,
    disk: Arc<dyn Disk>,
    spare: Mutex<Vec<File>>,
}

/// Spare file descriptors of a shard: each pending entry may need a segment.
const SPARE_FILES: usize = 32;

impl Ballast {
    /// Returns the reserve of a directory, which has its ballast.
    pub fn new(directory: &Arc<DataDir>, disk: Arc<dyn Disk>) -> Self {
        let ballast = Self { directory: Arc::clone(directory), disk, spare: Mutex::default() };
        // Without them the node serves as well, until files run out.
        let _later = ballast.open_spare();
        ballast
    }

    fn open_spare(&self) -> io::Result<()> {
        let files: io::Result<Vec<File>> =
            (0..SPARE_FILES).map(|_| File::open("/dev/null")).collect();
        *self.spare() = files?;
        Ok(())
    }

    fn spare(&self) -> MutexGuard<'_, Vec<File>> {
        self.spare.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reserve for Ballast {
    fn release(&self) -> io::Result<()> {
        self.spare().clear();
        self.directory.release_ballast(self.disk.as_ref()).map_err(io::Error::other)
    }

    fn restore(&self) -> io::Result<()> {
        if self.spare().is_empty() {
            self.open_spare()?;
        }
        self.directory.ensure_ballast(self.disk.as_ref()).map_err(io::Error::other)
    }

    fn is_lacking(&self) -> bool {
        self.directory.lacks_ballast()
    }

    fn is_in_use(&self) -> bool {
        self.directory.uses_ballast()
    }

    fn lend(&self, needed_bytes: u64) -> io::Result<bool> {
        self.directory.lend_ballast(self.disk.as_ref(), needed_bytes).map_err(io::Error::other)
    }

    fn end_loan(&self) {
        self.directory.end_ballast_loan();
    }
}
