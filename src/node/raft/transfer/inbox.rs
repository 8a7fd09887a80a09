//! Stores the files of a snapshot until all have arrived.

use std::{
    collections::BTreeSet,
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
};

use prkdb_proto::v1::snapshot_request::{File, Piece};
use prkdb_storage::{
    disk::{Access, Disk, DiskFile},
    room_for_copy,
};

/// The one file whose content changes under its name: it is always sent.
const MANIFEST: &str = "MANIFEST";

/// The files of a snapshot, as far as they have arrived.
#[derive(Debug)]
pub(in crate::raft) struct Inbox {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    files: Vec<Arriving>,
    /// The one that is written to, by its place among them.
    open: Option<(usize, Arc<dyn DiskFile>)>,
}

#[derive(Debug)]
struct Arriving {
    name: String,
    bytes: u64,
    held: u64,
}

/// The size of a snapshot, and how much of it has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Offered {
    pub(crate) bytes: u64,
    pub(crate) held: u64,
}

impl Offered {
    /// Returns the free space that is still needed to install it.
    pub(crate) fn needed_bytes(self, segment_bytes: u64) -> u64 {
        room_for_copy(self.bytes, segment_bytes).saturating_sub(self.held)
    }
}

fn refused(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason.into())
}

/// Returns whether a name stays in its directory, whatever a peer says.
fn is_plain(name: &str) -> bool {
    let is_known = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    !name.starts_with('.') && !name.is_empty() && name.len() <= 100 && name.bytes().all(is_known)
}

impl Inbox {
    /// Opens the directory for an offer. Removes the files of other offers, and keeps the rest.
    ///
    /// # Errors
    /// `InvalidInput` for invalid names, and the errors of the disk.
    pub(in crate::raft) fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        offer: &[File],
    ) -> io::Result<Self> {
        let names: BTreeSet<&str> = offer.iter().map(|file| file.name.as_str()).collect();
        if names.len() != offer.len() || !names.iter().all(|name| is_plain(name)) {
            return Err(refused("the snapshot has invalid file names"));
        }
        match disk.create_dir(&dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        for found in disk.list(&dir)? {
            let is_offered = found.to_str().is_some_and(|name| names.contains(name));
            if !is_offered || found == MANIFEST {
                disk.remove(&dir.join(found))?;
            }
        }
        let mut files = Vec::with_capacity(offer.len());
        for File { name, bytes } in offer {
            let path = dir.join(name);
            let file = match disk.open(&path, Access::Read) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(&path),
                opened => opened,
            }?;
            let mut held = file.len()?;
            if held > *bytes {
                // It was longer in an earlier snapshot of another log of the same name: never ours.
                disk.remove(&path)?;
                disk.create(&path)?;
                held = 0;
            }
            // The list needs its own copy.
            files.push(Arriving { name: name.clone(), bytes: *bytes, held });
        }
        Ok(Self { disk, dir, files, open: None })
    }

    pub(in crate::raft) fn offered(&self) -> Offered {
        let bytes = self.files.iter().map(|file| file.bytes).fold(0, u64::saturating_add);
        Offered { bytes, held: self.files.iter().map(|file| file.held).sum() }
    }

    /// Returns how many bytes of each file are here.
    pub(in crate::raft) fn held(&self) -> Vec<u64> {
        self.files.iter().map(|file| file.held).collect()
    }

    /// Returns the directory.
    pub(in crate::raft) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Appends the next bytes of a file.
    ///
    /// # Errors
    /// `InvalidInput` for anything else, and the errors of the disk.
    pub(in crate::raft) fn write(&mut self, piece: &Piece) -> io::Result<()> {
        let number = piece.file as usize;
        let file = self
            .files
            .get_mut(number)
            .ok_or_else(|| refused("a chunk does not belong to any file"))?;
        let end = piece.position.saturating_add(piece.data.len() as u64);
        if piece.position != file.held || end > file.bytes {
            return Err(refused(format!("a chunk of {} has an unexpected position", file.name)));
        }
        let handle = match &self.open {
            Some((open, handle)) if *open == number => handle,
            _ => {
                let opened = self.disk.open(&self.dir.join(&file.name), Access::ReadWrite)?;
                &self.open.insert((number, opened)).1
            }
        };
        handle.write_at(piece.position, &[IoSlice::new(&piece.data)])?;
        file.held = end;
        Ok(())
    }

    /// Returns whether everything is here.
    pub(in crate::raft) fn is_whole(&self) -> bool {
        self.files.iter().all(|file| file.held == file.bytes)
    }
}

