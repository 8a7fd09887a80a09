//! The file `BIRTH`, which shows whether the files of a data directory were copied.
//!
//! It contains its own birth time, which no program can set. The file of a copy therefore has another birth time than it
//! contains. Each start replaces the file, so that a copy is also recognised if it was written over the original files.

use std::{io, path::Path};

use super::{DataDir, replica::remove, short_file};
use crate::disk::Disk;

/// The file's name.
pub const BIRTH: &str = "BIRTH";

impl DataDir {
    /// Returns whether a directory is a copy, or was marked as one with an empty file. Without a birth time, it is not.
    pub fn is_copy(disk: &dyn Disk, data_dir: &Path) -> bool {
        let path = data_dir.join(BIRTH);
        let Ok(line) = short_file::read(disk, &path) else { return false };
        let births = line.parse().ok().zip(disk.birth(&path).ok().flatten());
        line.is_empty() || births.is_some_and(|(stored, actual): (u128, u128)| stored != actual)
    }

    /// Records that the present files are the original ones.
    ///
    /// # Errors
    /// Errors of the disk. A full disk prevents only the detection of a later copy.
    pub fn mark_original(&self, disk: &dyn Disk) -> io::Result<()> {
        let path = self.path().join(BIRTH);
        let has_births = disk.birth(self.path())?.is_some();
        if !has_births || Self::is_copy(disk, self.path()) {
            remove(disk, &path).map_err(io::Error::other)?;
        }
        if !has_births {
            return Ok(());
        }
        short_file::replace(disk, &path, |new| {
            Ok(disk.birth(new)?.ok_or(io::ErrorKind::Unsupported)?.to_string())
        })
    }
}
