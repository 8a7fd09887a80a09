//! Writes a checkpoint and the manifest that names it.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    file::{Kind, Writer},
    keys,
    manifest::{self, Manifest, checkpoint_name, is_checkpoint, remove_if_there},
    sums,
};
use crate::{
    StorageError,
    bug::bug,
    disk::{Disk, DiskFile},
    kv::state::SavedState,
    log::{Chain, ResumePlan, entry::LogId},
};

/// Free space that must remain after a checkpoint: it must not fill the disk and so stop writes.
const ROOM_BYTES: u64 = 256 << 20;
/// The same margin for a checkpoint that frees space: on a full disk it may be the only way to free any.
const ROOM_BYTES_CLEANED: u64 = 1 << 20;

/// A shard as it was at one entry.
#[derive(Debug)]
pub(crate) struct Capture {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) shard: u32,
    pub(crate) cluster_id: [u8; 16],
    pub(crate) log_id: u64,
    pub(crate) state: SavedState,
    pub(crate) next_offsets: BTreeMap<u32, u64>,
    pub(crate) streams: Vec<u8>,
    pub(crate) plan: ResumePlan,
    /// The number of its manifest.
    pub(crate) generation: u64,
    pub(crate) is_cleaned: bool,
    /// The number of replaced segments that this checkpoint no longer refers to.
    pub(crate) retired: usize,
    /// Whether it frees disk space, now or later.
    pub(crate) gives_back: bool,
    /// Its estimated size.
    pub(crate) bytes_likely: u64,
    /// How far the log had grown.
    pub(crate) grown_bytes: u64,
}

/// Work on a checkpoint.
#[derive(Debug)]
pub struct CheckpointJob {
    pub(crate) capture: Capture,
}

/// The result of writing a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointDone {
    /// The checkpoint is the current one now.
    Written {
        /// Its size.
        bytes: u64,
    },
    /// The disk has too little room: nothing was written.
    NoRoom,
}

/// The result that is reported to the shard.
pub type CheckpointResult = Result<CheckpointDone, StorageError>;

impl CheckpointJob {
    /// Returns the entry that it is taken at.
    pub fn applied(&self) -> LogId {
        self.capture.state.applied
    }

    /// Returns how many free bytes it needs, if it frees space itself.
    pub fn bytes_to_free_space(&self) -> Option<u64> {
        self.capture.gives_back.then(|| self.capture.needed_bytes())
    }

    /// Treats it as a checkpoint that frees space, so that it is also written on a full disk.
    #[must_use]
    pub fn even_if_full(mut self) -> Self {
        self.capture.gives_back = true;
        self
    }

    pub(crate) fn chain(&self) -> Chain {
        self.capture.state.chain
    }

    /// Writes the checkpoint and its manifest.
    ///
    /// # Errors
    /// [`StorageError`]: the previous checkpoint, if any, stays current. The next start only takes longer.
    pub fn run(self) -> (Finished, CheckpointResult) {
        (self.finished(), self.capture.write())
    }

    pub(crate) fn finished(&self) -> Finished {
        let (applied, chain) = (self.applied(), self.chain());
        let (grown_bytes, retired) = (self.capture.grown_bytes, self.capture.retired);
        let generation = self.capture.generation;
        Finished { applied, chain, grown_bytes, generation, retired }
    }
}

/// Which checkpoint has ended.
#[derive(Clone, Copy, Debug)]
pub struct Finished {
    pub(crate) applied: LogId,
    pub(crate) chain: Chain,
    pub(crate) grown_bytes: u64,
    pub(crate) generation: u64,
    pub(crate) retired: usize,
}

impl Finished {
    /// Returns whether the checkpoint, once written, makes segments obsolete.
    pub fn removes_files(&self) -> bool {
        self.retired > 0
    }
}

impl Capture {
    fn needed_bytes(&self) -> u64 {
        let room = if self.gives_back { ROOM_BYTES_CLEANED } else { ROOM_BYTES };
        self.bytes_likely.saturating_add(room)
    }

