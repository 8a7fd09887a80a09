//! A shard as files, as it was at one entry: a snapshot, and the content of a backup.
//!
//! The files are those of its checkpoint: the manifest, the checkpoint, and the segments up to the entry. None of them
//! changes any more. A copy pins them: a handle stays valid, and keeps its disk space, when a later checkpoint or a
//! cleaning removes the name.

mod check;

use std::{
    io::IoSlice,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError, Weak},
};

use bytes::{Bytes, BytesMut};

use self::check::Check;
use super::Shard;
use crate::{
    CheckpointDone, StorageError,
    checkpoint::{InMemory, MANIFEST, Manifest, SnapshotVersion, adopt as adopt_manifest, current},
    disk::{Access, Disk, DiskFile},
    log::{
        DamageScan,
        segment::{self, SEGMENT_HEADER_BYTES, SegmentHeader},
    },
};

/// The largest key index whose checkpoint is written to memory.
const IN_MEMORY_BYTES_MAX: u64 = 256 << 20;

/// Files that together are a shard.
#[derive(Debug)]
pub struct ShardCopy {
    /// Identifies the snapshot, and marks it as in use until it is dropped.
    pub version: Arc<SnapshotVersion>,
    /// The files.
    pub parts: Vec<CopyPart>,
}

/// One of the files.
#[derive(Debug)]
pub struct CopyPart {
    /// Its name.
    pub name: String,
    /// How many of its bytes belong to the copy.
    pub len: u64,
    path: PathBuf,
    source: Source,
    /// For the files of a running shard.
    check: Option<Mutex<Check>>,
}

#[derive(Debug)]
enum Source {
    File(Arc<dyn DiskFile>),
    /// A segment that continues after the end of the copy, with the header page for the copy.
    Shortened(Arc<dyn DiskFile>, Bytes),
    /// The manifest, whose name the next manifest will take, or a checkpoint that is on no disk.
    Memory(Bytes),
}

impl CopyPart {
    fn of_file(
        name: String,
        len: u64,
        path: PathBuf,
        file: Arc<dyn DiskFile>,
    ) -> Result<Self, StorageError> {
        let source = match shortened_page(file.as_ref(), &path, len)? {
            Some(page) => Source::Shortened(file, page),
            None => Source::File(file),
        };
        Ok(Self { name, len, path, source, check: None })
    }

    fn of_memory(dir: &Path, name: String, bytes: Bytes) -> Self {
        let (len, path) = (bytes.len() as u64, dir.join(&name));
        Self { name, len, path, source: Source::Memory(bytes), check: None }
    }

    /// Returns the file, and its name for messages; `None` for the manifest.
    pub(super) fn file(&self) -> Option<(Arc<dyn DiskFile>, &Path)> {
        match &self.source {
            Source::File(file) | Source::Shortened(file, _) => Some((Arc::clone(file), &self.path)),
            Source::Memory(_) => None,
        }
    }

    /// Reads bytes of it, fewer at its end. The shard learns of damage in them.
    ///
    /// # Errors
    /// [`StorageError::Io`], and [`StorageError::Corrupt`] if the file is shorter than it was, or is a damaged
    /// checkpoint.
    pub fn read(&self, position: u64, len: usize) -> Result<Bytes, StorageError> {
        let left = usize::try_from(self.len.saturating_sub(position)).unwrap_or(usize::MAX);
        let file = match &self.source {
            Source::File(file) | Source::Shortened(file, _) => file,
            Source::Memory(bytes) => {
                let start = usize::try_from(position).unwrap_or(usize::MAX).min(bytes.len());
                return Ok(bytes.slice(start..start + len.min(left)));
            }
        };
        let mut bytes = BytesMut::zeroed(len.min(left));
        let read = file
            .read_at(position, &mut bytes)
            .map_err(StorageError::io("read for a copy", &self.path))?;
        if read < bytes.len() {
            return Err(StorageError::Corrupt {
                path: self.path.clone(),
                position: position + read as u64,
                expected: format!("{} bytes", self.len),
                found: "the end of the file".to_owned(),
            });
        }
        if let Source::Shortened(_, page) = &self.source {
            let start = usize::try_from(position).unwrap_or(usize::MAX).min(page.len());
            for (byte, own) in bytes.iter_mut().zip(page.slice(start..)) {
                *byte = own;
            }
        }
        if let Some(check) = &self.check {
            let mut check = check.lock().unwrap_or_else(PoisonError::into_inner);
            check.take((&self.path, self.len), position, &bytes)?;
        }
        Ok(bytes.freeze())
    }
}

