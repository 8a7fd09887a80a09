//! Moves the purge mark, but keeps the entries that other replicas still need.

use std::{sync::atomic::Ordering, time::Duration};

use prkdb_proto::v1;
use prkdb_storage::{bug::bug, log::entry::LogId};

use super::{Group, Leadership, Replica};
use crate::{
    NodeError,
    raft::{connections::Purpose, transfer::Transfer},
    timeouts::PeerTimeout,
};

/// The mark is moved within this time, or later.
const PURGE_LIMIT: Duration = Duration::from_secs(10);
/// Time limit for asking the leader which entries are needed.
const ANSWER_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(1);
/// Garbage that may be kept for a replica of a small shard, if the disk has room.
const KEPT_GARBAGE_BYTES_MIN: u64 = 1 << 30;

impl Group {
    /// Moves the purge mark to an entry that a checkpoint covers.
    ///
    /// # Errors
    /// [`NodeError::Consensus`]; and if the checkpoint does not reach so far.
    ///
    /// # Panics
    /// If the mark would come to lie above the last checkpoint: a defect.
    pub(crate) async fn purge(&self, up_to: LogId) -> Result<(), NodeError> {
        let covered = self.shard.last_checkpoint().map(|(covered, _)| covered.index);
        assert!(Some(up_to.index) <= covered, "the purge mark stays below the last checkpoint");
        let raft = &self.raft;
        let reaches = |id: Option<u64>| id.is_some_and(|index| index >= up_to.index);
        let failed = |error: String| self.failed(error);
        raft.trigger().snapshot().await.map_err(|error| failed(error.to_string()))?;
        let wait = raft.wait(Some(PURGE_LIMIT));
        let built = wait.metrics(
            |metrics| reaches(metrics.snapshot.as_ref().map(|id| id.index)),
            "the last checkpoint is known",
        );
        built.await.map_err(|error| failed(error.to_string()))?;
        raft.trigger().purge_log(up_to.index).await.map_err(|error| failed(error.to_string()))?;
        let purged = wait.metrics(
            |metrics| reaches(metrics.purged.as_ref().map(|id| id.index)),
            "the log is purged",
        );
        purged.await.map(drop).map_err(|error| failed(error.to_string()))
    }

    /// Moves the purge mark to an entry that a checkpoint covers, unless earlier entries are kept for
    /// a replica that is behind. Then it moves the mark as far as that replica allows.
    ///
    /// # Errors
    /// As [`Group::purge`]; also if the entries are needed, or may be.
    pub(crate) async fn purge_shared(&self, up_to: LogId) -> Result<(), String> {
        if self.replicas().iter().any(|one| one.id != self.replica()) {
            let shared = self.shared_index().await?;
            // A follower keeps the entries in case it becomes the leader, and its disk may be smaller.
            let is_kept = || {
                self.options.catch_up_bytes.is_some()
                    || matches!(self.leadership(), Leadership::Leading(_))
                    || self.keeps_after(shared.max(self.purged_index()))
            };
            if up_to.index > shared && is_kept() {
                let allowed = self.shard.log_id_at(shared).filter(|_| shared > self.purged_index());
                if let Some(allowed) = allowed {
                    self.purge(allowed).await.map_err(|error| error.to_string())?;
                }
                return Err(format!("another replica needs the log from entry {shared} on"));
            }
        }
        self.purge(up_to).await.map_err(|error| error.to_string())
    }

    /// Moves the purge mark past each damaged entry that replication meets. A new leader reads old entries to find out
    /// what its followers have, and would never get past one. Never returns.
    pub(super) async fn purge_damage(&self) {
        let damage = &self.links.damage;
        let mut unreadable_to = damage.unreadable_to.subscribe();
        unreadable_to.mark_changed();
        while unreadable_to.changed().await.is_ok() {
            let Some(index) = *unreadable_to.borrow_and_update() else { continue };
            self.set_damaged(true);
            if self.is_alone() {
                continue;
            }
            let covered = || self.shard.last_checkpoint().map(|(covered, _)| covered.index);
            if covered() < Some(index) {
                let _taken = self.links.checkpointer.ask().await;
            }
            let up_to = self.shard.log_id_at(index).filter(|_| covered() >= Some(index));
            let Some(up_to) = up_to else { continue };
            damage.purged_to.fetch_max(index, Ordering::Relaxed);
            if let Err(error) = self.purge(up_to).await {
                tracing::warn!(%error, "cannot move the purge mark past damage; will retry");
            }
        }
    }

