//! Whether a replica stands for election. One that is drained or damaged leads only if no other can.

use std::sync::{Mutex, atomic::Ordering};

use prkdb_driver::signal::lock;

use super::Group;

/// The reasons of a replica not to lead.
#[derive(Debug, Default)]
pub(super) struct Candidacy(Mutex<Reasons>);

#[derive(Debug, Default)]
struct Reasons {
    is_drained: bool,
    /// No other replica leads, so this one stands although it is reluctant.
    stands_in: bool,
    /// The node has a bad disk or bad links, and the shard has another leader.
    avoids_leading: bool,
    /// The catalogue is below the lowest feature level of this release, and a member may not support that level.
    awaits_level: bool,
}

impl Group {
    /// Tells consensus whether to start elections, after something that decides it has changed.
    pub(super) fn update_candidacy(&self) {
        // Held to the end, so that the last change is the one that stays.
        let reasons = lock(&self.candidacy.0);
        let is_willing = !reasons.avoids_leading
            && !reasons.awaits_level
            && (reasons.stands_in || !(reasons.is_drained || self.is_damaged()));
        self.raft.runtime_config().elect(is_willing && !self.is_in_doubt() && !self.abstains());
    }

    /// Returns why this replica declines a leadership that is handed to it.
    pub(crate) fn reluctance(&self) -> Option<&'static str> {
        let awaits_level = lock(&self.candidacy.0).awaits_level;
        let reasons = [
            (awaits_level, "it waits for the feature level of the cluster"),
            (self.is_drained(), "the node is drained"),
            (self.is_damaged(), "its log is damaged"),
            (self.is_truncated(), "its log was truncated"),
            (self.is_in_doubt(), "an incomplete entry was truncated from its log"),
            (self.abstains(), "it has not caught up since a recovery"),
        ];
        reasons.into_iter().find_map(|(holds, reason)| holds.then_some(reason))
    }

    /// Sets whether an operator has asked this replica not to lead.
    pub(crate) fn set_drained(&self, is_drained: bool) {
        let mut reasons = lock(&self.candidacy.0);
        (reasons.is_drained, reasons.stands_in) = (is_drained, false);
        drop(reasons);
        self.update_candidacy();
        self.options.wake.all();
    }

    /// Returns whether this replica is drained.
    pub(crate) fn is_drained(&self) -> bool {
        lock(&self.candidacy.0).is_drained
    }

    /// Sets whether this replica may be elected although it is drained or damaged.
    pub(crate) fn set_stands_in(&self, stands_in: bool) {
        lock(&self.candidacy.0).stands_in = stands_in;
        self.update_candidacy();
    }

    /// Sets whether this replica stays out of elections because of its node's disk or links.
    pub(crate) fn set_avoids_leading(&self, avoids: bool) {
        if std::mem::replace(&mut lock(&self.candidacy.0).avoids_leading, avoids) != avoids {
            self.update_candidacy();
        }
    }

    /// Sets whether this replica stays out of elections because of the feature level.
    pub(crate) fn set_awaits_level(&self, awaits: bool) {
        if std::mem::replace(&mut lock(&self.candidacy.0).awaits_level, awaits) != awaits {
            self.update_candidacy();
        }
    }

    /// Sets whether the log has damaged entries. The replica still votes and appends: it has forgotten no vote, and the
    /// term of no entry.
    pub(crate) fn set_damaged(&self, is_damaged: bool) {
        let was_damaged = self.links.damage.is_known.swap(is_damaged, Ordering::Relaxed);
        self.update_candidacy();
        if was_damaged != is_damaged {
            self.options.wake.all();
        }
    }

    /// Returns whether the log is known to have damaged entries.
    pub(crate) fn is_damaged(&self) -> bool {
        self.links.damage.is_known.load(Ordering::Relaxed)
    }

    /// Returns why entries cannot be sent to another replica, if some could not.
    pub(crate) fn unreadable(&self) -> Option<String> {
        self.links.damage.reason()
    }

    /// Notes that the log may be damaged, so that it is checked soon.
    pub(crate) fn suspect_damage(&self) {
        self.links.damage.is_suspected.store(true, Ordering::Relaxed);
    }

    /// Returns whether damage was suspected since the last call.
    pub(crate) fn take_suspicion(&self) -> bool {
        self.links.damage.is_suspected.swap(false, Ordering::Relaxed)
    }
}