/// Returns the header page for a segment that is copied only up to a length, if the page must state that length.
fn shortened_page(
    file: &dyn DiskFile,
    path: &Path,
    len: u64,
) -> Result<Option<Bytes>, StorageError> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let Some((log_id, number)) = segment::parse_file_name(name) else { return Ok(None) };
    let mut page = Box::new([0; SEGMENT_HEADER_BYTES]);
    file.read_at(0, page.as_mut_slice()).map_err(StorageError::io("read for a copy", path))?;
    // A damaged page is copied unchanged.
    let header = SegmentHeader::decode(&page, log_id, number).ok();
    let header = header.filter(|header| header.file_bytes > len);
    let page = header.map(|header| SegmentHeader { file_bytes: len, ..header }.encode());
    Ok(page.map(|page| Bytes::copy_from_slice(page.as_slice())))
}

impl ShardCopy {
    /// Opens the copy of a shard that was made in a directory; `None` if there is no manifest.
    ///
    /// # Errors
    /// As [`Shard::copy`], and [`StorageError::Foreign`].
    pub fn open(
        disk: &dyn Disk,
        dir: &Path,
        shard: u32,
        cluster_id: [u8; 16],
    ) -> Result<Option<Self>, StorageError> {
        let found = current(disk, dir, shard, cluster_id)?;
        let copy = |(manifest, bytes)| copy_of((disk, dir), &manifest, bytes, &|_, _| None);
        found.map(copy).transpose()
    }

    /// Returns one of the files.
    pub(super) fn part(&self, name: &str) -> Result<(Arc<dyn DiskFile>, &Path), StorageError> {
        let part = self.parts.iter().find(|part| part.name == name).and_then(CopyPart::file);
        part.ok_or_else(|| StorageError::Snapshot {
            index: self.version.applied.index,
            reason: format!("it has no file {name}"),
        })
    }
}

impl Shard {
    /// Returns the files of the shard's last checkpoint; `None` if there is none.
    ///
    /// # Errors
    /// [`StorageError::Io`], and [`StorageError::Corrupt`] for a manifest or checkpoint that is damaged.
    pub fn copy(&self) -> Result<Option<ShardCopy>, StorageError> {
        let opened = |name: &str, path: &Path| self.opened(name, path);
        let met = &self.segments.met;
        let copy = self.of_manifest(|disk, dir, manifest, bytes| {
            let mut copy = copy_of((disk, dir), manifest, bytes, &opened)?;
            for part in copy.parts.iter_mut().filter(|part| part.name != MANIFEST) {
                part.check = Some(Mutex::new(match DamageScan::of_file(&part.name) {
                    Some(scan) => Check::of_segment(scan, met),
                    None => Check::of_checkpoint(manifest.verifier(disk, dir)?, met),
                }));
            }
            Ok(copy)
        });
        if matches!(copy, Err(StorageError::Corrupt { .. })) {
            met.set_in_checkpoint(true);
        }
        let copy = copy?;
        if let Some(copy) = &copy {
            let mut known = self.checkpoints();
            known.copied.retain(|version| version.strong_count() > 0);
            known.copied.push(Arc::downgrade(&copy.version));
        }
        Ok(copy)
    }

