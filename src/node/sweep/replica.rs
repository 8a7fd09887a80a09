//! The sweep of one replica: see `prkdb_storage::Sweep`.

use std::sync::{Arc, Mutex};

use prkdb_driver::{Swept, signal::lock};
use prkdb_storage::{Obstacle, Rewritten, Sweep, SweepScope, bug::bug, sequencer::WriteRequest};
use tokio::time::sleep;
use tracing::{debug, info};

use super::{PAUSES, Step, Wait, patiently, stopped};
use crate::{Node, archive, catalog, shards::ShardHandle};

/// A sweep whose boundary is sealed.
pub(super) struct Begun<'a> {
    node: &'a Arc<Node>,
    handle: &'a ShardHandle,
    sweep: Arc<Mutex<Sweep>>,
    installs: u64,
}

/// Waits until the catalogue and the replica have every acknowledged write.
pub(super) async fn catch_up(node: &Node, handle: &ShardHandle) -> Step {
    if bug!(SweepWithoutBarrier) {
        return Ok(());
    }
    node.catch_up_catalog().await.map_err(|failure| failure.to_string())?;
    handle.read_barrier().await.map_err(|failure| failure.to_string())
}

/// Has the leader commit an entry that changes nothing, and waits until it is applied here.
async fn advance(node: &Node, handle: &ShardHandle) -> Step {
    let written = catalog::shards::send(node, handle.number, vec![WriteRequest::empty_record()]);
    Box::pin(written).await.map_err(|failure| failure.to_string())?;
    handle.read_barrier().await.map_err(|failure| failure.to_string())
}

async fn checkpoint(node: &Node, handle: &ShardHandle) -> Step {
    let _turn = node.sweeps.turn.lock().await;
    handle.checkpoint().await.map_err(|failure| failure.to_string())
}

impl<'a> Begun<'a> {
    /// Catches up, seals the active segment, and takes a checkpoint.
    pub(super) async fn new(
        node: &'a Arc<Node>,
        handle: &'a ShardHandle,
        scope: SweepScope,
    ) -> Step<Self> {
        patiently(handle, || catch_up(node, handle)).await?;
        let shard = &handle.shard;
        let sealed = handle.sweeper.seal().await.map_err(stopped)?;
        let boundary = sealed.map_err(|obstacle| obstacle.to_string())?;
        let begin = || async {
            let unsealed = || "the log cannot begin a new segment".to_owned();
            if shard.waits_to_seal() {
                return Err(unsealed());
            }
            advance(node, handle).await?;
            let installs = shard.installs();
            let sweep = shard.begin_sweep(boundary, scope, node.clock().wall_ms());
            Ok((sweep.ok_or_else(unsealed)?, installs))
        };
        let (sweep, installs) = patiently(handle, begin).await?;
        checkpoint(node, handle).await?;
        Ok(Self { node, handle, sweep: Arc::new(Mutex::new(sweep)), installs })
    }

    /// Returns whether [`Begun::finish`] may succeed when it is called again.
    pub(super) fn can_continue(&self) -> bool {
        self.handle.shard.installs() == self.installs
    }

    /// Returns the segments that were replaced so far.
    pub(super) fn rewritten(&self) -> Rewritten {
        self.handle.shard.rewritten(&lock(&self.sweep))
    }

    /// As [`Sweep::within_lag`].
    pub(super) fn within_lag(&self) -> Vec<(u32, i64)> {
        lock(&self.sweep).within_lag().collect()
    }

    /// Marks and rewrites, and takes the checkpoint that removes the replaced files. Calls `progress` after each step.
    pub(super) async fn finish(&self, progress: impl Fn(Rewritten)) -> Step {
        let Self { node, handle, .. } = *self;
        self.rewrite(progress).await?;
        // The wait of the tombstones whose values are gone begins when the log's time advances.
        patiently(handle, || advance(node, handle)).await?;
        if !bug!(SweepWithoutSecondCheckpoint) {
            checkpoint(node, handle).await?;
        }
        let Rewritten { segments, read_bytes, written_bytes } = self.rewritten();
        info!(shard = handle.number, segments, read_bytes, written_bytes, "a sweep has ended");
        Ok(())
    }

    async fn rewrite(&self, progress: impl Fn(Rewritten)) -> Step {
        let Self { node, handle, .. } = *self;
        let (mut wait, mut may_ask_archive) = (Wait::new(), archive::is_used(node));
        loop {
            let turn = node.sweeps.turn.lock().await;
            let swept = handle.sweeper.step(&self.sweep).await.map_err(stopped)?;
            drop(turn);
            progress(self.rewritten());
            match swept {
                Swept::Done => return Ok(()),
                Swept::Worked => wait = Wait::new(),
                Swept::Busy => sleep(PAUSES.0).await,
                Swept::NotPurged(_) if std::mem::take(&mut may_ask_archive) => {
                    // The next regular restore point may be an hour away.
                    if let Err(failure) = archive::request_point(node).await {
                        debug!(shard = handle.number, %failure, "no restore point for a sweep");
                    }
                }
                Swept::NotPurged(reason) => wait.retry(handle, reason).await?,
                Swept::Failed(reason) => return Err(reason),
                Swept::Waits(obstacle @ Obstacle::Replaced) => return Err(obstacle.to_string()),
                Swept::Waits(obstacle) => wait.retry(handle, obstacle.to_string()).await?,
            }
        }
    }

    /// Checks that a finished sweep has read everything, and that the files which it has replaced are gone.
    pub(super) async fn verify(&self) -> Step {
        if bug!(SweepWithoutSecondCheckpoint) {
            return Ok(());
        }
        if let Some(reason) = lock(&self.sweep).unreadable() {
            return Err(format!("a segment cannot be read: {reason}"));
        }
        let list = || async {
            let sweep = Arc::clone(&self.sweep);
            let left = self.handle.sweeper.run(move |shard| shard.left_by(&lock(&sweep)));
            match left.await.map_err(stopped)?.map_err(|error| error.to_string())? {
                Some(path) => Err(format!("{} could not be deleted", path.display())),
                None => Ok(()),
            }
        };
        patiently(self.handle, list).await
    }

    /// Waits until nobody copies the files that a finished sweep has replaced.
    pub(super) async fn await_copies(&self) -> Step {
        let check = || {
            let is_copied = self.handle.shard.is_copied_from_before(&lock(&self.sweep));
            let reason = "a backup, the archive or another replica still copies the old segments";
            std::future::ready(if is_copied { Err(reason.to_owned()) } else { Ok(()) })
        };
        patiently(self.handle, check).await
    }
}
