//! The file `CLOCK`: how far the machine's clock is ahead of the time in the logs.
//!
//! Correcting the clock while a process runs must not expire values, neither then nor at the next start. So the next
//! start subtracts the offset in this file. Without the file, the start trusts the clock.

use std::{io, io::IoSlice, path::Path};

use super::{DataDir, sync_name};
use crate::disk::{Access, Disk};

/// The file's name.
pub const CLOCK: &str = "CLOCK";

/// The temporary name under which the file is written.
const CLOCK_TEMP: &str = "CLOCK.tmp";

/// A number of 64 bits, with its sign and a line break.
const BYTES_MAX: usize = 21;

impl DataDir {
    /// Returns how many milliseconds the machine's clock was ahead of the logs' time, negative if it was behind; `None`
    /// without a valid file.
    pub fn clock_offset_ms(&self, disk: &dyn Disk) -> Option<i64> {
        read(disk, self.path()).ok().flatten()
    }

    /// Saves this number for the next start.
    ///
    /// # Errors
    /// Errors of the disk; the file then has the old or the new offset.
    pub fn save_clock_offset(&self, disk: &dyn Disk, offset_ms: i64) -> io::Result<()> {
        let (temp, path) = (self.path().join(CLOCK_TEMP), self.path().join(CLOCK));
        let file = disk.create(&temp)?;
        file.write_at(0, &[IoSlice::new(format!("{offset_ms}\n").as_bytes())])?;
        file.sync_all()?;
        disk.rename(&temp, &path)?;
        sync_name(disk, &path).map_err(io::Error::other)
    }
}

fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<i64>> {
    let file = disk.open(&dir.join(CLOCK), Access::Read)?;
    let mut line = vec![0; BYTES_MAX];
    let len = file.read_at(0, &mut line)?;
    line.truncate(len);
    // Ignore a file that another program wrote.
    Ok(String::from_utf8(line).ok().and_then(|line| line.trim().parse().ok()))
}