    /// Returns a copy at the last applied entry, whose checkpoint is in memory: it needs no room on the disk. Blocks, and
    /// must not overlap a checkpoint. `None` if no checkpoint can be taken now, or if the key index is too large.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn copy_in_memory(&self) -> Result<Option<ShardCopy>, StorageError> {
        let fits = self.stats().index_bytes <= IN_MEMORY_BYTES_MAX;
        let Some(job) = fits.then(|| self.checkpoint_now()).flatten() else { return Ok(None) };
        let (finished, disk, dir) =
            (job.finished(), Arc::clone(&job.capture.disk), job.capture.dir.clone());
        let encoded = job.capture.encode();
        self.checkpointed(finished, &Ok(CheckpointDone::NoRoom));
        let InMemory { manifest, version, checkpoint } = encoded?;
        let mut parts =
            vec![CopyPart::of_memory(&dir, MANIFEST.to_owned(), version.manifest.clone())];
        for (name, len) in manifest.files() {
            let Some(scan) = DamageScan::of_file(&name) else {
                parts.push(CopyPart::of_memory(&dir, name, checkpoint.clone()));
                continue;
            };
            let part = open_part((disk.as_ref(), &dir), (name, len), &|name, path| {
                self.opened(name, path)
            })?;
            let check = Some(Mutex::new(Check::of_segment(scan, &self.segments.met)));
            parts.push(CopyPart { check, ..part });
        }
        Ok(Some(ShardCopy { version: Arc::new(version), parts }))
    }

    /// Adds the entries after its checkpoint to a copy, committed or not. Without a leader, a replica cannot know which
    /// of them were acknowledged.
    ///
    /// # Errors
    /// [`StorageError::Io`]; [`StorageError::Snapshot`] if the log has lost the last segment of the copy meanwhile.
    pub fn add_tail(&self, copy: &mut ShardCopy) -> Result<(), StorageError> {
        let segments = self.segments.written();
        let last = copy.parts.pop();
        let at = last.and_then(|last| segments.iter().position(|(it, _)| it.path == last.path));
        let at = at.ok_or_else(|| StorageError::Snapshot {
            index: copy.version.applied.index,
            reason: "the log has been cleaned or replaced meanwhile".to_owned(),
        })?;
        for (segment, len) in
            segments.into_iter().skip(at).filter(|(_, len)| *len >= SEGMENT_HEADER_BYTES as u64)
        {
            let name = segment.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let check = DamageScan::of_file(&name)
                .map(|scan| Mutex::new(Check::of_segment(scan, &self.segments.met)));
            let part =
                CopyPart::of_file(name, len, segment.path.clone(), Arc::clone(&segment.file))?;
            copy.parts.push(CopyPart { check, ..part });
        }
        Ok(())
    }

    /// Returns the log's own handle of a segment: a log has many, and a process may open only a limited number.
    fn opened(&self, name: &str, path: &Path) -> Option<Arc<dyn DiskFile>> {
        let (_, number) = segment::parse_any_file_name(name)?;
        let segment = self.segments.get(number)?;
        (segment.path == path).then(|| Arc::clone(&segment.file))
    }

    /// Returns the existing snapshots, each with its number of holders: the last one, and older ones that are still
    /// held.
    ///
    /// # Errors
    /// As [`Shard::copy`].
    pub fn snapshots(&self) -> Result<Vec<(Arc<SnapshotVersion>, usize)>, StorageError> {
        let last = self.of_manifest(|disk, dir, manifest, bytes| {
            manifest.version(disk, dir, bytes).map(Arc::new)
        })?;
        let copied = self.checkpoints().copied.clone();
        let mut found: Vec<(Arc<SnapshotVersion>, usize)> =
            last.into_iter().map(|version| (version, 0)).collect();
        for version in copied.iter().filter_map(Weak::upgrade) {
            match found.iter_mut().find(|(known, _)| known.generation == version.generation) {
                Some((_, holders)) => *holders += 1,
                None => found.push((version, 1)),
            }
        }
        found.sort_by_key(|(version, _)| version.generation);
        Ok(found)
    }

    /// Reads the files that the last manifest names, and retries if a later checkpoint has removed them meanwhile.
    fn of_manifest<T>(
        &self,
        read: impl Fn(&dyn Disk, &Path, &Manifest, Vec<u8>) -> Result<T, StorageError>,
    ) -> Result<Option<T>, StorageError> {
        let (disk, dir) = {
            let log = self.log();
            let (disk, dir, _) = log.home();
            (disk, dir.to_path_buf())
        };
        let mut missed = None;
        loop {
            let Some((manifest, bytes)) =
                current(disk.as_ref(), &dir, self.number, self.cluster_id)?
            else {
                return Ok(None);
            };
            match read(disk.as_ref(), &dir, &manifest, bytes) {
                // Either a newer manifest has replaced this one, or the files are damaged.
                Err(StorageError::Io { source, .. })
                    if source.kind() == std::io::ErrorKind::NotFound
                        && missed != Some(manifest.generation) =>
                {
                    missed = Some(manifest.generation);
                }
                found => return found.map(Some),
            }
        }
    }
}

