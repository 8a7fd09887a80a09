//! The disk as storage sees it: files that are written at a position and synced by name.
//!
//! Everything the engine does to a file goes through [`Disk`] and [`DiskFile`]. [`RealDisk`] is a
//! directory of the operating system; the simulated disk loses unsynced data and fails on demand.
//! Both keep the same contract:
//!
//! - What a file *contains* is durable after [`DiskFile::sync_data`]; that it has a *name* is durable
//!   after [`Disk::sync_dir`] of its directory. Neither implies the other.
//! - A write either completes or fails. After a failed write, any part may have been written; after
//!   a failed sync, any part may be durable. Neither is ever retried.
//! - A handle stays valid when its file is renamed or removed.

mod pooled;
mod read_only;
mod real;
#[doc(hidden)]
pub mod sim;

use std::{
    ffi::OsString,
    fmt::Debug,
    fs::File,
    io::{self, IoSlice},
    path::Path,
    sync::{Arc, Weak},
};

use bytes::Bytes;

pub use pooled::FilePool;
pub use read_only::ReadOnlyDisk;
pub use real::{RealDisk, is_disk_full, is_out_of_files, raise_files};

/// The access mode of a file handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reading only.
    Read,
    /// Reading, writing and syncing.
    ReadWrite,
}

/// The users that had access to a directory before [`Disk::make_private`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privacy {
    /// Its owner alone.
    WasPrivate,
    /// Its group or others too; not any more.
    Tightened,
    /// Its group or others too, and only its owner may change that.
    Shared,
}

/// The room of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The size of the file system.
    pub total: u64,
    /// The space available to an unprivileged process.
    pub free: u64,
}

/// Directories and names.
///
/// Every method returns the operating system's error unchanged; the caller knows the path and adds
/// it. A missing file or directory is [`io::ErrorKind::NotFound`].
pub trait Disk: Send + Sync + Debug {
    /// Creates one directory with mode 0700. Its name is durable after `sync_dir` of its parent.
    ///
    /// # Errors
    /// `AlreadyExists` if the name is taken; `NotFound` if the parent is missing.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Returns the names in a directory, sorted by their bytes, without `.` and `..`.
    ///
    /// # Errors
    /// `NotFound` or `NotADirectory`.
    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>>;

    /// Creates a file with mode 0600 and opens it for reading and writing. A symbolic link is not
    /// followed. Its name is durable after `sync_dir` of its directory.
    ///
    /// # Errors
    /// `AlreadyExists` if the name is taken.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file. A symbolic link is not followed.
    ///
    /// # Errors
    /// `NotFound` if there is none.
    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>>;

    /// Gives a file another name, replacing the file that had it, in one step. Durable after
    /// `sync_dir` of the directory.
    ///
    /// # Errors
    /// `NotFound` if `from` does not exist.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file's name. Durable after `sync_dir` of its directory.
    ///
    /// # Errors
    /// `NotFound` if there is none.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory with everything in it. Durable after `sync_dir` of its parent.
    ///
    /// # Errors
    /// `NotFound` if there is none. After another error, a part may be gone.
    fn remove_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Returns whether a file, directory or link of this name exists.
    ///
    /// # Errors
    /// Any failure but a missing name.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Takes all rights to a directory from its group and from others.
    ///
    /// # Errors
    /// `PermissionDenied` if it belongs to another user.
    fn make_private(&self, dir: &Path) -> io::Result<Privacy>;

    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// The system's error; the names are then of unknown durability.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns the size and the free space of the file system that holds the directory.
    ///
    /// # Errors
    /// The system's error.
    fn space(&self, dir: &Path) -> io::Result<Space>;

    /// Returns when a file or directory was created, in nanoseconds. `None` unless the file system is known to keep that time
    /// for as long as the file exists.
    ///
    /// # Errors
    /// The system's error.
    fn birth(&self, _path: &Path) -> io::Result<Option<u128>> {
        Ok(None)
    }
}

/// One open file. Positions and lengths are bytes from its start.
#[expect(clippy::len_without_is_empty, reason = "the length is a system call; nobody asks for 0")]
pub trait DiskFile: Send + Sync + Debug {
    /// Writes all slices, end to end, at a position. Not durable before a sync.
    ///
    /// # Errors
    /// `WriteZero` if the disk takes nothing more; on any error an unknown part was written. A full
    /// disk or quota is recognised by [`is_disk_full`].
    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()>;

    /// Reads until `into` is full or the file ends, and returns how many bytes were read.
    ///
    /// # Errors
    /// The system's error; `into` then has unknown content.
    fn read_at(&self, position: u64, into: &mut [u8]) -> io::Result<usize>;

    /// Returns the length.
    ///
    /// # Errors
    /// The system's error.
    fn len(&self) -> io::Result<u64>;

    /// Cuts the file to a length, or extends it with zeros that have no blocks.
    ///
    /// # Errors
    /// The system's error.
    fn truncate(&self, len: u64) -> io::Result<()>;

    /// Allocates blocks for `len` bytes from `from`, extending the file if it is shorter: writing there later cannot
    /// meet a full disk. Bytes that were written keep their content.
    ///
    /// # Errors
    /// A full disk or quota is recognised by [`is_disk_full`].
    fn allocate(&self, from: u64, len: u64) -> io::Result<()>;

    /// Makes content and length durable (`fdatasync`).
    ///
    /// # Errors
    /// The system's error; data written since the last sync may then be lost, and a second sync that succeeds proves
    /// nothing.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes content, length and attributes durable (`fsync`).
    ///
    /// # Errors
    /// As [`DiskFile::sync_data`].
    fn sync_all(&self) -> io::Result<()>;

    /// Announces that bytes will be read soon, so that the disk may fetch them meanwhile. Only a hint.
    fn will_need(&self, position: u64, len: u64);

    /// Returns the file to map into memory; `None` if there is no file of the operating system.
    fn map_source(&self) -> Option<Arc<File>>;

    /// Maps the first `len` bytes, which never change again. Without a map, the caller reads them.
    fn map(&self, len: u64) -> Option<Bytes> {
        crate::log::map_sealed(&*self.map_source()?, len).ok()
    }

    /// Announces that no write through this handle waits for a sync. Until its next write, the disk may close the file
    /// between two uses, and then releases `views`.
    fn rest(&self, _views: Option<Weak<dyn FileViews>>) {}
}

/// The memory that the owner of a file keeps only while the file is open.
pub trait FileViews: Send + Sync + Debug {
    /// Returns whether they were used since the last call.
    fn take_used(&self) -> bool;

    /// Frees them. The owner makes them again when it needs them.
    fn release(&self);
}
