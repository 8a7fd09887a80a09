//! Operations of a connected member.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::{CommitKey, MemberAssignment, Membership, Present, Wait, balance, lock};
use crate::{
    groups::{Roster, store},
    outcome::Failure,
};

impl Membership {
    /// Returns the current assignment.
    pub fn assignment(&mut self) -> MemberAssignment {
        self.assignment.borrow_and_update().clone()
    }

    /// Waits until the assignment changes; `false`: the member was removed, or has to rejoin.
    ///
    /// Cancel safety: no change is lost.
    pub async fn changed(&mut self) -> bool {
        self.assignment.changed().await.is_ok()
    }

    /// Records a heartbeat.
    pub fn heartbeat(&self) {
        if let Some(live) = self.node.coordinator().live(&self.group) {
            let mut present = lock(&live.present);
            if self.is_in(&present) {
                present.attendance.heartbeat(&self.id, Instant::now());
            }
        }
    }

    /// Records that the member has released partitions.
    ///
    /// # Errors
    /// The errors of writing the group's row.
    pub async fn release(&self, partitions: &BTreeSet<CommitKey>) -> Result<(), Failure> {
        let (live, _turn) = self.node.coordinator().enter(&self.node, &self.group).await?;
        if !self.is_in(&lock(&live.present)) {
            return Ok(());
        }
        // The member keeps partitions that it was not asked to release.
        let asked = self.assignment.borrow().revoked.clone();
        let released: BTreeSet<CommitKey> = asked.intersection(partitions).copied().collect();
        let keys: Vec<CommitKey> = released.iter().copied().collect();
        let group = store::read_commits(&self.node, &self.group, &keys).await?;
        let last = |key: &CommitKey| Some((*key, group.last_sequence(&self.id, *key)?));
        let release = |roster: &mut Roster| {
            roster.release(&self.id, &released);
            if let Some(member) = roster.members.get_mut(&self.id) {
                member.released.extend(keys.iter().filter_map(last));
            }
        };
        balance(&self.node, &self.group, &live, release).await
    }

    /// Removes the member, and assigns its partitions to others at once, unless a later stream of it exists.
    ///
    /// # Errors
    /// The errors of writing the group's row.
    pub async fn leave(self) -> Result<(), Failure> {
        if self.wait == Wait::Session {
            return Ok(());
        }
        let (live, _turn) = self.node.coordinator().enter(&self.node, &self.group).await?;
        if !self.is_in(&lock(&live.present)) {
            return Ok(());
        }
        balance(&self.node, &self.group, &live, |roster| roster.leave(&self.id)).await
    }

    /// Returns whether this is the latest stream of the member.
    fn is_in(&self, present: &Present) -> bool {
        present.streams.get(&self.id).is_some_and(|(number, _)| *number == self.number)
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        let Some(live) = self.node.coordinator().live(&self.group) else { return };
        let mut present = lock(&live.present);
        if self.is_in(&present) {
            present.streams.remove(&self.id);
            present.attendance.lose(&self.id, self.wait, Instant::now());
            self.node.coordinator().is_sooner.notify_one();
        }
    }
}
