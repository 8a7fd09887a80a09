//! A leader that no majority answers stops its heartbeats, so that the other replicas elect a new one.
//!
//! Its messages may still arrive while the answers are lost, and each heartbeat that arrives
//! postpones the election. No fixed pause is long enough: a follower may have a longer election
//! timeout than the leader, or need a second round of votes.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::ServerState;
use openraft_rt::{Instant as _, WatchReceiver as _};
use prkdb_proto::tally::is_quorum;

use super::Group;
use crate::raft::connections::Purpose;

impl Group {
    /// Returns whether this replica leads, and a majority has not answered it so long that others
    /// may elect another leader.
    pub(crate) fn lacks_quorum(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let acked = metrics.last_quorum_acked;
        let is_leader = metrics.state == ServerState::Leader;
        // Drop this guard before taking another: a writer waiting between the two would deadlock.
        drop(metrics);
        is_leader
            && !self.is_alone()
            && acked.is_none_or(|acked| acked.elapsed() > self.options.silence_max())
    }

    /// Stops the heartbeats whenever this leader lacks a quorum, until a majority answers a probe.
    /// Never returns.
    pub(super) async fn yield_when_cut_off(&self) {
        let interval = self.options.election_timeout.0 / 2;
        loop {
            tokio::time::sleep(interval).await;
            if !self.lacks_quorum() {
                continue;
            }
            // A leader that was elected just now has had no answer yet.
            tokio::time::sleep(self.options.heartbeat).await;
            self.raft.runtime_config().heartbeat(!self.lacks_quorum());
            while self.lacks_quorum() && !self.is_majority_answering().await {
                tokio::time::sleep(self.options.heartbeat).await;
            }
            self.raft.runtime_config().heartbeat(true);
        }
    }

    /// Sends no heartbeats or entries for some time, so that the other replicas elect a leader. If they do not, this replica
    /// leads again afterwards. A transfer could not be undone, and needs a follower that has every entry.
    ///
    /// Cancel safety: the replica stays silent, so cancel this only when it stops.
    pub(crate) async fn fall_silent(&self, time: Duration) {
        self.links.is_muted.store(true, Ordering::Relaxed);
        tokio::time::sleep(time).await;
        self.links.is_muted.store(false, Ordering::Relaxed);
    }

    /// Probes the other voters; returns as soon as a majority has answered, or all have failed.
    async fn is_majority_answering(&self) -> bool {
        let membership = self.metrics.borrow_watched().membership_config.clone();
        let membership = membership.membership();
        let own = self.options.own.id;
        let mut probes: FuturesUnordered<_> = (membership.voter_ids().filter(|id| *id != own))
            .filter_map(|id| Some((id, membership.get_node(&id)?)))
            .map(|(id, member)| async move {
                let link = self.links.to(id, member, Purpose::Control);
                link.probe(self.options.election_timeout.1).await.then_some(id)
            })
            .collect();
        let mut answered = BTreeSet::from([own]);
        while let Some(id) = probes.next().await {
            answered.extend(id);
            let has_majority = |voters: &BTreeSet<u64>| {
                is_quorum(voters.intersection(&answered).count(), voters.len())
            };
            if membership.get_joint_config().iter().all(has_majority) {
                return true;
            }
        }
        false
    }
}
