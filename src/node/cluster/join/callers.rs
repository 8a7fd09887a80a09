//! Keeps an empty node from beginning a cluster at an address where the members of another one expect a node.
//!
//! Members call an absent member several times a second. An empty node listens for them before it begins, and never
//! begins after a call. If they reach it later, it refuses clients: until it restarts if it has no writes yet, and otherwise for
//! as long as they keep calling.

use std::{
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use prkdb_storage::bug::bug;
use prkdb_types::ErrorCode;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use crate::{
    cluster::{
        Cluster,
        join::{former::Former, lone},
    },
    outcome::Failure,
};

/// Interval at which a member calls those that are down.
const CALL_INTERVAL: Duration = Duration::from_millis(100);
/// How long an empty node listens for such calls.
const LISTEN_TIME: Duration = Duration::from_millis(350);
/// A member that has not called for this long has stopped, or has removed the node at this address.
const SILENCE_TIME: Duration = Duration::from_secs(10);

/// What a node without data knows about the cluster that may be its own.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Callers {
    /// Since when the node knows that it has no data.
    empty_since: OnceLock<Instant>,
    /// The id and the address of the member that called last, and when.
    last: Mutex<Option<(u64, String, Instant)>>,
    /// The node has asked its peers, and none of them is a member of a cluster.
    has_no_member_peer: AtomicBool,
    /// This process has bootstrapped its cluster.
    has_bootstrapped: AtomicBool,
    has_client_writes: AtomicBool,
    /// Another cluster has claimed the address since the start. This keeps the lock out of the path of requests.
    was_claimed: AtomicBool,
    process: OnceLock<u64>,
}

