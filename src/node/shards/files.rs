//! The shards of a data directory: created at the first start, opened at every one.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use prkdb_storage::{
    JudgedShard, Shard, ShardOptions, StorageError, TOMBSTONE_GRACE_MS,
    dir::DataDir,
    disk::{Disk, RealDisk},
    kv::window::PRODUCER_BYTES_MAX,
    log::options::{SEGMENT_BYTES_MAX_METADATA, TAIL_CACHE_BYTES},
};
use tracing::{info, warn};

use crate::server::directory::random;
use crate::{Config, Node, NodeError};

/// Returns the directory of a shard.
pub(crate) fn shard_dir(data_dir: &Path, shard: u32) -> PathBuf {
    data_dir.join(format!("shard-{shard:010}"))
}

/// Opens the metadata shard and the data shards; creates them, and as many data shards as are asked
/// for, if there are none.
///
/// All logs are read before the first is changed: damage in one leaves the whole directory as it is.
pub(crate) fn open_shards(
    node: &Node,
    directory: &DataDir,
    data_shards: u32,
) -> Result<Vec<(u32, Arc<Shard>)>, NodeError> {
    let data_dir = directory.path();
    if !is_begun(data_dir)? {
        create_shards(data_dir, data_shards)?;
    }
    let mut judged = Vec::new();
    for number in existing_shards(data_dir)? {
        judged.push((number, judge_shard(node, data_dir, number)?));
    }
    if let Err(error) = directory.make_room(&RealDisk) {
        warn!(%error, "cannot release the disk reserve");
    }
    let mut shards = Vec::new();
    for (number, (judged, started)) in judged {
        shards.push((number, settle_shard(node, number, judged, started)?));
    }
    let Some((_, metadata)) = shards.first() else { return Ok(shards) };
    let catalog = metadata.catalog();
    if shards.len() == 1 && catalog.collections.is_empty() {
        // A first start of an earlier release that ended here.
        for number in 1..=data_shards {
            create_shard(data_dir, number)?;
            shards.push((number, open_shard(node, data_dir, number)?));
        }
    }
    let hosts = |number| shards.iter().any(|(known, _)| *known == number);
    let places = catalog.collections.values().flat_map(|row| &row.partitions);
    if let Some(lost) = places.map(|place| place.shard).find(|shard| !hosts(*shard)) {
        return Err(missing(data_dir, lost));
    }
    if let Err(error) = directory.begin_ballast(&RealDisk) {
        warn!(%error, "no space to create the disk reserve");
    }
    Ok(shards)
}

/// Reads the log of one shard, and makes it ready for writes.
pub(super) fn open_shard(
    node: &Node,
    data_dir: &Path,
    number: u32,
) -> Result<Arc<Shard>, NodeError> {
    let (judged, started) = judge_shard(node, data_dir, number)?;
    settle_shard(node, number, judged, started)
}

/// Returns whether the first start has created all shards: the directory of the metadata shard is created last.
pub(crate) fn is_begun(data_dir: &Path) -> Result<bool, NodeError> {
    let failed = |path: &Path| {
        let path = path.to_path_buf();
        move |source| NodeError::Io { action: "list", path, source }
    };
    let metadata = shard_dir(data_dir, 0);
    if RealDisk.exists(&metadata).map_err(failed(&metadata))? {
        return Ok(true);
    }
    for number in shard_numbers(data_dir)? {
        let dir = shard_dir(data_dir, number);
        if !RealDisk.list(&dir).map_err(failed(&dir))?.is_empty() {
            return Err(missing(data_dir, 0));
        }
    }
    Ok(false)
}

fn create_shards(data_dir: &Path, data_shards: u32) -> Result<(), NodeError> {
    for number in (0..=data_shards).rev() {
        create_shard(data_dir, number)?;
    }
    Ok(())
}

fn shard_numbers(data_dir: &Path) -> Result<Vec<u32>, NodeError> {
    let names = RealDisk.list(data_dir).map_err(|source| NodeError::Io {
        action: "list",
        path: data_dir.to_path_buf(),
        source,
    })?;
    let number = |name: &std::ffi::OsString| {
        let digits = name.to_str()?.strip_prefix("shard-")?;
        (digits.len() == 10).then(|| digits.parse().ok()).flatten()
    };
    Ok(names.iter().filter_map(number).collect())
}

