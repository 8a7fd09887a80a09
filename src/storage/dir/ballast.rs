//! The ballast: a file that reserves space for a full disk. All shards of a directory share it.
//!
//! It is released for writes that were admitted before the disk filled up, and lent to work that frees space but
//! needs some first.

use std::{
    io,
    sync::{MutexGuard, PoisonError},
};

use super::{DataDir, DirError, error::io_error, sync_name};
use crate::disk::{Access, Disk};

/// The name of the file that reserves space for a full disk.
pub const BALLAST: &str = "BALLAST";

/// The reserved space: enough for the votes and control entries of many hours.
pub const BALLAST_BYTES: u64 = 64 << 20;

/// Where the ballast's space is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ballast {
    /// In the file, if the directory has one.
    Kept,
    /// There was no room for it at the start.
    Lacking,
    /// Work that frees space is using it.
    Lent,
    /// It was used, and has not come back.
    Released,
}

impl DataDir {
    fn ballast(&self) -> MutexGuard<'_, Ballast> {
        // A panic ends the process.
        self.ballast.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates the ballast at a start if it is missing, and records a failure to do so.
    ///
    /// # Errors
    /// As [`DataDir::ensure_ballast`].
    pub fn begin_ballast(&self, disk: &dyn Disk) -> Result<(), DirError> {
        self.ensure_ballast(disk).inspect_err(|_| *self.ballast() = Ballast::Lacking)
    }

    /// Returns whether there was no room for the ballast at the start, and it is not there yet.
    pub fn lacks_ballast(&self) -> bool {
        *self.ballast() == Ballast::Lacking
    }

    /// Returns whether the ballast is released or lent: new writes must not take its space.
    pub fn uses_ballast(&self) -> bool {
        matches!(*self.ballast(), Ballast::Lent | Ballast::Released)
    }

    /// Returns whether the ballast's space can take a small write. Half of it stays for votes and for work that frees space.
    pub(crate) fn has_spare_ballast(&self, disk: &dyn Disk) -> bool {
        // The lock keeps the ballast from coming back while the free space is read.
        let state = self.ballast();
        match *state {
            Ballast::Kept => true,
            Ballast::Lacking => false,
            Ballast::Lent | Ballast::Released => {
                self.free_bytes(disk).is_ok_and(|free| free >= BALLAST_BYTES / 2)
            }
        }
    }

    /// Makes sure that the ballast is there, with blocks, and durable.
    ///
    /// # Errors
    /// `Io`. [`is_disk_full`](crate::disk::is_disk_full) holds for its source if there is no room, and while the
    /// ballast is lent.
    pub fn ensure_ballast(&self, disk: &dyn Disk) -> Result<(), DirError> {
        let mut state = self.ballast();
        let path = self.path.join(BALLAST);
        let failed = |source| io_error("allocate", &path, source);
        let is_hopeless = match *state {
            Ballast::Kept => false,
            Ballast::Lent => true,
            // An allocation that fails takes all free space for a moment, also from work that would fit.
            Ballast::Lacking | Ballast::Released => self.free_bytes(disk)? < BALLAST_BYTES,
        };
        if is_hopeless {
            return Err(failed(io::ErrorKind::StorageFull.into()));
        }
        let file = match disk.create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                disk.open(&path, Access::ReadWrite)
            }
            created => created,
        }
        .map_err(failed)?;
        // Even if the file has its full length: its blocks may not be synced.
        if let Err(source) = file.allocate(0, BALLAST_BYTES).and_then(|()| file.sync_all()) {
            // A partial ballast is useless, and takes scarce space.
            let _removed = disk.remove(&path);
            return Err(failed(source));
        }
        *state = Ballast::Kept;
        drop(state);
        sync_name(disk, &path)
    }

    /// Removes the ballast, for writes that were admitted before the disk filled up.
    ///
    /// # Errors
    /// `Io`.
    pub fn release_ballast(&self, disk: &dyn Disk) -> Result<(), DirError> {
        let mut state = self.ballast();
        if *state != Ballast::Lent {
            *state = Ballast::Released;
        }
        self.remove_ballast(disk).map(drop)
    }

    /// Removes the ballast if `needed_bytes` are free only without it, and returns whether it did. Nobody can restore
    /// it until [`DataDir::end_ballast_loan`].
    ///
    /// # Errors
    /// `Io`.
    pub fn lend_ballast(&self, disk: &dyn Disk, needed_bytes: u64) -> Result<bool, DirError> {
        let mut state = self.ballast();
        let lacking_bytes = needed_bytes.saturating_sub(self.free_bytes(disk)?);
        if *state != Ballast::Kept || !(1..=BALLAST_BYTES).contains(&lacking_bytes) {
            return Ok(false);
        }
        let removed = self.remove_ballast(disk).inspect_err(|_| *state = Ballast::Released)?;
        if removed {
            *state = Ballast::Lent;
        }
        Ok(removed)
    }

    /// Allows [`DataDir::ensure_ballast`] to restore a ballast that was lent.
    pub fn end_ballast_loan(&self) {
        *self.ballast() = Ballast::Released;
    }

    /// Removes the ballast if the disk has less free space than its size: opening a log may need some.
    ///
    /// # Errors
    /// `Io`.
    pub fn make_room(&self, disk: &dyn Disk) -> Result<(), DirError> {
        if self.free_bytes(disk)? < BALLAST_BYTES {
            self.remove_ballast(disk)?;
        }
        Ok(())
    }

    fn free_bytes(&self, disk: &dyn Disk) -> Result<u64, DirError> {
        let space = disk.space(&self.path).map(|space| space.free);
        space.map_err(|source| io_error("check the free space of", &self.path, source))
    }

    /// Removes the file, and returns whether it was there.
    fn remove_ballast(&self, disk: &dyn Disk) -> Result<bool, DirError> {
        let path = self.path.join(BALLAST);
        match disk.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(source) => Err(io_error("remove", &path, source)),
            Ok(()) => {
                let synced = disk.sync_dir(&self.path).map(|()| true);
                synced.map_err(|source| io_error("sync", &self.path, source))
            }
        }
    }
}
