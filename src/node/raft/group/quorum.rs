//! Whether a leader still has its quorum, and how it lets the other replicas elect a new leader.

use std::{sync::atomic::Ordering, time::Duration};

use openraft::ServerState;
use openraft_rt::{Instant as _, WatchReceiver as _};

use super::Group;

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

    /// Sends no heartbeats or entries for some time, so that the other replicas elect a leader. If they do not, this replica
    /// leads again afterwards. A transfer could not be undone, and needs a follower that has every entry.
    ///
    /// Cancel safety: the replica stays silent, so cancel this only when it stops.
    pub(crate) async fn fall_silent(&self, time: Duration) {
        self.links.is_muted.store(true, Ordering::Relaxed);
        tokio::time::sleep(time).await;
        self.links.is_muted.store(false, Ordering::Relaxed);
    }
}
