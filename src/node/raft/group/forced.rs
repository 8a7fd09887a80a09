//! A replica's part in a recovery, which is an election with another quorum: all replicas that are left.
//!
//! The recovery stands as a candidate with the best replica's log. Once all have voted for it, it appends one entry to that
//! replica: a membership in which only that one votes. The rules of Raft thus decide between two recoveries, and a crash
//! at any point leaves an ordinary log.
//!
//! The other replicas still have the old membership. So from their vote on they *abstain*: they do not campaign, and elect
//! only a log that has reached the recovery's term.

use prkdb_proto::v1;
use prkdb_storage::dir::{DirError, Note, ReplicaDir};
use tracing::info;

use super::{Group, peers::failed};
use crate::{
    raft::{membership_to_bytes, messages},
    threads::off_runtime,
};

impl Group {
    /// Returns the last membership of the log, as it stands there.
    pub(crate) fn membership(&self) -> bytes::Bytes {
        let metrics = openraft_rt::WatchReceiver::borrow_watched(&self.metrics);
        membership_to_bytes(metrics.membership_config.membership(), self.options.own.cluster_id)
    }

    /// Returns whether a log that ends in a term lacks the entry of a recovery for which this replica has voted.
    pub(super) fn is_before_recovery(&self, last_term: u64) -> bool {
        last_term < *self.recovery_term.borrow()
    }

    /// Returns whether this replica waits for the entry of a recovery.
    pub(crate) fn abstains(&self) -> bool {
        self.is_before_recovery(self.shard.log_state().last.map_or(0, |last| last.term))
    }

    fn set_recovery_term(&self, term: u64) -> u64 {
        let before = self.recovery_term.send_replace(term);
        self.update_candidacy();
        before
    }

    /// Reads from the replica's directory whether it has voted for a recovery.
    pub(crate) fn recall_recovery(&self, dir: &ReplicaDir) -> Result<(), DirError> {
        // A note without a term was cut short by a crash, before the vote was counted.
        if let Some(Ok(term)) =
            dir.read(self.options.disk.as_ref(), Note::Recovery)?.map(|text| text.parse())
        {
            self.set_recovery_term(term);
        }
        Ok(())
    }

    /// Lets the replica campaign again whenever its log has reached a recovery's entry. Never returns.
    pub(super) async fn end_abstentions(&self) {
        let mut terms = self.recovery_term.subscribe();
        loop {
            while self.abstains() {
                tokio::time::sleep(self.options.heartbeat).await;
            }
            self.update_candidacy();
            // The sender lives as long as this.
            let _changed = terms.changed().await;
        }
    }

    /// Votes for a recovery, durably. The caller makes one such call at a time.
    ///
    /// # Errors
    /// The replica has a newer log or a later term; the disk has failed.
    pub(crate) async fn vote_for_recovery(
        &self,
        request: &v1::VoteRequest,
        dir: ReplicaDir,
    ) -> Result<(), String> {
        let mut asked = messages::to_vote_request(request).map_err(failed)?;
        // A leader that was heard a moment ago is lost, or has no majority.
        asked.leadership_transfer_from = Some(self.own_vote().await?);
        let (term, earlier) = (asked.vote.leader_id.term, *self.recovery_term.borrow());
        self.set_recovery_term(term.max(earlier));
        if !self.raft.vote(asked).await.map_err(failed)?.vote_granted {
            self.set_recovery_term(earlier);
            return Err("a replica has a newer log or a later term".to_owned());
        }
        assert!(term >= earlier, "the terms of votes do not fall");
        let disk = std::sync::Arc::clone(&self.options.disk);
        let store = move || {
            dir.erase(disk.as_ref(), Note::Recovery)?;
            dir.write(disk.as_ref(), Note::Recovery, &term.to_string())
        };
        off_runtime("recover", store).await.map_err(failed)?.map_err(failed)?;
        if self.is_truncated() {
            // The fence records the loss, and the replica abstains until it has the recovery's entry.
            self.end_doubt();
        }
        info!(shard = self.options.shard, term, "recovery: a replica has voted");
        Ok(())
    }

    /// Appends the membership of a recovery for which all replicas have voted, and begins to lead.
    ///
    /// # Errors
    /// A later recovery has got this replica's vote.
    pub(crate) async fn append_for_recovery(
        &self,
        request: v1::AppendRequest,
    ) -> Result<(), String> {
        let request = messages::to_append(request).map_err(failed)?;
        if self.raft.append_entries(request).await.map_err(failed)?.is_err() {
            return Err("another recovery has begun".to_owned());
        }
        info!(shard = self.options.shard, "recovery: the shard goes on from this replica");
        self.raft.trigger().elect(false).await.map_err(failed)
    }
}
