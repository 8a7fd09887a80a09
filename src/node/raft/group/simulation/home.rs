//! The data directory of a simulated node. It is opened by the code that opens a real one.

use std::{path::Path, sync::Arc};

use prkdb_storage::{
    ShardOptions,
    clock::{Clock, SeededRng},
    dir::{ClusterId, DataDir, DirError, Kind, Note, ReplicaDir, Wanted},
    disk::{Disk, sim::SimDisk},
};

use super::{CLUSTER_ID, SHARD};
use crate::{
    NodeError,
    shards::{
        Cause, Finding,
        recovery::{Found, Open, Replicas, Site},
    },
};

/// The data directory on a node's disk.
pub const DATA_DIR: &str = "/data";

/// A data directory during one life of its node.
#[derive(Debug)]
pub struct Home {
    pub(super) node: u64,
    /// Rises with each start.
    pub(super) life: u64,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) disk: Arc<dyn Disk>,
    first_id: u64,
    rng: SeededRng,
}

/// A replica whose log is open.
#[derive(Debug)]
pub struct Opened(pub(super) Found<Open>);

fn options(shard: u32) -> ShardOptions {
    ShardOptions {
        shard,
        cluster_id: CLUSTER_ID,
        segment_bytes_first: 64 << 10,
        segment_bytes_max: 64 << 10,
        tail_cache_bytes: 16 << 10,
        producer_bytes_max: 1 << 20,
        checkpoint_bytes: u64::MAX,
        tombstone_grace_ms: 1000,
    }
}

impl Home {
    /// Opens the directory, and creates it at the node's first start. Returns its replicas, the one that serves first.
    ///
    /// # Errors
    /// What would end a node.
    pub fn open(
        disk: &SimDisk,
        (node, life): (u64, u64),
        clock: Arc<dyn Clock>,
    ) -> Result<(Self, Vec<Opened>), NodeError> {
        let (path, mut rng) = (Path::new(DATA_DIR), SeededRng::new(life));
        let wanted =
            Wanted { kind: Kind::Node, node_id: node, cluster_id: Some(ClusterId(CLUSTER_ID)) };
        if let Err(damaged @ DirError::Corrupt { .. }) = DataDir::inspect(disk, path, &wanted) {
            let why = Finding::new(Cause::DamagedIdentity, &damaged).to_note();
            DataDir::replace_identity(disk, path, (&wanted, &why), clock.as_ref(), &mut rng)?;
        }
        let first_id =
            DataDir::open(disk, path, &wanted, clock.as_ref(), &mut rng)?.identity().replica();
        let is_first_start = ReplicaDir::list(disk, path)?.is_empty();
        if is_first_start {
            let created = disk.create_dir(ReplicaDir::first(path, SHARD).path());
            created.and_then(|()| disk.sync_dir(path)).expect("a new disk has room");
        }
        let mut home = Self { node, life, clock, disk: Arc::new(disk.clone()), first_id, rng };
        let site = &mut home.site();
        let mut judged = Replicas::read(site)?;
        if !is_first_start {
            judged.distrust_empty();
        }
        let opened = judged.settle(site)?.begin_repairs(site)?;
        Ok((home, opened.into_iter().map(Opened).collect()))
    }

    fn site(&mut self) -> Site<'_> {
        Site {
            disk: Arc::clone(&self.disk),
            path: Path::new(DATA_DIR),
            first_id: self.first_id,
            options: &options,
            clock: self.clock.as_ref(),
            rng: &mut self.rng,
            trusts_log: false,
            is_copy: false,
        }
    }

    /// Creates the replica that is to replace one in which damage was found.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn begin_successor(&mut self) -> Result<Opened, NodeError> {
        self.site().begin_successor(SHARD, Finding::new(Cause::DamagedRecord, &"")).map(Opened)
    }

    /// Ends the repair that has made `new` the node's replica. A simulated disk deletes no directory, so the old ones
    /// are retired.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn end_repair(&self, new: &ReplicaDir) -> Result<(), DirError> {
        let (disk, path) = (self.disk.as_ref(), Path::new(DATA_DIR));
        for old in ReplicaDir::list(disk, path)?.iter().filter(|dir| *dir != new) {
            old.write(disk, Note::Retired, "")?;
        }
        new.erase(disk, Note::Filling)
    }
}
