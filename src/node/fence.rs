//! The fence keeps nodes that a recovery has declared lost away from those that go on.
//!
//! It lists the data directories that took part, and each of them stores it. A node that joins later copies it. Every call between
//! nodes, and every answer, carries a *pass* that says which fence its sender has.
//!
//! Does not know: how a recovery decides. `cluster/recovery` does.

mod file;
mod number;
mod wire;

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use prkdb_driver::signal::lock;
use prkdb_proto::v1::Fence;
use prkdb_storage::{bug::bug, disk::Disk, kv::catalog::Catalog, sequencer::WriteRequest};
use prkdb_types::{ErrorCode, crc::crc32c};
use prost::Message as _;
use tokio_util::sync::CancellationToken;
use tracing::error;

pub(crate) use self::{
    number::{min_epoch, next_number, offset_after},
    wire::{Channel, Visit, refusal},
};
use crate::{Node, NodeError, outcome::Failure, rows::cluster_property, threads::off_runtime};

/// The property of the cluster with the number of the last fence whose recovery has ended.
pub(crate) const SETTLED: &str = "recovery";

/// Who sends a call or an answer. All zeros for a node without data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Pass {
    cluster: u128,
    incarnation: u64,
    /// The number and the checksum of its fence.
    fence: (u64, u32),
}

#[derive(Debug, Default)]
struct Own {
    pass: Pass,
    fence: Arc<Fence>,
}

/// The fence of a node.
#[derive(Debug, Default)]
pub(crate) struct Fencing {
    own: ArcSwap<Own>,
    /// The number of the fence in `own`, for the paths of writes and entries.
    number: AtomicU64,
    /// The highest number that the catalogue has called settled.
    settled: AtomicU64,
    /// The latest fence that peers have named before the node had data, by cluster.
    offered: Mutex<BTreeMap<Bytes, Fence>>,
    /// Cancelled when a node with a later fence refuses this one.
    shut_out: CancellationToken,
    /// Held while a step of a recovery changes the data directory.
    pub(crate) changing: tokio::sync::Mutex<()>,
}

impl Own {
    /// Returns whether a node may talk to this one. An older release has no pass, and cannot have taken part in a recovery.
    fn admits(&self, other: Option<Pass>) -> bool {
        let is_survivor =
            |other: Pass| self.fence.survivors.iter().any(|it| it.incarnation == other.incarnation);
        self.fence.number == 0
            || bug!(NoFence)
            || other.is_some_and(|other| {
                // Other checks refuse another cluster, and a node with a later fence decides by that one.
                other.cluster != self.pass.cluster
                    || other.fence.0 > self.fence.number
                    || other.fence == self.pass.fence
                    || is_survivor(other)
            })
    }
}

impl Fencing {
    /// Returns the fence; its number is 0 if the cluster has had no recovery.
    pub(crate) fn get(&self) -> Arc<Fence> {
        Arc::clone(&self.own.load().fence)
    }

    pub(crate) fn number(&self) -> u64 {
        self.number.load(Ordering::Acquire)
    }

    /// Returns whether the node has read its fence, or chosen one for a new directory.
    pub(crate) fn is_open(&self) -> bool {
        self.own.load().pass.cluster != 0
    }

    /// Notes the fence of a cluster that this node may join.
    pub(crate) fn offer(&self, cluster: Bytes, fence: Fence) {
        if !self.is_open() {
            let mut offered = lock(&self.offered);
            let known = offered.entry(cluster).or_default();
            if fence.number > known.number {
                *known = fence;
            }
        }
    }

    /// Waits until a survivor refuses this node, stores that, and returns the error that stops the node.
    pub(crate) async fn shut_out(&self, node: &Arc<Node>) -> NodeError {
        self.shut_out.cancelled().await;
        let owner = Arc::clone(node);
        let mark = move || file::mark_fenced(owner.disk(), &owner.config().data_dir);
        if let Err(error) = off_runtime("fence", mark).await.flatten() {
            error!(%error, "cannot record that this node was declared lost: do not start it again with this data directory");
        }
        declared_lost(node.node_id(), &node.config().data_dir)
    }
}

/// Returns the fence that a data directory stores, or the error that prevents its node from starting.
pub(crate) fn read_stored(
    disk: &dyn Disk,
    data_dir: &Path,
    node_id: u64,
) -> Result<Fence, NodeError> {
    if file::is_fenced(disk, data_dir)? {
        return Err(declared_lost(node_id, data_dir));
    }
    file::read(disk, data_dir)
}

fn declared_lost(node_id: u64, data_dir: &Path) -> NodeError {
    NodeError::Cluster {
        code: ErrorCode::IdentityMismatch,
        reason: format!("node {node_id} was declared lost: its cluster was recovered without it"),
        hint: format!(
            "to use this machine again, move {} away, and run prkdb serve --join HOST:PORT with a node of the recovered cluster. Keep the old directory, which may have writes that the cluster has lost",
            data_dir.display()
        ),
    }
}

/// Returns the number of the last fence whose recovery has ended.
pub(crate) fn settled_in(catalog: &Catalog) -> u64 {
    cluster_property(catalog, SETTLED).and_then(|text| text.parse().ok()).unwrap_or(0)
}

impl Node {
    pub(crate) fn fencing(&self) -> &Arc<Fencing> {
        &self.connections().fencing
    }