fn copy_of(
    (disk, dir): (&dyn Disk, &Path),
    manifest: &Manifest,
    manifest_bytes: Vec<u8>,
    opened: &dyn Fn(&str, &Path) -> Option<Arc<dyn DiskFile>>,
) -> Result<ShardCopy, StorageError> {
    let version = manifest.version(disk, dir, manifest_bytes)?;
    let mut parts = vec![CopyPart::of_memory(dir, MANIFEST.to_owned(), version.manifest.clone())];
    for file in manifest.files() {
        parts.push(open_part((disk, dir), file, opened)?);
    }
    Ok(ShardCopy { version: Arc::new(version), parts })
}

fn open_part(
    (disk, dir): (&dyn Disk, &Path),
    (name, len): (String, u64),
    opened: &dyn Fn(&str, &Path) -> Option<Arc<dyn DiskFile>>,
) -> Result<CopyPart, StorageError> {
    let path = dir.join(&name);
    let file = match opened(&name, &path) {
        Some(file) => file,
        None => {
            let opened = disk.open(&path, Access::Read);
            let file = opened.map_err(StorageError::io("open for a copy", &path))?;
            file.rest(None);
            file
        }
    };
    CopyPart::of_file(name, len, path, file)
}

/// Rewrites the cluster id in a copied segment's first page, or in the manifest. Other files stay
/// unchanged.
///
/// # Errors
/// [`StorageError::Corrupt`], [`StorageError::Io`].
pub fn adopt(
    disk: &dyn Disk,
    path: &Path,
    shard: u32,
    (old, new): ([u8; 16], [u8; 16]),
) -> Result<(), StorageError> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    if name == MANIFEST {
        return adopt_manifest(disk, path, shard, old, new);
    }
    let Some((log_id, number)) = segment::parse_any_file_name(name) else { return Ok(()) };
    let failed = |source| StorageError::io("rewrite segment header", path)(source);
    let file = disk.open(path, Access::ReadWrite).map_err(failed)?;
    let mut page = Box::new([0; SEGMENT_HEADER_BYTES]);
    file.read_at(0, page.as_mut_slice()).map_err(failed)?;
    let header = SegmentHeader::decode(&page, log_id, number);
    let Some(header) =
        header.ok().filter(|header| (header.shard, header.cluster_id) == (shard, old))
    else {
        return Err(StorageError::Corrupt {
            path: path.to_path_buf(),
            position: 0,
            expected: format!("the header of segment {number} of shard {shard}"),
            found: "another".to_owned(),
        });
    };
    let page = SegmentHeader { cluster_id: new, ..header }.encode();
    file.write_at(0, &[IoSlice::new(page.as_slice())]).map_err(failed)?;
    file.sync_data().map_err(failed)
}
