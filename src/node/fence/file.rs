//! The files of the fence in a data directory. `FENCE` has the message, and then its checksum. The empty file `FENCED` says
//! that a recovery has declared this node lost.

use std::{
    io::{self, IoSlice},
    path::Path,
};

use prkdb_proto::v1::Fence;
use prkdb_storage::disk::{Access, Disk};
use prkdb_types::{ErrorCode, crc::crc32c};
use prost::Message as _;

use crate::NodeError;

const NAME: &str = "FENCE";
const FENCED_NAME: &str = "FENCED";
const TEMPORARY_NAME: &str = "FENCE.tmp";
/// So much of the file is read: enough for thousands of nodes.
const BYTES_MAX: u64 = 1 << 20;

/// Returns the fence of a directory; an empty one if it has none.
pub(super) fn read(disk: &dyn Disk, data_dir: &Path) -> Result<Fence, NodeError> {
    let path = data_dir.join(NAME);
    let read = disk.open(&path, Access::Read).and_then(|file| {
        let mut bytes = vec![0; usize::try_from(file.len()?.min(BYTES_MAX)).unwrap_or(0)];
        file.read_at(0, &mut bytes).map(|_| bytes)
    });
    let bytes = match read {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Fence::default()),
        Err(source) => return Err(NodeError::Io { action: "read", path, source }),
    };
    let sound = bytes
        .split_last_chunk()
        .filter(|(message, sum)| crc32c(message) == u32::from_le_bytes(**sum));
    let fence = sound.and_then(|(message, _)| Fence::decode(message).ok());
    fence.filter(|fence| fence.number > 0).ok_or_else(|| NodeError::Cluster {
        code: ErrorCode::Corrupt,
        reason: format!("{} is damaged", path.display()),
        hint:
            "copy that file from another node of the cluster, or let the cluster rebuild this node from an empty data directory. A single node can start without the file, if all lost nodes stay switched off"
                .to_owned(),
    })
}

/// Replaces the fence of a directory. After a crash it has the old or the new one.
pub(super) fn write(disk: &dyn Disk, data_dir: &Path, fence: &Fence) -> Result<(), NodeError> {
    let (path, temporary) = (data_dir.join(NAME), data_dir.join(TEMPORARY_NAME));
    let message = fence.encode_to_vec();
    let _left_by_a_crash = disk.remove(&temporary);
    let written = disk.create(&temporary).and_then(|file| {
        file.write_at(0, &[IoSlice::new(&message), IoSlice::new(&crc32c(&message).to_le_bytes())])?;
        file.sync_all()?;
        disk.rename(&temporary, &path)?;
        disk.sync_dir(data_dir)
    });
    written.map_err(|source| NodeError::Io { action: "write", path, source })
}

/// Returns whether the directory is that of a node which was declared lost.
pub(super) fn is_fenced(disk: &dyn Disk, data_dir: &Path) -> Result<bool, NodeError> {
    let path = data_dir.join(FENCED_NAME);
    disk.exists(&path).map_err(NodeError::io("look for", &path))
}

/// Makes [`is_fenced`] true, durably. The file is empty, so a full disk has room for it.
pub(super) fn mark_fenced(disk: &dyn Disk, data_dir: &Path) -> Result<(), NodeError> {
    let path = data_dir.join(FENCED_NAME);
    let created = disk.create(&path).and_then(|file| file.sync_all());
    created.and_then(|()| disk.sync_dir(data_dir)).map_err(NodeError::io("write", &path))
}

#[cfg(test)]
mod tests {
    use prkdb_storage::disk::sim::{Loss, SimDisk};

    use super::*;

    #[test]
    fn a_directory_stays_fenced_after_a_power_cut() {
        let (disk, root) = (SimDisk::new(), Path::new("/"));
        assert!(!is_fenced(&disk, root).unwrap());
        mark_fenced(&disk, root).unwrap();
        assert!(is_fenced(&disk.crash_image(Loss::All), root).unwrap());
    }

    #[test]
    fn a_fence_survives_a_power_cut_and_damage_is_not_taken_for_none() {
        let (disk, root) = (SimDisk::new(), Path::new("/"));
        assert_eq!(read(&disk, root).unwrap().number, 0);
        disk.create(&root.join(TEMPORARY_NAME)).unwrap();
        for number in [1, 2] {
            write(&disk, root, &Fence { number, ..Fence::default() }).unwrap();
            assert_eq!(read(&disk.crash_image(Loss::All), root).unwrap().number, number);
        }
        for damaged in [&[][..], &[0; 4], &[8, 2, 0, 0, 0, 0]] {
            disk.remove(&root.join(NAME)).unwrap();
            disk.create(&root.join(NAME)).unwrap().write_at(0, &[IoSlice::new(damaged)]).unwrap();
            assert_eq!(read(&disk, root).unwrap_err().code(), ErrorCode::Corrupt);
        }
    }
}
