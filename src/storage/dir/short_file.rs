//! Reads and replaces the files of a data directory that have one short line.

use std::{
    io::{self, IoSlice},
    path::Path,
};

use super::sync_name;
use crate::disk::{Access, Disk};

/// So much of a file is read.
const BYTES_MAX: usize = 64;

/// Returns the line of a file, without its line break.
pub(super) fn read(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    let mut line = vec![0; BYTES_MAX];
    let len = disk.open(path, Access::Read)?.read_at(0, &mut line)?;
    line.truncate(len);
    Ok(String::from_utf8_lossy(&line).trim().to_owned())
}

/// Replaces a file durably. After a failure or a crash, the name has the old or the new file. `line` gets the temporary path
/// of the new file.
pub(super) fn replace(
    disk: &dyn Disk,
    path: &Path,
    line: impl FnOnce(&Path) -> io::Result<String>,
) -> io::Result<()> {
    let temporary = path.with_added_extension("tmp");
    let _left_by_a_crash = disk.remove(&temporary);
    let file = disk.create(&temporary)?;
    file.write_at(0, &[IoSlice::new(format!("{}\n", line(&temporary)?).as_bytes())])?;
    file.sync_all()?;
    disk.rename(&temporary, path)?;
    sync_name(disk, path).map_err(io::Error::other)
}