    /// A replica that follows the log needs no snapshot of which a part has arrived.
    pub(crate) fn forget_incoming(&self) {
        if let Ok(_alone) = self.receiving.try_lock() {
            // The next snapshot overwrites or removes leftover files.
            let _removed = self.options.disk.remove_dir_all(&self.options.incoming);
        }
    }

    /// Returns the last entry that no replica needs from another one, as the leader knows it.
    async fn shared_index(&self) -> Result<u64, String> {
        let (leader, member) = self.leader().ok_or("nobody leads")?;
        if leader == self.replica() {
            return self.index_all_have();
        }
        let link = self.links.to(leader, &member, Purpose::Control);
        let asked = v1::SharedIndexRequest { to: Some(link.replica_address()) };
        let mut client = link.client().map_err(|error| error.to_string())?;
        let reply =
            link.answer(self.timeouts().of(ANSWER_TIME_MAX), client.shared_index(asked)).await;
        reply.map(|reply| reply.index).map_err(|error| error.to_string())
    }

    /// Returns the last entry that every replica has, but for those that are too far behind.
    ///
    /// # Errors
    /// This replica does not lead.
    pub(crate) fn index_all_have(&self) -> Result<u64, String> {
        if !matches!(self.leadership(), Leadership::Leading(_)) {
            return Err("this replica does not lead".to_owned());
        }
        let others = self.replicas().into_iter().filter(|one| one.id != self.replica());
        Ok(others.filter_map(|one| self.kept_for(&one)).min().unwrap_or(u64::MAX))
    }

    /// Returns the entry after which the log is kept for a replica; `None` if it will get a snapshot.
    fn kept_for(&self, replica: &Replica) -> Option<u64> {
        // A new leader does not know what an absent voter has. The leader before it has not purged beyond that.
        let unknown = || if replica.is_voter { self.purged_index() } else { 0 };
        let matched = replica.matched.unwrap_or_else(unknown);
        let has = match self.links.transfers.of(replica.id) {
            // The replica needs the entries after its snapshot, however long the transfer takes.
            Some(Transfer::Underway(index)) => return Some(index.max(matched)),
            Some(Transfer::Done(index)) => index.max(matched),
            None => matched,
        };
        let (peers, node) = (&self.links.connections.peers, replica.member.node_id);
        // A deleted replica stays a member until its successor has a copy, which may fit only after cleaning.
        if peers.has_lost(node, self.options.shard, replica.id) && !bug!(LogKeptForLostReplica) {
            return None;
        }
        // The replica has no disk space for these entries, but it may have space for a copy of the cleaned log.
        if peers.is_blocked(node, self.options.shard) {
            return None;
        }
        // A full disk is no reason to send a snapshot to a replica that follows closely.
        let follows = self.options.catch_up_bytes.is_none()
            && replica.silence.is_some_and(|time| time <= self.options.silence_max())
            && self.is_near(replica);
        (follows || self.keeps_after(has)).then_some(has)
    }

    /// Returns whether this replica can keep the entries after one for another replica.
    fn keeps_after(&self, index: u64) -> bool {
        match self.options.catch_up_bytes {
            Some(limit) => self.shard.bytes_after(index).is_some_and(|bytes| bytes <= limit),
            None => self.shard.can_keep_after(index, KEPT_GARBAGE_BYTES_MIN),
        }
    }

    fn purged_index(&self) -> u64 {
        self.shard.log_state().purged.map_or(0, |mark| mark.index)
    }
}
