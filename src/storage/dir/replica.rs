//! The directory of one replica of a shard, and the notes in it that limit what the replica may do.
//!
//! The replicas of a node's first start are in `shard-NUMBER`, and have the id of the data directory. Each later one has
//! a random id and is in `shard-NUMBER-ID`, so a replica that was lost can never return empty under its old id.

use std::{
    io::{self, IoSlice},
    path::{Path, PathBuf},
};

use super::{DirError, io_error, sync_name};
use crate::{
    StorageError,
    clock::Rng,
    disk::{Access, Disk},
};

const PREFIX: &str = "shard-";
/// The file in a data directory that has only some of the data shards.
const PLACED: &str = "PLACED";
/// The file in a data directory whose logs have all had entries. Releases before 0.1.6 neither write nor read it.
pub(super) const STARTED: &str = "STARTED";
/// The longest text of a note that is read.
const NOTE_BYTES_MAX: usize = 4096;

/// A file in a replica's directory. Unless a variant says otherwise, it counts that it exists, and its text only says why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note {
    /// The replica may have forgotten votes or entries, and never runs again.
    Retired,
    /// The replica is new, and has not yet taken the place of the old one.
    Filling,
    /// A start cut the end off the log, and the replica may have acknowledged that end.
    CutTail,
    /// The replica has voted for a recovery. The text is a term: the replica elects no log that ends before it.
    Recovery,
    /// An operator has truncated the log, and clients may hold the offsets of the removed records.
    Truncated,
}

impl Note {
    pub(super) const ALL: [Self; 5] =
        [Self::Retired, Self::Filling, Self::CutTail, Self::Recovery, Self::Truncated];

    pub(super) fn file_name(self) -> &'static str {
        match self {
            Self::Retired => "RETIRED",
            Self::Filling => "FILLING",
            Self::CutTail => "CUT_TAIL",
            Self::Recovery => "RECOVERY",
            Self::Truncated => "TRUNCATED",
        }
    }
}

/// The directory of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaDir {
    shard: u32,
    id: Option<u64>,
    path: PathBuf,
}

impl ReplicaDir {
    /// The prefix of [`ReplicaDir::incoming`].
    pub const INCOMING: &str = "incoming-";

    /// Names the directory that a shard gets at a node's first start.
    pub fn first(data_dir: &Path, shard: u32) -> Self {
        Self::named(data_dir, shard, None)
    }

    pub(super) fn named(data_dir: &Path, shard: u32, id: Option<u64>) -> Self {
        let suffix = id.map_or_default(|id| format!("-{id:016x}"));
        Self { shard, id, path: data_dir.join(format!("{PREFIX}{shard:010}{suffix}")) }
    }

    /// Returns the replicas in a data directory, by shard.
    ///
    /// # Errors
    /// `Io`.
    pub fn list(disk: &dyn Disk, data_dir: &Path) -> Result<Vec<Self>, DirError> {
        let names = disk.list(data_dir).map_err(|source| io_error("list", data_dir, source))?;
        let parse = |name: &str| {
            let rest = name.strip_prefix(PREFIX)?;
            let (shard, id) = match rest.split_once('-') {
                Some((shard, id)) => (shard, Some(u64::from_str_radix(id, 16).ok()?)),
                None => (rest, None),
            };
            let found = Self::named(data_dir, shard.parse().ok()?, id);
            // Numbers can be written in other ways, and those names are not ours.
            (found.path.file_name()? == name).then_some(found)
        };
        Ok(names.iter().filter_map(|name| parse(name.to_str()?)).collect())
    }

