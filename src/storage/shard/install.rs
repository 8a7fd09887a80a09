//! A snapshot of another replica becomes this replica's state.
//!
//! 1. *Prepare*, concurrently with the writer: the segments of the copy are written as history segments of this log,
//!    each byte where it was; the checkpoint is loaded, pointed at them, and written as one of this shard. All of it is
//!    verified and synced, but no manifest names it yet. A received file is deleted as soon as it is rewritten.
//! 2. *Install*, in one short step: a manifest names the history segments, and from where on the own log is
//!    read. Its rename commits, as that of a cleaning does. Then the state is exchanged.
//!
//! The local log keeps its vote and its entries after the snapshot. Files that the manifest no
//! longer names are removed, and stay readable through open handles.

mod reseed;

use std::{
    borrow::Borrow,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
};

use super::{Shard, copy::ShardCopy};
use crate::{
    StorageError,
    bug::bug,
    checkpoint::{
        Loaded, MANIFEST, Manifest, Renumber, checkpoint_name, commit, load_copy, stage,
        write_checkpoint,
    },
    disk::Disk,
    kv::state::State,
    log::{
        Home, Segment,
        entry::LogId,
        header::Lsn,
        segment::{HardState, any_file_name},
    },
    stream::StreamIndex,
};

/// The sidecars of a log of single puts take up to this part of its size.
const SIDECAR_DIVISOR: u64 = 16;
/// Free space that remains after a copy, for the first segments of the log.
const SPARE_BYTES: u64 = 16 << 20;

/// Returns the free space that a node needs to take a copy of a shard of `bytes`: the copy with its sidecars, and one
/// segment that is being rewritten.
pub fn room_for_copy(bytes: u64, segment_bytes: u64) -> u64 {
    bytes
        .saturating_add(bytes / SIDECAR_DIVISOR + SPARE_BYTES)
        .saturating_add(bytes.min(segment_bytes))
}

/// A snapshot that was verified, loaded and synced, and not installed. Dropping it discards its files.
#[derive(Debug)]
pub struct PreparedSnapshot {
    applied: LogId,
    generation: u64,
    checkpoint_bytes: u64,
    contents: Contents,
    segments: Vec<Arc<Segment>>,
    files: Files,
    /// The other replica's hard state, which is not adopted.
    other: HardState,
    /// No checkpoint and no cleaning begins while this exists.
    _alone: Arc<()>,
}

/// A shard's state in memory, besides its log.
#[derive(Debug)]
struct Contents {
    state: State,
    streams: StreamIndex,
}

/// Files that no manifest names; removed when this is dropped.
#[derive(Debug)]
struct Files {
    disk: Arc<dyn Disk>,
    paths: Vec<PathBuf>,
}

impl Drop for Files {
    fn drop(&mut self) {
        for path in &self.paths {
            // A later start removes leftover files.
            let _removed = self.disk.remove(path);
        }
    }
}

/// How an installation ended.
#[derive(Debug)]
pub enum Install {
    /// The snapshot is installed.
    Done(Box<Installed>),
    /// Something was appended after the mark: nothing was changed. Mark again.
    NotYet(Box<PreparedSnapshot>),
}

/// The leftovers of an installation.
#[derive(Debug)]
pub struct Installed {
    gone: Vec<Arc<Segment>>,
    checkpoint: Option<PathBuf>,
    /// Large trees take a while to be freed.
    _before: Contents,
}

impl Contents {
    /// A sidecar that cannot be written stays in memory.
    fn write_sidecars(&mut self) {
        while let Some(job) = self.streams.next_sidecar() {
            let written = job.run();
            self.streams.sidecar_done(&job, written);
        }
    }

    /// Writes the checkpoint, with its name.
    fn write(&self, home: &Home, path: &Path) -> Result<u64, StorageError> {
        let failed = |source| StorageError::io("write checkpoint", path)(source);
        let Some(saved) = self.state.save() else {
            let reason = "it holds nothing".to_owned();
            return Err(StorageError::Snapshot { index: 0, reason });
        };
        let sections = (&saved, &self.streams.save()[..]);
        let bytes = write_checkpoint(home.disk.as_ref(), path, home.log_id, sections);
        let bytes = bytes.map_err(failed)?;
        home.disk.sync_dir(&home.dir).map_err(failed)?;
        Ok(bytes)
    }
}

impl PreparedSnapshot {
    /// Returns the last entry in it.
    pub fn applied(&self) -> LogId {
        self.applied
    }
}

