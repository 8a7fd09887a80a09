//! The file `CLOCK`: how far the machine's clock is ahead of the time in the logs.
//!
//! Correcting the clock while a process runs must not expire values, neither then nor at the next start. So the next
//! start subtracts the offset in this file. Without the file, the start trusts the clock.

use std::{io, path::Path};

use super::{DataDir, short_file};
use crate::disk::Disk;

/// The file's name.
pub const CLOCK: &str = "CLOCK";

impl DataDir {
    /// Returns how many milliseconds the machine's clock was ahead of the logs' time, negative if it was behind; `None`
    /// without a valid file.
    pub fn clock_offset_ms(&self, disk: &dyn Disk) -> Option<i64> {
        Self::clock_offset_ms_at(disk, self.path())
    }

    /// As [`DataDir::clock_offset_ms`], for a directory that is not open yet.
    pub fn clock_offset_ms_at(disk: &dyn Disk, data_dir: &Path) -> Option<i64> {
        short_file::read(disk, &data_dir.join(CLOCK)).ok()?.parse().ok()
    }

    /// Saves this number for the next start.
    ///
    /// # Errors
    /// Errors of the disk; the file then has the old or the new offset.
    pub fn save_clock_offset(&self, disk: &dyn Disk, offset_ms: i64) -> io::Result<()> {
        short_file::replace(disk, &self.path().join(CLOCK), |_| Ok(offset_ms.to_string()))
    }
}
