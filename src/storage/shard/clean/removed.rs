//! Records how far compaction has removed the tombstones of each partition, so that a reader who has missed one can be told.
//!
//! The offsets are in a file of their own, which version 0.1.9 ignores. They are lower bounds: cleaning by that version
//! does not raise them, and a copy of the shard does not have them.

use std::{
    collections::BTreeMap,
    io::{self, IoSlice},
};

use prkdb_types::crc32c;

use super::Shard;
use crate::{StorageError, disk::Access, log::Home};

const FILE: &str = "removed-tombstones";
const FILE_NEW: &str = "removed-tombstones.new";
/// The bytes of a partition's number and its offset.
const ENTRY_BYTES: usize = 12;
/// A larger file is damaged.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// By partition, the offset after the last tombstone that was removed.
#[derive(Debug, Default)]
pub(super) struct RemovedTombstones(BTreeMap<u32, u64>);

impl RemovedTombstones {
    pub(super) fn add(&mut self, partition: u32, offset: u64) {
        let end = self.0.entry(partition).or_default();
        *end = (offset + 1).max(*end);
    }

    /// Reads the file. A damaged file counts as empty, because no record depends on it.
    fn read(home: &Home) -> io::Result<Self> {
        let file = match home.disk.open(&home.dir.join(FILE), Access::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            opened => opened?,
        };
        let mut bytes =
            vec![0; usize::try_from(file.len()?.min(FILE_BYTES_MAX)).unwrap_or_default()];
        file.read_at(0, &mut bytes)?;
        let content = bytes
            .split_last_chunk()
            .filter(|(content, sum)| crc32c(content) == u32::from_be_bytes(**sum));
        let (entries, _) =
            content.map_or(&[][..], |(content, _)| content).as_chunks::<ENTRY_BYTES>();
        let entry = |[a, b, c, d, end @ ..]: &[u8; ENTRY_BYTES]| {
            (u32::from_be_bytes([*a, *b, *c, *d]), u64::from_be_bytes(*end))
        };
        Ok(Self(entries.iter().map(entry).collect()))
    }

    /// Adds the offsets to the file, and forgets the partitions that `is_hosted` refuses. Call it before the tombstones are gone.
    pub(super) fn store(
        &self,
        home: &Home,
        is_hosted: impl Fn(u32) -> bool,
    ) -> Result<(), StorageError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let (path, temporary) = (home.dir.join(FILE), home.dir.join(FILE_NEW));
        let write = || {
            let mut all = Self::read(home)?;
            self.0.iter().for_each(|(partition, end)| all.add(*partition, end - 1));
            let mut bytes = Vec::new();
            for (partition, end) in all.0.into_iter().filter(|(partition, _)| is_hosted(*partition))
            {
                bytes.extend(partition.to_be_bytes());
                bytes.extend(end.to_be_bytes());
            }
            bytes.extend(crc32c(&bytes).to_be_bytes());
            if home.disk.exists(&temporary)? {
                home.disk.remove(&temporary)?;
            }
            let file = home.disk.create(&temporary)?;
            file.write_at(0, &[IoSlice::new(&bytes)])?;
            file.sync_all()?;
            home.disk.rename(&temporary, &path)?;
            home.disk.sync_dir(&home.dir)
        };
        write().map_err(StorageError::io("write", &path))
    }
}

impl Shard {
    /// Returns the offset after the last tombstone that this replica has removed from a partition; 0 if none is known. It
    /// reads a small file.
    pub fn removed_tombstones_end(&self, partition: u32) -> u64 {
        let removed = RemovedTombstones::read(&self.home()).unwrap_or_default();
        removed.0.get(&partition).copied().unwrap_or(0)
    }
}
