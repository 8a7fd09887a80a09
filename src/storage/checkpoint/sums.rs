//! The checksums of the records in a checkpoint's key indexes: four bytes for each key, in the order of the checkpoint.
//!
//! They have a file of their own, which version 0.1.9 ignores. It is not verified, because a record whose checksum is
//! missing or wrong is verified through its batch.

use std::{
    io::{self, IoSlice},
    ops::Bound,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::manifest::remove_if_there;
use crate::{
    disk::{Access, Disk, DiskFile},
    kv::tree::Root,
    log::RecordSum,
};

const EXTENSION: &str = "sums";
/// The file is written and read in pieces of this size.
const PIECE_BYTES: usize = 64 << 10;

/// Returns the path of the file that belongs to a checkpoint.
pub(super) fn path_of(checkpoint: &Path) -> PathBuf {
    checkpoint.with_extension(EXTENSION)
}

/// Returns whether a path is that of such a file.
pub(super) fn is_sums(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == EXTENSION)
}

/// Writes the file of a checkpoint, if an index is too large for the processor's cache, and `room_bytes` stay free.
pub(super) fn write<'a>(
    disk: &dyn Disk,
    (dir, checkpoint): (&Path, &Path),
    roots: impl Iterator<Item = &'a Root> + Clone,
    room_bytes: u64,
) -> io::Result<()> {
    let bytes: u64 = roots.clone().map(|root| (root.len() * size_of::<RecordSum>()) as u64).sum();
    if !roots.clone().any(Root::is_large) || disk.space(dir)?.free < room_bytes + bytes {
        return Ok(());
    }
    let path = path_of(checkpoint);
    remove_if_there(disk, &path)?;
    let (file, mut position) = (disk.create(&path)?, 0);
    let (mut piece, mut key) = (Vec::with_capacity(PIECE_BYTES), Vec::new());
    for root in roots {
        let mut leaves = root.range(Bound::Unbounded, Bound::Unbounded);
        while let Some(leaf) = leaves.next_into(&mut key) {
            piece.extend(leaf.sum.0.to_le_bytes());
            if piece.len() == PIECE_BYTES {
                file.write_at(position, &[IoSlice::new(&piece)])?;
                position += PIECE_BYTES as u64;
                piece.clear();
            }
        }
    }
    file.write_at(position, &[IoSlice::new(&piece)])?;
    file.sync_all()
}

/// Reads the checksums in order.
#[derive(Debug, Default)]
pub(super) struct Sums {
    /// `None` after the end, or after an error.
    file: Option<Arc<dyn DiskFile>>,
    position: u64,
    piece: std::vec::IntoIter<RecordSum>,
}

impl Sums {
    pub(super) fn open(disk: &dyn Disk, checkpoint: &Path) -> Self {
        Self { file: disk.open(&path_of(checkpoint), Access::Read).ok(), ..Self::default() }
    }

    /// Returns the checksum of the next key, which may be [`RecordSum::NONE`].
    pub(super) fn take(&mut self) -> RecordSum {
        if self.piece.len() == 0
            && let Some(file) = self.file.take()
        {
            let mut bytes = vec![0; PIECE_BYTES];
            let len = file.read_at(self.position, &mut bytes).unwrap_or(0);
            bytes.truncate(len);
            self.position += PIECE_BYTES as u64;
            self.file = (bytes.len() == PIECE_BYTES).then_some(file);
            let sums = bytes.as_chunks().0.iter().map(|it| RecordSum(u32::from_le_bytes(*it)));
            self.piece = sums.collect::<Vec<_>>().into_iter();
        }
        self.piece.next().unwrap_or(RecordSum::NONE)
    }
}
