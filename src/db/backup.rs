//! Copies a database that is in use to a new directory.

use std::{
    io::IoSlice,
    path::{Path, PathBuf},
};

use prkdb_types::ErrorCode;

use super::{
    DbError, PrkDb, Reply,
    builder::{SHARD, create_parent, open_directory, shard_path},
    engine::refused,
};
use crate::storage::{
    CopyPart, ShardCopy, adopt,
    clock::SystemClock,
    disk::{Disk as _, RealDisk},
};

/// Size of the pieces in which a file is copied.
const PIECE_BYTES: usize = 1 << 20;

impl PrkDb {
    /// Writes a consistent copy of the database to a new directory, while reads and writes continue. Returns the revision
    /// of the copy, which has every write that was acknowledged before the call.
    ///
    /// The copy is a complete database with an id of its own. To restore it, open its directory, or move that in place of
    /// the original one while no program uses either.
    ///
    /// The copy is written to `<path>.partial`, and is renamed when it is complete and synced.
    ///
    /// # Errors
    /// `AlreadyExists` if one of the two paths exists. `Corrupt` if the database is damaged: the copy is verified while it
    /// is read. `Io`, and the errors of [`PrkDb::checkpoint`].
    pub fn backup(&self, path: impl AsRef<Path>) -> Reply<u64> {
        let path: PathBuf = path.as_ref().components().collect();
        let path = std::path::absolute(&path).unwrap_or(path);
        self.beside(move |db| {
            let mut partial = path.clone().into_os_string();
            partial.push(".partial");
            let partial = PathBuf::from(partial);
            if path.symlink_metadata().is_ok() {
                return Err(exists(&path));
            }
            create_parent(&path)?;
            RealDisk.create_dir(&partial).map_err(|error| match error.kind() {
                std::io::ErrorKind::AlreadyExists => exists(&partial),
                _ => DbError::io("create", partial.clone())(error),
            })?;
            let revision = db.write_copy(&partial).and_then(|revision| {
                RealDisk
                    .rename(&partial, &path)
                    .map_err(DbError::io("rename the backup to", path.clone()))?;
                Ok(revision)
            });
            if revision.is_err() {
                // If this fails too, the next backup to this path reports the leftover.
                let _left = RealDisk.remove_dir_all(&partial);
            }
            let parent =
                path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
            let synced = RealDisk.sync_dir(parent).map_err(DbError::io("sync", parent.to_owned()));
            revision.and_then(|revision| synced.map(|()| revision))
        })
    }

    fn write_copy(&self, to: &Path) -> Result<u64, DbError> {
        self.checkpoint().wait()?;
        let copy: ShardCopy = self.shard().copy()?.ok_or(DbError::Closed)?;
        // With the same id, a sink could not tell that a restored database reuses revisions.
        let directory = open_directory(to, &RealDisk, &SystemClock::new())?;
        let ids = (self.directory().identity().cluster_id.0, directory.identity().cluster_id.0);
        let shard = shard_path(to);
        RealDisk.create_dir(&shard).map_err(DbError::io("create", shard.clone()))?;
        for part in &copy.parts {
            let path = shard.join(&part.name);
            write_part(part, &path)?;
            adopt(&RealDisk, &path, SHARD, ids)?;
        }
        if let Some(offset_ms) = self.directory().clock_offset_ms(&RealDisk) {
            let saved = directory.save_clock_offset(&RealDisk, offset_ms);
            saved.map_err(DbError::io("save the clock offset in", to.to_owned()))?;
        }
        for dir in [&shard, to] {
            RealDisk.sync_dir(dir).map_err(DbError::io("sync", dir.to_owned()))?;
        }
        Ok(copy.version.applied.index)
    }
}

fn write_part(part: &CopyPart, path: &Path) -> Result<(), DbError> {
    let failed = |error| DbError::io("write", path.to_owned())(error);
    let file = RealDisk.create(path).map_err(failed)?;
    for position in (0..part.len).step_by(PIECE_BYTES) {
        let piece = part.read(position, PIECE_BYTES)?;
        file.write_at(position, &[IoSlice::new(&piece)]).map_err(failed)?;
    }
    file.sync_all().map_err(failed)
}

fn exists(path: &Path) -> DbError {
    let message = format!(
        "cannot write a backup: {} exists; remove it, or choose another path",
        path.display()
    );
    refused(ErrorCode::AlreadyExists, message)
}
