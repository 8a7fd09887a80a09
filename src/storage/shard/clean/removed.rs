//! Records how far compaction has removed the tombstones of each partition, so that a reader who has missed one can be told.
//!
//! The offsets are in a file of their own, which version 0.1.9 ignores. They are lower bounds: cleaning by that version
//! does not raise them, and a copy of the shard does not have them.

use std::{
    collections::BTreeMap,
    io::{self, IoSlice},
    sync::{MutexGuard, PoisonError},
};

use bytes::{Buf as _, BufMut as _};
use prkdb_types::crc32c;

use super::Shard;
use crate::{StorageError, disk::Access, kv::compaction::reader_age_max_ms, log::Home};

const FILE: &str = "removed-tombstones";
const FILE_NEW: &str = "removed-tombstones.new";
/// The first byte of the file.
const FORMAT: u8 = 1;
/// The bytes of a partition's number and its [`Removal`].
const ENTRY_BYTES: usize = 28;
/// A larger file is damaged.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The last removal of tombstones from a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removal {
    /// The offset after the last tombstone that was removed; 0 if none is known.
    pub end: u64,
    /// The log's time at the removal.
    pub(super) time_ms: i64,
    /// The tombstone retention at that time.
    pub(super) retention_ms: u64,
}

impl Removal {
    /// Returns the latest time at which a reader before [`Self::end`] may have stopped with a deleted value.
    ///
    /// A reader that stopped after the removal, or less than a retention ago, may have begun when the value was already gone.
    pub fn stale_until_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub_unsigned(reader_age_max_ms(self.retention_ms)).min(self.time_ms)
    }

    fn entry(bytes: &[u8; ENTRY_BYTES]) -> (u32, Self) {
        let mut bytes = bytes.as_slice();
        let (partition, end) = (bytes.get_u32(), bytes.get_u64());
        (partition, Self { end, time_ms: bytes.get_i64(), retention_ms: bytes.get_u64() })
    }
}

/// The last removal of each partition.
#[derive(Debug, Default)]
pub(in crate::shard) struct RemovedTombstones(BTreeMap<u32, Removal>);

impl RemovedTombstones {
    pub(super) fn add(&mut self, partition: u32, removal: Removal) {
        let known = self.0.entry(partition).or_default();
        *known = Removal { end: removal.end.max(known.end), ..removal };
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
        let entries = content.and_then(|(content, _)| content.strip_prefix(&[FORMAT]));
        Ok(Self(entries.unwrap_or_default().as_chunks().0.iter().map(Removal::entry).collect()))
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
            self.0.iter().for_each(|(partition, removal)| all.add(*partition, *removal));
            all.0.retain(|partition, _| is_hosted(*partition));
            let mut bytes = vec![FORMAT];
            for (partition, removal) in all.0 {
                bytes.put_u32(partition);
                bytes.put_u64(removal.end);
                bytes.put_i64(removal.time_ms);
                bytes.put_u64(removal.retention_ms);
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
    /// Returns the last removal of tombstones from a partition on this replica. The first call after a cleaning reads a small file.
    pub fn removed_tombstones(&self, partition: u32) -> Removal {
        let mut cached = self.cached_removals();
        if cached.is_none() {
            *cached = RemovedTombstones::read(&self.home()).ok();
        }
        cached.as_ref().and_then(|all| all.0.get(&partition)).copied().unwrap_or_default()
    }

    pub(super) fn cached_removals(&self) -> MutexGuard<'_, Option<RemovedTombstones>> {
        self.removals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_is_stale_if_it_stopped_before_the_removal_and_nearly_a_retention_ago() {
        let removal = Removal { end: 5, time_ms: 10_000, retention_ms: 2400 };
        let times = [10_000, 12_299, 12_300, 99_000].map(|now_ms| removal.stale_until_ms(now_ms));
        assert_eq!(times, [7700, 9999, 10_000, 10_000]);
    }
}
