//! Builds the shards of a point: unpacks each base, then appends and applies the log after it, as a follower does.
//!
//! It cleans nothing. The node that starts on the shards does that.

use std::{
    io::{self, IoSlice},
    path::Path,
    sync::Arc,
};

use futures_util::{StreamExt as _, stream};
use prkdb_storage::{
    CHECKPOINT_BYTES, CheckpointDone, Shard, ShardOptions, StorageError, TOMBSTONE_GRACE_MS,
    clock::OsRng,
    dir::{ClusterId, ReplicaDir},
    disk::Disk,
    kv::{catalog::Catalog, window::PRODUCER_BYTES_MAX},
    log::{
        PrepareMode, Prepared,
        entry::{Entry, LogId, Vote},
        options::{
            GROUP_BYTES_MAX, SEGMENT_BYTES_FIRST, SEGMENT_BYTES_MAX_METADATA, TAIL_CACHE_BYTES,
        },
    },
};
use prkdb_types::ErrorCode;
use tokio::runtime::Handle;
pub use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    Base, Error, Folder, Result,
    base::{Piece, Reader},
    plan::{Plan, ShardPlan},
};

/// The size of the segments that a restore writes. It bounds the space that is prepared and not used.
const SEGMENT_BYTES: u64 = 64 << 20;
/// The bytes of the log objects in flight, and the bounds of their number.
const BYTES_IN_FLIGHT: u64 = 128 << 20;
const GETS_AT_ONCE: (u64, u64) = (2, 64);

/// A restore into a data directory without shards.
pub struct Restore<'a> {
    /// The runtime for the requests. The restore itself blocks another thread.
    pub runtime: Handle,
    pub folder: &'a Folder,
    pub disk: Arc<dyn Disk>,
    pub data_dir: &'a Path,
    /// The cluster of the directory.
    pub cluster: ClusterId,
    /// Gets the bytes of each step, which add up to [`Plan::bytes`].
    pub progress: &'a dyn Fn(u64),
    /// Ends the restore, also while the runtime no longer runs its requests.
    pub stop: CancellationToken,
}

impl std::fmt::Debug for Restore<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Restore").field("data_dir", &self.data_dir).finish_non_exhaustive()
    }
}