/// Returns the numbers of the shards in a directory, which rise by one from 0.
pub(crate) fn existing_shards(data_dir: &Path) -> Result<Vec<u32>, NodeError> {
    let numbers = shard_numbers(data_dir)?;
    match (0..).zip(&numbers).find(|(expected, found)| expected != *found) {
        Some((lost, _)) => Err(missing(data_dir, lost)),
        None => Ok(numbers),
    }
}

/// The error for a shard whose directory is missing.
fn missing(data_dir: &Path, shard: u32) -> NodeError {
    let source = StorageError::Corrupt {
        path: shard_dir(data_dir, shard),
        position: 0,
        expected: "the directory of the shard".to_owned(),
        found: "none".to_owned(),
    };
    NodeError::Shard { shard, source }
}

/// Returns how a shard's log is kept.
pub(crate) fn shard_options(config: &Config, cluster_id: [u8; 16], number: u32) -> ShardOptions {
    let largest = if number == 0 {
        config.segment_bytes.min(SEGMENT_BYTES_MAX_METADATA)
    } else {
        config.segment_bytes
    };
    ShardOptions {
        shard: number,
        cluster_id,
        segment_bytes_first: config.segment_bytes_first().min(largest),
        segment_bytes_max: largest,
        tail_cache_bytes: TAIL_CACHE_BYTES,
        producer_bytes_max: PRODUCER_BYTES_MAX,
        checkpoint_bytes: config.checkpoint_bytes,
        tombstone_grace_ms: TOMBSTONE_GRACE_MS,
    }
}

/// Creates the directory of a shard, if it is missing.
fn create_shard(data_dir: &Path, number: u32) -> Result<(), NodeError> {
    let dir = shard_dir(data_dir, number);
    let failed = |action| {
        let path = dir.clone();
        move |source: io::Error| NodeError::Io { action, path, source }
    };
    match RealDisk.create_dir(&dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => created.map_err(failed("create directory of shard"))?,
    }
    RealDisk.sync_dir(data_dir).map_err(failed("sync directory of shard"))
}

/// Reads the log of a shard; returns when that began, too.
fn judge_shard(
    node: &Node,
    data_dir: &Path,
    number: u32,
) -> Result<(JudgedShard, Duration), NodeError> {
    let dir = shard_dir(data_dir, number);
    let options = shard_options(node.config(), node.cluster_id(), number);
    let started = node.clock().monotonic();
    let (rng, now_ms) = (&mut random(&dir)?, node.clock().wall_ms());
    Shard::judge(Arc::new(RealDisk), &dir, &options, rng, now_ms)
        .map(|judged| (judged, started))
        .map_err(|source| NodeError::Shard { shard: number, source })
}

fn settle_shard(
    node: &Node,
    number: u32,
    judged: JudgedShard,
    started: Duration,
) -> Result<Arc<Shard>, NodeError> {
    if let Some(file) = judged.damaged_checkpoint() {
        warn!(
            shard = number,
            file = %file.display(),
            "no checkpoint that can be used: the whole log was read"
        );
    }
    let (shard, recovery) =
        judged.settle().map_err(|source| NodeError::Shard { shard: number, source })?;
    let took = node.clock().monotonic().saturating_sub(started);
    node.metrics().recovered(number, took, &recovery);
    info!(
        shard = number,
        entries = recovery.entries,
        bytes = recovery.read_bytes,
        checkpoint = recovery.checkpoint,
        checkpoint_bytes = recovery.checkpoint_bytes,
        ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
        "log recovered"
    );
    if recovery.cut_bytes > 0 || recovery.quarantined > 0 {
        warn!(
            shard = number,
            cut_bytes = recovery.cut_bytes,
            cut_entries = recovery.cut_entries,
            quarantined = recovery.quarantined,
            "cut a torn tail: it was never acknowledged"
        );
    }
    Ok(Arc::new(shard))
}