impl Cluster<'_> {
    /// Notes that the node has found no member's data in its directory.
    pub(in crate::cluster) fn note_empty(self) -> Instant {
        *self.callers.empty_since.get_or_init(Instant::now)
    }

    /// Returns whether the node does not know yet if it has the data of a member.
    pub(in crate::cluster) fn is_opening(self) -> bool {
        self.callers.empty_since.get().is_none() && !self.node.shards().is_open()
    }

    /// Notes that the node waits, because none of its peers is a member of a cluster.
    pub(in crate::cluster) fn note_no_member_peer(self) {
        self.callers.has_no_member_peer.store(true, Relaxed);
    }

    /// Returns whether the node has no data, and does not join a cluster without an operator's help.
    pub(in crate::cluster) fn is_apart(self) -> bool {
        self.node.identity().is_none()
            && (self.callers.has_no_member_peer.load(Relaxed) || self.adoption.is_awaited())
    }

    /// Returns the random number that distinguishes this process from one that runs on a copy of its data directory.
    pub(in crate::cluster) fn process_number(self) -> u64 {
        *self.callers.process.get_or_init(|| getrandom::u64().unwrap_or(0))
    }

    /// Notes that this process bootstraps a cluster.
    pub(crate) fn note_bootstrap(self) {
        self.callers.has_bootstrapped.store(true, Relaxed);
    }

    /// Returns whether a call from another cluster for this address makes the node refuse clients.
    fn can_be_claimed(self, by_leader: bool) -> bool {
        let is_new = self.callers.has_bootstrapped.load(Relaxed);
        let is_lone = if self.node.shards().is_open() {
            lone::origin(self.node) == Some(lone::Origin::Bootstrap)
        } else {
            is_new
        };
        // Only a leader can stop a cluster that may be in use, so a forgotten standby cannot.
        // No cluster knows a port that the system has just chosen.
        self.node.config().listen.port() != 0 && (self.is_unused() || (is_lone && by_leader))
    }

    pub(in crate::cluster) fn has_bootstrapped(self) -> bool {
        self.callers.has_bootstrapped.load(Relaxed)
    }

    pub(in crate::cluster) fn has_client_writes(self) -> bool {
        self.callers.has_client_writes.load(Relaxed)
    }

    /// Returns whether the process that bootstrapped the cluster has not restarted, and no client has written to any member.
    fn is_unused(self) -> bool {
        let reports = self.node.peers().reports();
        (self.has_bootstrapped() || reports.iter().any(|it| it.has_bootstrapped))
            && !self.has_client_writes()
            && !reports.iter().any(|it| it.has_client_writes)
    }

    /// Notes the request of a node that introduces itself.
    pub(crate) fn note_caller(self, request: &v1::IntroduceRequest) {
        let peer = request.from.as_ref().filter(|it| it.replica != 0 && !bug!(CallersIgnored));
        let Some(peer) = peer else { return };
        let is_expected = request.member_address == self.node.advertised();
        let is_own_cluster = *peer.cluster_id == self.node.cluster_id();
        if is_own_cluster && peer.has_client_writes {
            // The node that accepted the writes forgets them when it restarts.
            self.callers.has_client_writes.store(true, Relaxed);
        }
        if is_expected && is_own_cluster {
            self.resume_join(&peer.address);
        }
        let is_claim =
            is_expected && !is_own_cluster && self.can_be_claimed(request.is_from_leader);
        if is_claim || !self.node.shards().is_open() {
            *lock(&self.callers.last) = Some((peer.node_id, peer.address.clone(), Instant::now()));
        }
        if is_claim && !self.callers.was_claimed.swap(true, Relaxed) {
            warn!(
                reason = self.expected_by_member(),
                "this node has bootstrapped a second cluster, and refuses clients"
            );
        }
    }

    /// Refuses a client while another cluster expects one of its members at this address.
    pub(crate) fn check_unclaimed(self) -> Result<(), Failure> {
        let reason = self.callers.was_claimed.load(Relaxed).then(|| self.expected_by_member());
        reason.flatten().map_or(Ok(()), |reason| Err(Failure::new(ErrorCode::Replaying, reason)))
    }

    /// As [`Cluster::check_unclaimed`], and notes that the cluster is in use.
    pub(crate) fn accept_client_write(self) -> Result<(), Failure> {
        self.check_unclaimed()?;
        if !self.callers.has_client_writes.load(Relaxed) {
            self.callers.has_client_writes.store(true, Relaxed);
        }
        Ok(())
    }

    /// Waits until members that expect this node have had the time to call it.
    pub(in crate::cluster) async fn listen_for_members(self) {
        // No cluster knows a port that the system has just chosen.
        if self.node.config().listen.port() != 0 {
            sleep_until(self.note_empty() + LISTEN_TIME).await;
        }
    }

    /// Returns why the node must not begin a cluster or serve one, if a member has called it.
    ///
    /// The end of the calls does not prove that the other cluster is gone: it may have removed this node, and its clients may still
    /// have this address. So only a cluster that is already in use continues then.
    pub(in crate::cluster) fn expected_by_member(self) -> Option<String> {
        let (id, address, at) = lock(&self.callers.last).clone()?;
        let is_calling = at.elapsed() < SILENCE_TIME;
        let is_empty =
            !self.callers.has_bootstrapped.load(Relaxed) && !self.node.shards().is_open();
        let is_final = (is_empty || self.is_unused()) && !bug!(CallersForgotten);
        if is_calling {
            Some(format!(
                "node {id} ({address}) has data, and expects a member of its cluster at this address: start with --join {address} and an empty data directory, or restore a backup of that node; to run a separate cluster here, remove that member there or stop that node, and restart this node"
            ))
        } else {
            is_final.then(|| format!(
                "node {id} ({address}) had data, and expected a member of its cluster at this address: stop this node, or start it with --join and an empty data directory; to create a separate cluster, run prkdb init and restart this node"
            ))
        }
    }

    /// Calls the members that are down, and the replaced voters, again and again. Never returns.
    pub(in crate::cluster) async fn call_absent(self) {
        let members = self.node.member_replicas().into_iter().map(|it| it.member);
        let down = members.filter(|it| self.node.peers().is_down(it.node_id));
        let calls = down.chain(Former::expected(self.node)).map(async |member| {
            sleep(CALL_INTERVAL).await;
            while self.probe(&member).await.is_err() {
                sleep(CALL_INTERVAL).await;
            }
        });
        join_all(calls).await;
        std::future::pending::<()>().await;
    }
}
