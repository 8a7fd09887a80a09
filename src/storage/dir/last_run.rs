//! The file `LAST_RUN`: the time of the logs when the node last ran, or the time of the backup in a restored directory.

use std::{io, path::Path};

use super::short_file;
use crate::disk::Disk;

/// The file's name.
pub const LAST_RUN: &str = "LAST_RUN";
/// It follows the time in a restored directory.
const RESTORED: &str = " restored";

/// The content of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastRun {
    /// Milliseconds since 1970.
    pub time_ms: i64,
    /// A restore has written the file, and no node has confirmed a later time since.
    pub is_restored: bool,
}

impl LastRun {
    /// Reads the file of a data directory; `None` without a valid file.
    pub fn read(disk: &dyn Disk, data_dir: &Path) -> Option<Self> {
        let line = short_file::read(disk, &data_dir.join(LAST_RUN)).ok()?;
        let restored = line.strip_suffix(RESTORED);
        Some(Self {
            time_ms: restored.unwrap_or(&line).parse().ok()?,
            is_restored: restored.is_some(),
        })
    }

    /// Replaces the file of a data directory.
    ///
    /// # Errors
    /// Errors of the disk; the file then has the old or the new time.
    pub fn write(self, disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
        let line = format!("{}{}", self.time_ms, if self.is_restored { RESTORED } else { "" });
        short_file::replace(disk, &data_dir.join(LAST_RUN), |_| Ok(line))
    }
}
