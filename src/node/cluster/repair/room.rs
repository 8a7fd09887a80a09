//! A node makes room for a new replica: if the disk cannot hold both, the old one goes before the new one votes.
//!
//! The node starts the new replica first, and so reports that it is not sound. Then it asks the shard's leader, which asks all
//! other voters. Of two nodes that do this at once, at least one is seen by the other's question, and so at most one goes on.
//!
//! The old replica stays a voter that never answers, as after the loss of a disk, until the new one takes its place.

use std::{sync::Arc, time::Duration};

use prkdb_proto::v1::replace_reply::State;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{BLOCKED_PAUSE, PAUSE, Question};
use crate::{
    Node, NodeError,
    cluster::{Cluster, replacing::STEP_TIME_MAX},
    raft::Offered,
    shards::{Cause, Finding, ShardHandle, files},
    threads::off_runtime,
};

/// A new replica does not fit on the disk.
#[derive(Clone, Copy, Debug)]
struct Lack {
    needed: u64,
    free: u64,
    /// The bytes of the old replica.
    old: u64,
}

impl Cluster<'_> {
    /// Begins the repair of a replica that has no room for the snapshot that it needs.
    pub(super) fn watch_room(self, handle: &ShardHandle) {
        match self.unfit_snapshot(handle) {
            Some(_) => {
                // The sizes change, so only the obstacle of the repair reports them.
                let detail =
                    "it needs a copy from the leader, which does not fit beside its own files";
                self.begin_repair(handle.number, &Finding::new(Cause::NoRoom, &detail));
            }
            None => self.repairs.forget_unbegun(handle.number, Cause::NoRoom),
        }
    }

    /// Returns the copy that a replica needs, if it does not fit beside the replica's files.
    fn unfit_snapshot(self, handle: &ShardHandle) -> Option<Offered> {
        let offered = handle.group.refused_snapshot().or_else(|| self.copy_for_blocked(handle))?;
        (offered.needed_bytes(self.node.config().segment_bytes) > self.free_bytes())
            .then_some(offered)
    }

    /// Returns the leader's copy for a follower without space for its next entry, if that fits in place of its files. The
    /// leader offers no snapshot while it still has the entries that the follower lacks.
    fn copy_for_blocked(self, handle: &ShardHandle) -> Option<Offered> {
        if !handle.is_blocked() || handle.leads_group() {
            return None;
        }
        let copy = Offered { bytes: self.reported_log_bytes(handle.number)?, held: 0 };
        let room = self.free_bytes().saturating_add(handle.shard.stats().log_bytes);
        (copy.needed_bytes(self.node.config().segment_bytes) <= room).then_some(copy)
    }

    fn free_bytes(self) -> u64 {
        self.node.measure_disk_space().map_or(u64::MAX, |(free, _)| free)
    }

    /// Returns what is missing for the new replica of a shard, which may not run yet.
    fn lack(self, shard: u32, new: Option<&ShardHandle>) -> Option<Lack> {
        let refused = new.and_then(|new| new.group.refused_snapshot());
        // Whatever a leader has begun to fill is finished.
        let has_begun = new.is_some_and(|new| new.shard.log_state().last.is_some());
        if new.is_some_and(|new| new.group.has_vote()) || (has_begun && refused.is_none()) {
            return None;
        }
        let config = self.node.config();
        let sizes = files::sizes(self.node.disk(), &config.data_dir, shard, new.map(|it| &it.dir));
        let offered = refused.unwrap_or_else(|| {
            let to_old = self.node.shards().get(shard).and_then(|it| it.group.refused_snapshot());
            let reported = || self.reported_log_bytes(shard);
            let bytes = to_old.map(|it| it.bytes).or_else(reported).unwrap_or(sizes.largest_old);
            Offered { bytes, held: sizes.new }
        });
        let (needed, free) = (offered.needed_bytes(config.segment_bytes), self.free_bytes());
        (needed > free).then_some(Lack { needed, free, old: sizes.old })
    }

    /// Asks the leader whether the shard can do without this node's old replica; returns why not.
    async fn objection(self, new: &ShardHandle, stop: &CancellationToken) -> Option<String> {
        let asking = self.ask_leader(new.number, Question::IsSpare(new.group.replica()));
        let Some(reply) = stop.run_until_cancelled(asking).await.flatten() else {
            return Some("no leader confirms that the other voters are healthy".to_owned());
        };
        (reply.state() != State::Removed).then_some(reply.reason)
    }
}

