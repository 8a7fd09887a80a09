//! Writes the shards of a backup into a scratch directory, and checks the backup in the same pass.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read, Write as _},
    path::{Path, PathBuf},
};

use prkdb_documents::failure::{Failure, Result};
use prkdb_storage::{
    dir::ClusterId,
    disk::{Disk as _, RealDisk},
};

use super::{
    archive::{self, Archive, Fault},
    directory::failed,
    inspect::{PIECE_BYTES, failure},
    records::Records,
    writeback::Writeback,
};

/// Why a backup was not extracted.
pub(super) enum NotExtracted {
    /// The backup is damaged, or cannot be read.
    Backup(Failure),
    /// The directory cannot be written. The rest of the backup has not been checked.
    Directory(Failure),
}

/// The synced files of a backup whose checksums match. They still have the ID of the original cluster.
pub(super) struct Extracted {
    archive: Archive,
    files: Vec<(u32, PathBuf)>,
}

fn folder(place: &Path, shard: u32) -> PathBuf {
    place.join(format!("shard-{shard:010}"))
}

/// Reads the backup `file` from `input`, and writes its files below `place`.
pub(super) fn extract(
    (file, input): (&Path, impl Read),
    place: &Path,
    records: &mut Records,
) -> std::result::Result<Extracted, NotExtracted> {
    let mut files = Vec::new();
    let mut shards = BTreeSet::new();
    let mut piece = vec![0; PIECE_BYTES];
    let mut unwritten = None;
    let read = archive::read(input, |shard, name, content| {
        let mut note = |at: &Path, error: &io::Error| unwritten = Some(failed("write", at, error));
        let folder = folder(place, shard);
        if shards.insert(shard) {
            RealDisk.create_dir(&folder).inspect_err(|error| note(&folder, error))?;
        }
        let path = folder.join(name);
        let out = File::create_new(&path).inspect_err(|error| note(&path, error))?;
        let mut writer = Writeback::new(&out);
        records.file(shard, name);
        loop {
            let len = content.read(&mut piece)?;
            let Some(data) = piece.get(..len).filter(|data| !data.is_empty()) else { break };
            records.data(data);
            writer.write_all(data).inspect_err(|error| note(&path, error))?;
        }
        out.sync_all().inspect_err(|error| note(&path, error))?;
        files.push((shard, path));
        Ok(())
    });
    match (unwritten, read) {
        (Some(failure), _) => Err(NotExtracted::Directory(failure)),
        (None, Err(fault)) => Err(NotExtracted::Backup(failure(file, fault))),
        (None, Ok(archive)) => Ok(Extracted { archive, files }),
    }
}

/// Returns the ID of the cluster whose backup `file` is.
pub(super) fn cluster_id(file: &Path, archive: &Archive) -> Result<[u8; 16]> {
    let id = hex::decode(&archive.about.cluster_id).ok().and_then(|id| id.try_into().ok());
    Ok(id.ok_or_else(|| failure(file, Fault::Damaged("no cluster id".to_owned())))?)
}

impl Extracted {
    /// Gives the files to a new cluster, and syncs their directories.
    pub(super) fn adopt(self, file: &Path, place: &Path, new: ClusterId) -> Result<Archive> {
        let clusters = (cluster_id(file, &self.archive)?, new.0);
        for (shard, path) in &self.files {
            prkdb_storage::adopt(&RealDisk, path, *shard, clusters).map_err(|error| {
                Failure::of(error.code(), format!("backup {}: {error}", file.display()))
            })?;
        }
        let shards: BTreeSet<u32> = self.files.iter().map(|(shard, _)| *shard).collect();
        // The node starts a missing shard empty.
        for lost in self.archive.about.shards.iter().filter(|it| !shards.contains(&it.shard)) {
            let folder = folder(place, lost.shard);
            RealDisk.create_dir(&folder).map_err(|error| failed("create", &folder, &error))?;
        }
        for shard in shards {
            let folder = folder(place, shard);
            RealDisk.sync_dir(&folder).map_err(|error| failed("sync", &folder, &error))?;
        }
        RealDisk.sync_dir(place).map_err(|error| failed("sync", place, &error))?;
        Ok(self.archive)
    }
}