    /// Returns one directory for each shard: that of the replica which has served most recently.
    ///
    /// # Errors
    /// `Io`.
    pub fn list_current(disk: &dyn Disk, data_dir: &Path) -> Result<Vec<Self>, DirError> {
        let mut ranked = Vec::new();
        for dir in Self::list(disk, data_dir)? {
            let (is_retired, is_filling) =
                (dir.has(disk, Note::Retired)?, dir.has(disk, Note::Filling)?);
            ranked.push(((dir.shard, is_retired, is_filling), dir));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.dedup_by_key(|(_, dir)| dir.shard);
        Ok(ranked.into_iter().map(|(_, dir)| dir).collect())
    }

    /// Returns whether a data directory has only some of the data shards, so that a gap is no loss.
    ///
    /// # Errors
    /// `Io`.
    pub fn are_placed(disk: &dyn Disk, data_dir: &Path) -> Result<bool, DirError> {
        let path = data_dir.join(PLACED);
        disk.exists(&path).map_err(|source| io_error("look for", &path, source))
    }

    /// Makes [`ReplicaDir::are_placed`] true, durably.
    ///
    /// # Errors
    /// `Io`.
    pub fn mark_placed(disk: &dyn Disk, data_dir: &Path) -> Result<(), DirError> {
        write_once(disk, &data_dir.join(PLACED), "")
    }

    /// Records durably that every log of a data directory has synced entries, so that an empty log is never taken for a new one.
    ///
    /// # Errors
    /// `Io`.
    pub fn mark_started(disk: &dyn Disk, data_dir: &Path) -> Result<(), DirError> {
        let path = data_dir.join(STARTED);
        if disk.exists(&path).unwrap_or(false) { Ok(()) } else { write_once(disk, &path, "") }
    }

    /// Returns whether an empty log in this directory means that its files were lost.
    ///
    /// # Errors
    /// `Io`.
    pub fn must_have_entries(&self, disk: &dyn Disk) -> Result<bool, DirError> {
        let path = self.path.with_file_name(STARTED);
        Ok(disk.exists(&path).map_err(|source| io_error("look for", &path, source))?
            && !self.has(disk, Note::Filling)?
            && !self.has(disk, Note::Truncated)?)
    }

    /// Returns the error for a log that is empty although it [must have entries](Self::must_have_entries).
    pub fn lost_log(&self) -> StorageError {
        StorageError::Corrupt {
            path: self.path.clone(),
            position: 0,
            expected: "the log of the shard".to_owned(),
            found: "no entries".to_owned(),
        }
    }

    /// Creates the directory of a new replica, with the note [`Note::Filling`].
    ///
    /// # Errors
    /// `Io`.
    pub fn create(
        disk: &dyn Disk,
        data_dir: &Path,
        shard: u32,
        why: &str,
        rng: &mut dyn Rng,
    ) -> Result<Self, DirError> {
        // 0 is no id, and 1 is that of replicas in data directories of the first format.
        let new = Self::named(data_dir, shard, Some(rng.next_u64().max(2)));
        disk.create_dir(&new.path).map_err(|source| io_error("create", &new.path, source))?;
        new.write(disk, Note::Filling, why)?;
        sync_name(disk, &new.path)?;
        Ok(new)
    }

    /// Returns the shard.
    pub fn shard(&self) -> u32 {
        self.shard
    }

    /// Returns the replica's id; `None` if it has that of the data directory.
    pub fn id(&self) -> Option<u64> {
        self.id
    }

    /// Returns the path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns where the replica collects the files of a snapshot that it is sent.
    pub fn incoming(&self) -> PathBuf {
        self.sibling(Self::INCOMING)
    }

    /// Returns a path beside this one that differs in its prefix.
    pub fn sibling(&self, prefix: &str) -> PathBuf {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        self.path.with_file_name(name.replacen(PREFIX, prefix, 1))
    }

    /// Returns whether a note exists.
    ///
    /// # Errors
    /// `Io`.
    pub fn has(&self, disk: &dyn Disk, note: Note) -> Result<bool, DirError> {
        let path = self.path.join(note.file_name());
        disk.exists(&path).map_err(|source| io_error("look for", &path, source))
    }

    /// Returns the text of a note; `None` if there is no such note. A text that cannot be read is empty.
    ///
    /// # Errors
    /// `Io`.
    pub fn read(&self, disk: &dyn Disk, note: Note) -> Result<Option<String>, DirError> {
        let text = || {
            let file = disk.open(&self.path.join(note.file_name()), Access::Read)?;
            let mut bytes = vec![0; NOTE_BYTES_MAX];
            let len = file.read_at(0, &mut bytes)?;
            bytes.truncate(len);
            io::Result::Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        Ok(self.has(disk, note)?.then(|| text().unwrap_or_default()))
    }

    /// Makes a note durable. One that exists keeps its text.
    ///
    /// # Errors
    /// `Io`.
    pub fn write(&self, disk: &dyn Disk, note: Note, why: &str) -> Result<(), DirError> {
        write_once(disk, &self.path.join(note.file_name()), why)
    }

    /// Removes a note durably, if it exists.
    ///
    /// # Errors
    /// `Io`.
    pub fn erase(&self, disk: &dyn Disk, note: Note) -> Result<(), DirError> {
        remove(disk, &self.path.join(note.file_name()))
    }
}

/// Removes a file durably, if it exists.
pub(super) fn remove(disk: &dyn Disk, path: &Path) -> Result<(), DirError> {
    match disk.remove(path) {
        Ok(()) => sync_name(disk, path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) => Err(io_error("remove", path, source)),
    }
}

/// Makes a file durable. One that exists keeps its text.
pub(super) fn write_once(disk: &dyn Disk, path: &Path, why: &str) -> Result<(), DirError> {
    let written = match disk.create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
        // An empty note needs no room on a full disk.
        Ok(file) if why.is_empty() => file.sync_all(),
        Ok(file) => {
            file.write_at(0, &[IoSlice::new(why.as_bytes())]).and_then(|()| file.sync_all())
        }
    };
    written.map_err(|source| io_error("write", path, source))?;
    sync_name(disk, path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        clock::SeededRng,
        disk::sim::{Loss, SimDisk},
    };

    #[test]
    fn a_new_replica_and_its_notes_survive_a_power_cut() {
        let (disk, root) = (SimDisk::new(), Path::new("/"));
        let new = ReplicaDir::create(&disk, root, 3, "why", &mut SeededRng::new(1)).unwrap();
        new.write(&disk, Note::CutTail, "").unwrap();
        let disk = disk.crash_image(Loss::All);
        assert_eq!(ReplicaDir::list(&disk, root).unwrap(), std::slice::from_ref(&new));
        let notes = [Note::Filling, Note::CutTail, Note::Retired];
        let texts = notes.map(|note| new.read(&disk, note).unwrap());
        assert_eq!(texts, [Some("why".to_owned()), Some(String::new()), None]);
        new.erase(&disk, Note::Filling).unwrap();
        assert!(!new.has(&disk.crash_image(Loss::All), Note::Filling).unwrap());
    }

    #[test]
    fn the_old_replica_is_current_until_it_is_retired() {
        let (disk, root) = (SimDisk::new(), Path::new("/"));
        for name in ["shard-0000000001", "shard-1", "shard-0000000002-ff", "shard-0000000001.old"] {
            disk.create_dir(&root.join(name)).unwrap();
        }
        let old = ReplicaDir::first(root, 1);
        let new = ReplicaDir::create(&disk, root, 1, "", &mut SeededRng::new(1)).unwrap();
        assert_eq!(old.incoming(), Path::new("/incoming-0000000001"));
        assert_eq!(ReplicaDir::list_current(&disk, root).unwrap(), std::slice::from_ref(&old));
        old.write(&disk, Note::Retired, "").unwrap();
        assert_eq!(ReplicaDir::list_current(&disk, root).unwrap(), [new]);
    }
}