    /// Reads the fence of the data directory, or stores a later one that the peers have named.
    ///
    /// # Errors
    /// [`ErrorCode::IdentityMismatch`] if the node was declared lost. Together with other lost nodes, it could otherwise
    /// acknowledge writes whenever it cannot reach a survivor.
    pub(crate) async fn open_fence(self: &Arc<Self>) -> Result<(), NodeError> {
        let node = Arc::clone(self);
        let read = move || read_stored(node.disk(), &node.config().data_dir, node.node_id());
        let stored = off_runtime("open", read).await??;
        let offered = lock(&self.fencing().offered).remove(self.cluster_id().as_slice());
        match offered.filter(|offered| offered.number > stored.number) {
            Some(later) => self.set_fence(later).await,
            None => {
                self.use_fence(stored);
                Ok(())
            }
        }
    }

    /// Makes a fence durable, and then uses it.
    pub(crate) async fn set_fence(self: &Arc<Self>, fence: Fence) -> Result<(), NodeError> {
        assert!(fence.number > self.fencing().number(), "a fence is only replaced by a later one");
        let (node, stored) = (Arc::clone(self), fence.clone());
        off_runtime("fence", move || file::write(node.disk(), &node.config().data_dir, &stored))
            .await??;
        self.use_fence(fence);
        Ok(())
    }

    fn use_fence(&self, fence: Fence) {
        let (fencing, number) = (self.fencing(), fence.number);
        let pass = Pass {
            cluster: u128::from_be_bytes(self.cluster_id()),
            incarnation: self.identity().map_or(0, |identity| identity.incarnation),
            fence: (number, crc32c(&fence.encode_to_vec())),
        };
        fencing.own.store(Arc::new(Own { pass, fence: Arc::new(fence) }));
        fencing.number.store(number, Ordering::Release);
    }

    /// Returns whether a recovery has begun, and this node has not learnt of its end. Until then the catalogue and the
    /// layout stay as they are.
    pub(crate) fn is_recovering(&self) -> bool {
        let fencing = self.fencing();
        let number = fencing.number();
        number > fencing.settled.load(Ordering::Relaxed) && {
            let settled = settled_in(&self.catalog());
            fencing.settled.fetch_max(settled, Ordering::Relaxed);
            number > settled
        }
    }

    /// Returns the shards that the unfinished recovery lets go on without a majority.
    pub(crate) fn forced_shards(&self) -> Vec<u32> {
        let (fence, settled) = (self.fencing().get(), settled_in(&self.catalog()));
        fence.forced.iter().filter(|it| it.number > settled).map(|it| it.shard).collect()
    }

    /// Returns whether an unfinished recovery has forced a shard. Readers may then be beyond the ends of its partitions.
    pub fn is_recovering_shard(&self, shard: u32) -> bool {
        self.is_recovering() && self.forced_shards().contains(&shard)
    }

    /// Returns whether a write has to wait for the end of a recovery. A new record would take the offset of a lost one.
    pub(crate) fn waits_for_recovery(&self, shard: u32, request: &WriteRequest) -> bool {
        self.is_recovering_shard(shard) && {
            let catalog = self.catalog();
            let is_internal =
                |id: &u32| catalog.collections.get(id).is_some_and(|row| row.name.is_system());
            request.places().iter().any(|(collection, _)| !is_internal(collection))
        }
    }

    /// Returns the number of the last fence under which some of these shards may have lost writes; 0 if none has.
    pub fn last_loss(&self, is_meant: impl Fn(u32) -> bool) -> u64 {
        let fence = self.fencing().get();
        fence.forced.iter().filter(|it| is_meant(it.shard)).map(|it| it.number).max().unwrap_or(0)
    }

    /// Returns the id of the history to which offsets belong: that of the cluster, and after a loss the number of its fence.
    pub(crate) fn history_id(&self) -> Bytes {
        let loss = self.last_loss(|_| true).to_be_bytes();
        let suffix = if loss == [0; 8] { &[][..] } else { &loss };
        [&self.cluster_id(), suffix].concat().into()
    }
}

/// Returns the refusal of a change that has to wait for the end of a recovery.
pub(crate) fn recovering() -> Failure {
    Failure::new(ErrorCode::NoLeader, "a recovery has not finished yet").with_hint("prkdb status")
}

#[cfg(test)]
mod tests {
    use prkdb_proto::v1::fence::Survivor;

    use super::*;

    #[test]
    fn a_fence_admits_its_survivors_and_those_that_have_it_and_no_other_member() {
        let pass = |incarnation, fence| Pass { cluster: 7, incarnation, fence };
        let survivors = vec![Survivor { incarnation: 11, ..Survivor::default() }];
        let own = Own {
            pass: pass(10, (2, 99)),
            fence: Arc::new(Fence { number: 2, survivors, ..Fence::default() }),
        };
        let admits = |other| own.admits(Some(other));
        assert!(admits(pass(11, (0, 0))), "a survivor that has not stored it yet");
        assert!(admits(pass(12, (2, 99))), "a node that has joined since");
        assert!(admits(Pass::default()), "a node without data");
        assert!(!admits(pass(12, (0, 0))) && !admits(pass(12, (1, 99))), "lost nodes");
        assert!(!admits(pass(12, (2, 98))), "a recovery of the other half");
        assert!(!own.admits(None) && Own::default().admits(None), "an older release");
    }
}
