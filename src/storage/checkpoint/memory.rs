//! A checkpoint that is written to memory, for a copy of a shard whose disk has no room for one.

use std::{
    fs::File,
    io::{self, IoSlice},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;

use super::{
    Capture, Manifest, SnapshotVersion,
    codec::Take,
    file::Fault,
    job::write_sections,
    manifest::{MANIFEST, checkpoint_name},
};
use crate::{StorageError, disk::DiskFile, kv::state::Head};

/// The files of a snapshot that no disk has.
pub(crate) struct InMemory {
    pub(crate) manifest: Manifest,
    pub(crate) version: SnapshotVersion,
    pub(crate) checkpoint: Bytes,
}

impl Capture {
    /// Encodes the checkpoint and its manifest.
    pub(crate) fn encode(self) -> Result<InMemory, StorageError> {
        let Self {
            dir,
            shard,
            cluster_id,
            log_id,
            generation,
            is_cleaned,
            state,
            next_offsets,
            plan,
            streams,
            ..
        } = self;
        let (path, file) =
            (dir.join(checkpoint_name(log_id, generation)), Arc::<Buffer>::default());
        let checkpoint_bytes =
            write_sections(Arc::<Buffer>::clone(&file), log_id, (&state, &streams))
                .map_err(StorageError::io("encode checkpoint", &path))?;
        let head = Head::load(&mut Take(&state.section));
        let head = head.map_err(|fault| Fault::from(fault).at(&path))?;
        let resume = plan.run(state.chain, next_offsets)?;
        let manifest =
            Manifest { shard, cluster_id, generation, is_cleaned, checkpoint_bytes, resume };
        let encoded =
            manifest.encode().map_err(StorageError::io("encode manifest", &dir.join(MANIFEST)))?;
        let version = manifest.version_at(head, encoded);
        let checkpoint = std::mem::take(&mut *file.bytes()).into();
        Ok(InMemory { manifest, version, checkpoint })
    }
}

/// A file in memory that can only be appended to.
#[derive(Debug, Default)]
struct Buffer(Mutex<Vec<u8>>);

impl Buffer {
    fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DiskFile for Buffer {
    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        let mut bytes = self.bytes();
        if position != bytes.len() as u64 {
            return Err(io::ErrorKind::Unsupported.into());
        }
        slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
        Ok(())
    }

    fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.bytes().len() as u64)
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn allocate(&self, _: u64, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(())
    }

    fn will_need(&self, _: u64, _: u64) {}

    fn map_source(&self) -> Option<Arc<File>> {
        None
    }
}