impl Restore<'_> {
    /// Writes and syncs all shards, and returns the catalogue of shard 0.
    pub fn run(&self, plan: &Plan) -> Result<Option<Catalog>> {
        self.run_if(plan, |_| true)
    }

    /// As [`Restore::run`], but it stops after shard 0 unless the caller `accepts` its catalogue.
    pub fn run_if(
        &self,
        plan: &Plan,
        mut accepts: impl FnMut(&Catalog) -> bool,
    ) -> Result<Option<Catalog>> {
        let mut catalog = None;
        for (number, part) in (0..).zip(&plan.shards) {
            let dir = ReplicaDir::first(self.data_dir, number);
            let dir = dir.path();
            self.disk.create_dir(dir).map_err(StorageError::io("create", dir))?;
            if let Some(part) = part {
                self.unpack(number, dir, &part.base)?;
                let shard = self.open(number, dir, plan.point.time_ms)?;
                self.replay(&shard, dir, part)?;
                catalog = catalog.or_else(|| Some(Catalog::clone(&shard.catalog())));
                if number == 0 && !accepts(&shard.catalog()) {
                    return Ok(catalog);
                }
            }
            self.disk.sync_dir(dir).map_err(StorageError::io("sync", dir))?;
        }
        self.disk.sync_dir(self.data_dir).map_err(StorageError::io("sync", self.data_dir))?;
        Ok(catalog)
    }

    fn wait<T>(&self, request: impl Future<Output = T>) -> Result<T> {
        let answer = self.runtime.block_on(self.stop.run_until_cancelled(request));
        answer.ok_or_else(|| Error::new(ErrorCode::Io, "the restore was interrupted"))
    }

    fn unpack(&self, number: u32, dir: &Path, base: &Base) -> Result<()> {
        let mut reader = self.wait(Reader::open(self.folder, base))??;
        let mut next = self.wait(reader.next())??;
        while let Some(Piece::File(name)) = next {
            let path = dir.join(name);
            let file = self.disk.create(&path).map_err(StorageError::io("create", &path))?;
            let mut position = 0;
            next = loop {
                match self.wait(reader.next())?? {
                    Some(Piece::Data(data)) => {
                        let written = file.write_at(position, &[IoSlice::new(&data)]);
                        written.map_err(StorageError::io("write", &path))?;
                        position += data.len() as u64;
                        (self.progress)(data.len() as u64);
                    }
                    other => break other,
                }
            };
            file.sync_all().map_err(StorageError::io("sync", &path))?;
            let clusters = (self.folder.cluster.0, self.cluster.0);
            prkdb_storage::adopt(self.disk.as_ref(), &path, number, clusters)?;
        }
        Ok(())
    }

    fn open(&self, number: u32, dir: &Path, now_ms: i64) -> Result<Shard> {
        let options = ShardOptions {
            shard: number,
            cluster_id: self.cluster.0,
            segment_bytes_first: SEGMENT_BYTES_FIRST,
            segment_bytes_max: if number == 0 { SEGMENT_BYTES_MAX_METADATA } else { SEGMENT_BYTES },
            tail_cache_bytes: TAIL_CACHE_BYTES,
            producer_bytes_max: PRODUCER_BYTES_MAX,
            checkpoint_bytes: CHECKPOINT_BYTES,
            tombstone_grace_ms: TOMBSTONE_GRACE_MS,
        };
        let mut rng = OsRng::new().map_err(StorageError::io("generate random numbers for", dir))?;
        let (shard, _) = Shard::open(Arc::clone(&self.disk), dir, &options, &mut rng, now_ms)?;
        shard.set_now(now_ms);
        Ok(shard)
    }

    fn replay(&self, shard: &Shard, dir: &Path, part: &ShardPlan) -> Result<()> {
        let ends = [shard.applied().0, shard.log_state().last].map(|id| id.map(|id| id.index));
        if ends != [Some(part.base.index); 2] {
            let problem = format!("does not end with entry {}", part.base.index);
            return Err(Error::damaged(&self.folder.path(&part.base.name), problem));
        }
        let largest = part.logs.iter().map(|object| object.bytes).fold(1, u64::max);
        let at_once = (BYTES_IN_FLIGHT / largest).clamp(GETS_AT_ONCE.0, GETS_AT_ONCE.1);
        let reads = stream::iter(part.logs.clone()).map(|object| {
            let folder = self.folder.clone();
            AbortOnDropHandle::new(self.runtime.spawn(async move { folder.read_log(object).await }))
        });
        let mut reads = reads.buffered(usize::try_from(at_once).unwrap_or(1));
        let (mut group, mut bytes) = (Vec::new(), 0);
        for object in &part.logs {
            let entries = self.wait(reads.next())?.expect("each object is read")??;
            group.extend(entries.into_iter().filter(|entry| entry.id.index > part.base.index));
            bytes += object.bytes;
            if bytes >= GROUP_BYTES_MAX {
                apply(shard, dir, std::mem::take(&mut group))?;
                checkpoint(shard, dir, shard.next_checkpoint())?;
                bytes = 0;
            }
            (self.progress)(object.bytes);
        }
        apply(shard, dir, group)?;
        // Consensus expects a vote of the last term. Every replica in the log is of another cluster.
        let term = shard.log_state().last.map_or(0, |last| last.term);
        let vote = shard.vote().unwrap_or_default();
        if vote.term < term {
            shard.save_vote(Vote { term, is_committed: false, ..vote })?;
        }
        flush(shard, dir)?;
        shard.mark_synced();
        flush(shard, dir)?;
        checkpoint(shard, dir, shard.checkpoint_now())
    }
}

fn apply(shard: &Shard, dir: &Path, entries: Vec<Entry>) -> Result<()> {
    let ids: Vec<LogId> = entries.iter().map(|entry| entry.id).collect();
    shard.append(entries)?;
    flush(shard, dir)?;
    shard.set_committed(ids.last().copied());
    shard.apply_all(&ids)?;
    while let Some(job) = shard.next_sidecar() {
        let result = job.run();
        shard.sidecar_done(&job, result);
    }
    Ok(())
}

/// Writes and syncs all that was appended.
fn flush(shard: &Shard, dir: &Path) -> Result<()> {
    while shard.has_unflushed() {
        if let Some(job) = shard.next_flush() {
            let result = job.run();
            shard.flushed(job, result)?;
        } else if let Some(job) = shard.next_prepare() {
            let result = job.run(PrepareMode::Allocate);
            if matches!(shard.prepared(job, result)?, Prepared::DiskFull) {
                return Err(no_room(dir));
            }
        } else {
            let message = format!("cannot add a segment to the log in {}", dir.display());
            return Err(Error::new(ErrorCode::Internal, message));
        }
    }
    Ok(())
}

fn checkpoint(shard: &Shard, dir: &Path, job: Option<prkdb_storage::CheckpointJob>) -> Result<()> {
    let Some(job) = job else { return Ok(()) };
    let (finished, result) = job.run();
    shard.checkpointed(finished, &result);
    match result? {
        CheckpointDone::Written { .. } => Ok(()),
        CheckpointDone::NoRoom => Err(no_room(dir)),
    }
}

fn no_room(dir: &Path) -> Error {
    StorageError::io("write to", dir)(io::ErrorKind::StorageFull.into()).into()
}
