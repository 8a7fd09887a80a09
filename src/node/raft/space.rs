//! What a leader knows about the disk space of its followers.
//!
//! A shard refuses records while its voters with disk space are not a quorum. Otherwise, the full voters would use up
//! their reserves, and could not store the truncation that frees their disks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use prkdb_driver::signal::lock;
use prkdb_proto::tally::is_quorum;
use prkdb_proto::v1;

/// The disk space that a write needs on a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpaceFor {
    Records,
    SmallWrites,
}

/// The followers whose last response reported a full disk. Silence changes nothing.
#[derive(Debug, Default)]
pub(super) struct FullFollowers {
    /// By replica, whether it can still store small writes.
    full: Mutex<BTreeMap<u64, bool>>,
    /// Keeps the lock out of the write path while no disk is full.
    has_any: AtomicBool,
}

impl FullFollowers {
    pub(super) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    /// Records a response to entries or to a heartbeat.
    pub(super) fn note(&self, replica: u64, reply: &v1::AppendReply) {
        if reply.disk_is_full {
            self.update(|full| full.extend([(replica, reply.has_spare_room)]));
        } else if self.has_any() {
            self.update(|full| full.retain(|id, _| *id != replica));
        }
    }

    pub(super) fn clear(&self) {
        self.update(BTreeMap::clear);
    }

    fn update(&self, change: impl FnOnce(&mut BTreeMap<u64, bool>)) {
        let mut full = lock(&self.full);
        change(&mut full);
        self.has_any.store(!full.is_empty(), Ordering::Relaxed);
    }

    /// Returns a voter without space, if the voters with space are not a quorum of every configuration.
    pub(super) fn blocker(&self, configs: &[BTreeSet<u64>], need: SpaceFor) -> Option<u64> {
        let full = lock(&self.full);
        let is_short = |id: &&u64| {
            full.get(id).is_some_and(|has_spare| need == SpaceFor::Records || !has_spare)
        };
        configs.iter().find_map(|voters| {
            let with_space = voters.len() - voters.iter().filter(is_short).count();
            voters.iter().find(is_short).copied().filter(|_| !is_quorum(with_space, voters.len()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_need_disk_space_on_a_quorum_of_every_configuration() {
        let followers = FullFollowers::default();
        let note = |replica, disk_is_full, has_spare_room| {
            followers
                .note(replica, &v1::AppendReply { result: None, disk_is_full, has_spare_room });
        };
        let three = [BTreeSet::from([1, 2, 3])];
        note(2, true, false);
        note(9, true, false);
        assert_eq!(followers.blocker(&three, SpaceFor::Records), None, "9 is a learner");
        assert_eq!(
            followers.blocker(&[[1, 2, 3].into(), [1, 2].into()], SpaceFor::Records),
            Some(2)
        );
        note(3, true, true);
        assert_eq!(followers.blocker(&three, SpaceFor::Records), Some(2));
        assert_eq!(followers.blocker(&three, SpaceFor::SmallWrites), None);
        note(2, false, false);
        assert_eq!(followers.blocker(&three, SpaceFor::Records), None);
    }
}