impl Shard {
    /// Verifies the copy of another replica of this shard and makes it ready to be installed. `pace` is called with the
    /// bytes read since its last call, and may wait or stop the work.
    ///
    /// # Errors
    /// [`StorageError::Snapshot`] for one that does not fit this shard, [`StorageError::Foreign`] for one of
    /// another, [`StorageError::Corrupt`], [`StorageError::NewerFormat`] and [`StorageError::Io`]: nothing was
    /// changed then.
    pub fn prepare_snapshot(
        &self,
        copy: &ShardCopy,
        pace: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<PreparedSnapshot, StorageError> {
        self.prepare(copy, pace, &|_| {})
    }

    /// As [`Shard::prepare_snapshot`], for files that were received on this shard's disk. It deletes each of them once it is
    /// rewritten, so the disk never holds the copy twice.
    ///
    /// # Errors
    /// As [`Shard::prepare_snapshot`]. Some of the received files may be gone then.
    pub fn prepare_received(
        &self,
        copy: ShardCopy,
        pace: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<PreparedSnapshot, StorageError> {
        let disk = self.home().disk;
        // The caller removes what is left of the directory.
        self.prepare(copy, pace, &|path| drop(disk.remove(path)))
    }

    /// `used` is called with each file of the copy that is no longer needed.
    fn prepare(
        &self,
        held: impl Borrow<ShardCopy>,
        pace: &mut dyn FnMut(u64) -> ControlFlow<()>,
        used: &dyn Fn(&Path),
    ) -> Result<PreparedSnapshot, StorageError> {
        let copy = held.borrow();
        let applied = copy.version.applied;
        let home = self.home();
        let manifest = self.manifest_of(copy, &home)?;
        let (alone, generation) = self.begin_install(applied)?;
        let sources = self.sources(copy, &manifest)?;
        let mut renumber = Renumber::default();
        for source in &sources {
            renumber.add(source.number, source.new, source.len);
        }
        let checkpoint =
            copy.part(&checkpoint_name(manifest.resume.log_id, manifest.generation))?;
        let (other, checkpoint_path) = (manifest.resume.hard_state, checkpoint.1.to_path_buf());
        let disk_and_dir = (&home.disk, home.dir.as_path());
        let loaded =
            load_copy(checkpoint, manifest, disk_and_dir, self.producer_bytes_max, &renumber)?;
        // A deleted file keeps its space while it is open.
        drop(held);
        used(&checkpoint_path);
        let Loaded { state, streams, .. } = loaded;
        let mut contents = Contents { state, streams: streams.moved_to(home.log_id) };
        let mut files = Files { disk: Arc::clone(&home.disk), paths: Vec::new() };
        let mut segments = Vec::with_capacity(sources.len());
        for source in sources {
            let path = home.path(source.new);
            files.paths.extend([path.with_extension("index"), path]);
            let received = source.path().to_path_buf();
            let (segment, tracks) = source.write(&home, pace)?;
            used(&received);
            contents.streams.restored(segment.number, tracks);
            contents.write_sidecars();
            segments.push(segment);
        }
        let path = home.dir.join(checkpoint_name(home.log_id, generation));
        files.paths.push(path.clone());
        let checkpoint_bytes = contents.write(&home, &path)?;
        Ok(PreparedSnapshot {
            applied,
            generation,
            checkpoint_bytes,
            contents,
            segments,
            files,
            other,
            _alone: alone,
        })
    }

    /// Returns the manifest of a copy that can be installed here.
    fn manifest_of(&self, copy: &ShardCopy, home: &Home) -> Result<Manifest, StorageError> {
        let applied = copy.version.applied;
        let refuse =
            |reason: &str| StorageError::Snapshot { index: applied.index, reason: reason.into() };
        let path = home.dir.join(MANIFEST);
        let manifest =
            Manifest::of_copy(&path, &copy.version.manifest, self.number, self.cluster_id)?;
        if manifest.resume.applied != applied {
            return Err(refuse("its manifest names another entry"));
        }
        self.check_newer(applied, self.applied().0)?;
        Ok(manifest)
    }

    pub(super) fn home(&self) -> Home {
        let log = self.log();
        let (disk, dir, log_id) = log.home();
        let dir = dir.to_path_buf();
        Home { disk, dir, shard: self.number, cluster_id: self.cluster_id, log_id }
    }

    fn check_newer(&self, applied: LogId, own: Option<LogId>) -> Result<(), StorageError> {
        match own {
            Some(own) if own.index >= applied.index => Err(StorageError::Snapshot {
                index: applied.index,
                reason: format!("shard {} has applied entry {} already", self.number, own.index),
            }),
            _ => Ok(()),
        }
    }

    /// From now on no checkpoint and no cleaning begins.
    fn begin_install(&self, applied: LogId) -> Result<(Arc<()>, u64), StorageError> {
        // Wait for a cleaning that is updating the key index.
        let _relocation = self.relocation();
        let mut known = self.checkpoints();
        let busy = [
            (known.is_under_way, "a checkpoint is being written"),
            (known.is_broken, "the shard has failed"),
            (known.is_installing(), "another one is being prepared"),
        ];
        if let Some((_, reason)) = busy.iter().find(|(is_so, _)| *is_so) {
            let reason = (*reason).to_owned();
            return Err(StorageError::Snapshot { index: applied.index, reason });
        }
        let alone = Arc::new(());
        known.installing = Arc::downgrade(&alone);
        known.installs += 1;
        Ok((alone, known.next_generation()))
    }

    /// Appends an entry after which reading starts, if the snapshot to be installed ends in an
    /// entry that it does not have. To be synced before [`Shard::install`] is called.
    ///
    /// # Errors
    /// [`StorageError::Failed`].
    pub fn mark(&self) -> Result<Lsn, StorageError> {
        self.log().mark()
    }

    /// Replaces this shard's state with a snapshot. Takes a [`Shard::mark`] that is synced. Not to
    /// be called while entries are applied.
    ///
    /// # Errors
    /// [`StorageError::Snapshot`] if the shard contradicts it, and then nothing was changed.
    /// [`StorageError::Io`]: if the log has failed with it, the snapshot may or may not be
    /// installed, and the process must end.
    pub fn install(
        &self,
        mut prepared: PreparedSnapshot,
        mark: Lsn,
    ) -> Result<Install, StorageError> {
        let applied = prepared.applied;
        // Nothing is appended, applied or captured between the manifest and the exchange.
        let _relocation = self.relocation();
        let mut known = self.checkpoints();
        let mut log = self.log();
        let mut state = self.state();
        self.check_newer(applied, state.applied())?;
        let Some(footing) = log.footing(applied, mark)? else {
            return Ok(Install::NotYet(Box::new(prepared)));
        };
        let mut resume = log.resume_at(&footing, applied, &prepared.segments);
        if bug!(InstallTakesVote) {
            resume.hard_state.vote = prepared.other.vote;
        }
        let (disk, dir, log_id) = log.home();
        let dir = dir.to_path_buf();
        let manifest = Manifest {
            shard: self.number,
            cluster_id: self.cluster_id,
            generation: prepared.generation,
            is_cleaned: true,
            checkpoint_bytes: prepared.checkpoint_bytes,
            resume,
        };
        let failed = |source| StorageError::io("write manifest", &dir.join(MANIFEST))(source);
        stage(disk.as_ref(), &dir, &manifest).map_err(failed)?;
        prepared.files.paths.clear();
        if let Err(error) = commit(disk.as_ref(), &dir) {
            log.fail();
            return Err(failed(error));
        }
        let PreparedSnapshot { contents, segments, .. } = prepared;
        let sums = (contents.state.chain(), contents.state.next_offsets());
        let mut gone = log.installed(&footing, applied, sums, &segments);
        gone.extend(known.retired.iter().cloned());
        known.installed(log.grown_bytes(), &gone);
        let generation = std::mem::replace(&mut known.generation, manifest.generation);
        let had = known.applied.replace(applied).is_some();
        let checkpoint = had.then(|| dir.join(checkpoint_name(log_id, generation)));
        known.bytes = manifest.checkpoint_bytes;
        let before = Contents {
            state: std::mem::replace(&mut *state, contents.state),
            streams: std::mem::replace(&mut *self.stream(), contents.streams),
        };
        self.publish(&mut state);
        Ok(Install::Done(Box::new(Installed { gone, checkpoint, _before: before })))
    }

    /// Removes the files that an installation has made needless. The next start retries failed removals.
    pub fn clear_away(&self, installed: Installed) {
        let Installed { gone, checkpoint, .. } = installed;
        self.remove_files(&gone);
        if let Some(path) = checkpoint {
            let _removed = self.log().home().0.remove(&path);
        }
    }

    /// Returns the segments of a copy, each with the number of the history segment that it becomes.
    fn sources(
        &self,
        copy: &ShardCopy,
        manifest: &Manifest,
    ) -> Result<Vec<reseed::Source>, StorageError> {
        let resume = &manifest.resume;
        let named = resume.sealed.iter().copied().chain([(resume.segment, resume.position)]);
        let mut sources = Vec::new();
        for (number, len) in named {
            let (file, path) = copy.part(&any_file_name(resume.log_id, number))?;
            let source = reseed::Source::open((file, path), (number, len), manifest, || {
                self.next_history.fetch_add(1, Ordering::Relaxed)
            })?;
            sources.extend(source);
        }
        Ok(sources)
    }
}
