//! Keeps an empty node from beginning a cluster at an address where the members of another one expect a node.
//!
//! Members call an absent member several times a second. An empty node listens for them before it begins.

use std::{
    sync::{Mutex, OnceLock},
    time::Duration,
};

use futures_util::future::join_all;
use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use prkdb_storage::bug::bug;
use tokio::time::{Instant, sleep, sleep_until};

use super::Cluster;

/// Interval at which a member calls those that are down.
const CALL_INTERVAL: Duration = Duration::from_millis(100);
/// How long an empty node listens for such calls.
const LISTEN_TIME: Duration = Duration::from_millis(350);
/// A member that has not called for this long has stopped, or has removed the node at this address.
const SILENCE_TIME: Duration = Duration::from_secs(10);

/// What a node without data knows about the cluster that may be its own.
#[derive(Debug, Default)]
pub(super) struct Callers {
    /// Since when the node knows that it has no data.
    empty_since: OnceLock<Instant>,
    /// The id and the address of the member that called last, and when.
    last: Mutex<Option<(u64, String, Instant)>>,
}

impl Cluster<'_> {
    /// Notes that the node has found no member's data in its directory.
    pub(super) fn note_empty(self) -> Instant {
        *self.callers.empty_since.get_or_init(Instant::now)
    }

    /// Returns whether the node does not know yet if it has the data of a member.
    pub(super) fn is_opening(self) -> bool {
        self.callers.empty_since.get().is_none() && !self.node.shards().is_open()
    }

    /// Notes the introduction of a node that calls this one.
    pub(crate) fn note_caller(self, peer: &v1::Introduction) {
        if peer.replica != 0 && !self.node.shards().is_open() && !bug!(CallersIgnored) {
            *lock(&self.callers.last) = Some((peer.node_id, peer.address.clone(), Instant::now()));
        }
    }

    /// Waits until members that expect this node have had the time to call it.
    pub(super) async fn listen_for_members(self) {
        // No cluster knows a port that the system has just chosen.
        if self.node.config().listen.port() != 0 {
            sleep_until(self.note_empty() + LISTEN_TIME).await;
        }
    }

    /// Returns why the node must not begin a cluster, if a member calls it.
    pub(super) fn expected_by_member(self) -> Option<String> {
        let last = lock(&self.callers.last).clone();
        let (id, address, _) = last.filter(|(.., at)| at.elapsed() < SILENCE_TIME)?;
        Some(format!(
            "node {id} ({address}) has data, and expects a member of its cluster at this address: start with --join {address}, or restore a backup of that node; to bootstrap an empty cluster, stop that node"
        ))
    }

    /// Calls the members that are down again and again. Never returns.
    pub(super) async fn call_absent(self) {
        let members = self.node.member_replicas().into_iter().map(|it| it.member);
        let calls =
            members.filter(|it| self.node.peers().is_down(it.node_id)).map(async |member| {
                sleep(CALL_INTERVAL).await;
                while self.introduce(&self.node.connections().address(&member)).await.is_err() {
                    sleep(CALL_INTERVAL).await;
                }
            });
        join_all(calls).await;
        std::future::pending::<()>().await;
    }
}