/// Removes the directory with what is in it, if it is there.
///
/// # Errors
/// Errors of the disk.
pub(in crate::raft) fn remove(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    match disk.remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prkdb_storage::disk::RealDisk;

    use super::*;

    fn file(name: &str, bytes: u64) -> File {
        File { name: name.to_owned(), bytes }
    }

    fn piece(file: u32, position: u64, data: &'static str) -> Piece {
        Piece { file, position, data: Bytes::from_static(data.as_bytes()) }
    }

    #[test]
    fn a_transfer_goes_on_where_it_broke_off() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("incoming");
        let offer = [file(MANIFEST, 3), file("a-1.log", 6), file("a-2.log", 4)];
        let mut inbox = Inbox::open(Arc::new(RealDisk), dir.clone(), &offer).unwrap();
        assert_eq!(inbox.held(), [0, 0, 0]);
        inbox.write(&piece(0, 0, "one")).unwrap();
        inbox.write(&piece(1, 0, "abcd")).unwrap();
        assert!(inbox.write(&piece(1, 5, "f")).is_err(), "a gap");
        assert!(inbox.write(&piece(1, 4, "efg")).is_err(), "more than offered");
        drop(inbox);
        // The next snapshot of the same log: a file more, another manifest, one file gone.
        let offer = [file(MANIFEST, 3), file("a-1.log", 6), file("a-3.log", 2)];
        let mut inbox = Inbox::open(Arc::new(RealDisk), dir.clone(), &offer).unwrap();
        assert_eq!(inbox.held(), [0, 4, 0]);
        assert!(!dir.join("a-2.log").exists());
        for next in [piece(0, 0, "two"), piece(1, 4, "ef"), piece(2, 0, "hi")] {
            assert!(!inbox.is_whole());
            inbox.write(&next).unwrap();
        }
        assert!(inbox.is_whole());
        assert_eq!(std::fs::read(dir.join("a-1.log")).unwrap(), b"abcdef");
        remove(&RealDisk, &dir).unwrap();
        remove(&RealDisk, &dir).unwrap();
        assert!(!dir.exists());
    }

    #[test]
    fn names_lead_nowhere_else() {
        let home = tempfile::tempdir().unwrap();
        for name in ["../up", "/etc/x", "", ".hidden", "a b", "a/b"] {
            let opened =
                Inbox::open(Arc::new(RealDisk), home.path().join("incoming"), &[file(name, 1)]);
            assert_eq!(opened.unwrap_err().kind(), io::ErrorKind::InvalidInput, "{name}");
        }
        let twice = [file("a", 1), file("a", 1)];
        assert!(Inbox::open(Arc::new(RealDisk), home.path().join("incoming"), &twice).is_err());
    }

    #[test]
    fn a_snapshot_needs_room_for_one_copy_less_what_has_arrived() {
        let home = tempfile::tempdir().unwrap();
        let open = |offer: &[File]| {
            Inbox::open(Arc::new(RealDisk), home.path().join("incoming"), offer).unwrap()
        };
        let mut inbox = open(&[file("a", 60 << 30), file("b", 40 << 30)]);
        let needed = inbox.offered().needed_bytes(256 << 20);
        assert!((100 << 30..107 << 30).contains(&needed), "{needed}");
        inbox.write(&piece(0, 0, "abcd")).unwrap();
        assert_eq!(inbox.offered().needed_bytes(256 << 20), needed - 4);
        let huge = open(&[file("c", u64::MAX), file("d", u64::MAX)]);
        assert_eq!(huge.offered().needed_bytes(u64::MAX), u64::MAX);
    }
}
