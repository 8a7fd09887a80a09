//! The hidden directory in which a restore works. The restore holds a lock in it, so that a later restore can tell the files
//! of a killed restore from those of a running one, and remove them.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use prkdb_storage::dir::IDENTITY;

pub(super) const PREFIX: &str = ".prkdb-restore-";
const LOCK: &str = "IN-USE";
/// The data directory that is being built.
const DATA: &str = "data";
/// Lists the names that are being moved from the data directory into the parent of the scratch directory.
const MOVING: &str = "MOVING";
/// Another thread may still write while the directory is removed, and another restore may remove a new directory before it
/// is locked. Both are tried so many times.
const ATTEMPTS_MAX: usize = 100;
const REMOVAL_PAUSE: Duration = Duration::from_millis(20);

/// Dropping it removes the directory.
#[derive(Debug)]
pub(super) struct Scratch {
    path: PathBuf,
    _lock: File,
}

impl Scratch {
    /// Creates a directory in `parent`, after removing the abandoned ones there.
    pub(super) fn create(parent: &Path) -> io::Result<Self> {
        remove_abandoned(parent);
        for _ in 0..ATTEMPTS_MAX {
            let path = tempfile::Builder::new().prefix(PREFIX).tempdir_in(parent)?.keep();
            if let Some(scratch) = Self::lock(path)? {
                return Ok(scratch);
            }
        }
        Err(io::Error::other("other restores keep removing the new directory"))
    }

    /// Returns `None` if another process has the directory, or has removed it.
    fn lock(path: PathBuf) -> io::Result<Option<Self>> {
        let lock_path = path.join(LOCK);
        let file = match File::options().append(true).create(true).open(&lock_path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        match file.try_lock() {
            Ok(()) => Ok(lock_path.exists().then(|| Self { path, _lock: file })),
            Err(fs::TryLockError::WouldBlock) => Ok(None),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn data(&self) -> PathBuf {
        self.path.join(DATA)
    }

    /// Records names before they are moved into the parent, so that they are removed there if the move is not completed.
    pub(super) fn note_moving(&self, names: &[String]) -> io::Result<()> {
        let path = self.path.join(MOVING);
        fs::write(&path, names.join("\n"))?;
        File::open(path)?.sync_all()?;
        File::open(&self.path)?.sync_all()
    }

    /// Removes the names of an incomplete move from the parent. The identity file is moved last.
    fn undo_move(&self) -> io::Result<()> {
        let (list, data) = (self.path.join(MOVING), self.data());
        let (Ok(names), Some(parent)) = (fs::read_to_string(&list), self.path.parent()) else {
            return Ok(());
        };
        if data.join(IDENTITY).exists() && !parent.join(IDENTITY).exists() {
            let is_plain =
                |name: &&str| !name.is_empty() && !name.contains('/') && !name.starts_with('.');
            for name in names.lines().filter(is_plain).filter(|name| !data.join(name).exists()) {
                match fs::rename(parent.join(name), data.join(name)) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    moved => moved?,
                }
            }
        }
        fs::remove_file(list)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if self.undo_move().is_err() {
            // The next restore tries again.
            return;
        }
        for _ in 0..ATTEMPTS_MAX {
            match fs::remove_dir_all(&self.path) {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {
                    std::thread::sleep(REMOVAL_PAUSE);
                }
                _ => return,
            }
        }
    }
}

/// Removes the directories that killed restores of this user have left in `parent`.
pub(super) fn remove_abandoned(parent: &Path) {
    let user = rustix::process::geteuid().as_raw();
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == user);
        if is_ours {
            drop(Scratch::lock(entry.path()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_directory_is_removed_with_its_moved_files_and_a_locked_one_is_kept() {
        let parent = tempfile::tempdir().unwrap();
        let running = Scratch::create(parent.path()).unwrap();
        let killed = parent.path().join(format!("{PREFIX}killed"));
        fs::create_dir_all(killed.join(DATA).join("second")).unwrap();
        fs::write(killed.join(DATA).join(IDENTITY), "").unwrap();
        fs::write(killed.join(MOVING), format!("first\nsecond\n{IDENTITY}")).unwrap();
        fs::create_dir(parent.path().join("first")).unwrap();
        remove_abandoned(parent.path());
        let left: Vec<_> =
            fs::read_dir(parent.path()).unwrap().map(|it| it.unwrap().path()).collect();
        assert_eq!(left, [running.path()]);
    }
}