/// Takes the next step towards room for a new replica. Returns the pause before the next; `None` if the repair can go on.
pub(super) async fn make(
    node: &Arc<Node>,
    shard: u32,
    cause: Cause,
    new: Option<&Arc<ShardHandle>>,
    stop: &CancellationToken,
) -> Result<Option<Duration>, NodeError> {
    let (cluster, shards) = (node.cluster(), node.shards());
    let old = shards.get(shard).filter(|it| new.is_none_or(|new| !Arc::ptr_eq(it, new)));
    // The old replica takes the next offer, or another leader still has the entries that it lacks.
    let can_catch_up = |old: &&Arc<ShardHandle>| {
        cause == Cause::NoRoom
            && cluster.unfit_snapshot(old).is_none()
            && new.is_none_or(|new| !is_member(new, old))
    };
    if let Some(old) = old.as_ref().filter(can_catch_up) {
        if let Some(new) = new {
            cluster.repairs.block(shard, None);
            withdraw(node, old, new).await?;
        }
        return Ok(Some(PAUSE));
    }
    let Some(Lack { needed, free, old: old_bytes }) = cluster.lack(shard, new.map(AsRef::as_ref))
    else {
        return Ok(None);
    };
    let fits_without_old = needed <= free.saturating_add(old_bytes);
    let blocked = |why: &str, pause| {
        let mut reason =
            format!("a copy needs {needed} bytes, but only {free} are free: free disk space{why}");
        if fits_without_old && cluster.is_standby(node.node_id()) {
            reason += ". To discard the outdated copy instead, restart this standby with an empty data directory, and run: prkdb replication add ";
            reason += node.advertised();
        }
        cluster.repairs.block(shard, Some(reason));
        Ok(Some(pause))
    };
    // Every request needs the catalogue, so its replica runs until another one serves.
    let is_running = old.is_some();
    if !fits_without_old || (shard == 0 && is_running) || !node.config().repairs {
        return blocked("", BLOCKED_PAUSE);
    }
    // Only the start of the new replica follows: the leader hears of it in the next step.
    let Some(new) = new else { return Ok(None) };
    assert!(cluster.repairs.is_filling(new), "the other nodes see that this one is not sound");
    let stays = |why: String| format!(". The old files stay, because {why}");
    if let Some(why) = cluster.objection(new, stop).await {
        return blocked(&stays(why), BLOCKED_PAUSE);
    }
    if old.as_ref().is_some_and(|old| can_catch_up(&old)) {
        return Ok(Some(PAUSE));
    }
    drop(old);
    if is_running {
        shards.stop(shard).await?;
        // The other voters must also have the entries that it has acknowledged since the first answer.
        if let Some(why) = cluster.objection(new, stop).await {
            if !stop.is_cancelled()
                && let Err(error) = shards.start(node, shard).await
            {
                warn!(shard, %error, "cannot start the old replica again");
            }
            return blocked(&stays(why), node.timeouts().of(STEP_TIME_MAX));
        }
    }
    warn!(
        shard,
        needed, free, "the old replica is deleted to free disk space: the other voters are healthy"
    );
    keep_only(node, new).await?;
    cluster.repairs.block(shard, None);
    Ok(Some(PAUSE))
}

/// Returns whether a leader has added a new replica to the shard, as far as this node knows.
fn is_member(new: &ShardHandle, old: &ShardHandle) -> bool {
    new.shard.log_state().last.is_some()
        || old.group.replicas().iter().any(|it| it.id == new.group.replica())
}

/// Ends a repair without its new replica, once the old one has caught up.
async fn withdraw(node: &Arc<Node>, old: &ShardHandle, new: &ShardHandle) -> Result<(), NodeError> {
    if old.group.read_barrier().await.is_ok() && !is_member(new, old) {
        node.shards().stop_second(old.number).await;
        keep_only(node, old).await?;
        node.cluster().repairs.cancel(old.number);
        info!(shard = old.number, "the old replica has caught up, and needs no repair");
    }
    Ok(())
}

/// Deletes the other replicas of a shard, which have stopped.
async fn keep_only(node: &Arc<Node>, kept: &ShardHandle) -> Result<(), NodeError> {
    assert!(
        node.shards().both(kept.number).all(|it| it.dir == kept.dir),
        "a replica that runs may vote, and keeps its files"
    );
    let (node, dir) = (Arc::clone(node), kept.dir.clone());
    let remove = move || {
        files::remove_other_replicas(node.disk(), &node.config().data_dir, dir.shard(), Some(&dir))
    };
    off_runtime("repair", remove).await?
}