    fn write(self) -> CheckpointResult {
        let dir = self.dir.clone();
        let path = dir.join(checkpoint_name(self.log_id, self.generation));
        let failed = |source| StorageError::io("write checkpoint", &path)(source);
        let space = self.disk.space(&dir).map_err(failed)?;
        if space.free < self.needed_bytes() {
            return Ok(CheckpointDone::NoRoom);
        }
        let temporary = path.with_extension("checkpoint-new");
        let sections = (&self.state, self.streams.as_slice());
        let written = write_checkpoint(self.disk.as_ref(), &temporary, self.log_id, sections);
        let written = written.and_then(|bytes| {
            self.disk.rename(&temporary, &path)?;
            // The checkpoint's name must be durable before the manifest's: a cleaned log cannot be opened without it.
            self.disk.sync_dir(&dir)?;
            Ok(bytes)
        });
        let checkpoint_bytes = match written {
            Ok(bytes) => bytes,
            Err(error) => {
                let _removed = self.disk.remove(&temporary);
                return Err(failed(error));
            }
        };
        let roots = self.state.roots.iter().map(|(_, root)| root);
        // Without this file, reads are only slower after the next start.
        let _written = sums::write(self.disk.as_ref(), (&dir, &path), roots, ROOM_BYTES);
        let Self {
            disk, shard, cluster_id, generation, is_cleaned, state, next_offsets, plan, ..
        } = self;
        let resume = plan.run(state.chain, next_offsets)?;
        let manifest =
            Manifest { shard, cluster_id, generation, is_cleaned, checkpoint_bytes, resume };
        manifest::write(disk.as_ref(), &dir, &manifest)
            .map_err(StorageError::io("write manifest", &dir.join(manifest::MANIFEST)))?;
        remove_others(disk.as_ref(), &dir, Some(&path));
        Ok(CheckpointDone::Written { bytes: checkpoint_bytes })
    }
}

/// Returns how many bytes must be free beside a checkpoint that frees no space.
pub(crate) fn checkpoint_room() -> u64 {
    ROOM_BYTES
}

/// Writes a state and the index of its streams as a file, makes it durable and returns its size.
/// The caller syncs the directory.
///
/// # Errors
/// Errors of the disk.
pub(crate) fn write_checkpoint(
    disk: &dyn Disk,
    path: &Path,
    log_id: u64,
    sections: (&SavedState, &[u8]),
) -> io::Result<u64> {
    remove_if_there(disk, path)?;
    write_sections(disk.create(path)?, log_id, sections)
}

/// As [`write_checkpoint`], to an empty file.
pub(super) fn write_sections(
    file: Arc<dyn DiskFile>,
    log_id: u64,
    (state, streams): (&SavedState, &[u8]),
) -> io::Result<u64> {
    let mut writer = Writer::begin(file, log_id, state.applied)?;
    // Write the keys first: the state's section has their count, against which they are checked.
    for (collection, root) in &state.roots {
        keys::save(*collection, root, |content| writer.section(Kind::Keys, content))?;
    }
    writer.section(Kind::State, &state.section)?;
    for content in state.windows.iter().filter(|_| !bug!(CheckpointWithoutWindows)) {
        writer.section(Kind::Windows, content)?;
    }
    if let Some(content) = &state.transactions {
        writer.section(Kind::Transactions, content)?;
    }
    writer.section(Kind::Streams, streams)?;
    writer.finish()
}

/// Removes checkpoints that no manifest names any more. A failed removal is retried after the next checkpoint.
pub(super) fn remove_others(disk: &dyn Disk, dir: &Path, kept: Option<&Path>) {
    let Ok(names) = disk.list(dir) else { return };
    let kept = kept.map(|path| [path.to_path_buf(), sums::path_of(path)]);
    for name in names {
        let path = dir.join(&name);
        let is_ours = name.to_str().is_some_and(is_checkpoint) || sums::is_sums(&path);
        if is_ours && kept.as_ref().is_none_or(|kept| !kept.contains(&path)) {
            let _removed = disk.remove(&path);
        }
    }
}
