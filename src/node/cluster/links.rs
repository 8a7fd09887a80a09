//! Which members reach each other.
//!
//! If only the link between two nodes is broken, each shard keeps its majority. But neither of the two gets the entries
//! of the shards that the other leads, and so cannot serve reads. A third node that reaches both takes the leaderships.
//!
//! A link can also half work: it drops large packets, or only one end can open connections. Heartbeats and probes are small, so the
//! voters test their links with a large message. They cannot wait until a follower lags, because the same fault can keep the
//! clients' writes from reaching the leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use prkdb_proto::v1;
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};
use tracing::{info, warn};

use super::{Cluster, lead::eligibility::has_responded};
use crate::{
    Node,
    core::Phase,
    health::{LINK_FAILING_TIME, LINK_SILENCE_MAX, LINK_TEST_TIME_MAX, STALL_LIMIT},
    raft::{Member, Purpose},
    tasks::{Next, Task, Tasks},
};

/// The size of a test message, which exceeds a jumbo frame.
static PADDING: [u8; 16 << 10] = [0; 16 << 10];
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A link is tested when its follower has been missing the same entry for so many checks.
const LAGGING_CHECKS: u32 = 4;
/// The pause after a test that has succeeded, and after one that has failed.
const PAUSES: (Duration, Duration) = (Duration::from_secs(3), Duration::from_millis(500));
/// The interval of the tests of a voter's link while nothing suggests a fault.
const ROUTINE_INTERVAL: Duration = Duration::from_secs(3);

/// The connection that carries a test message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Connection {
    /// That of the routine tests. It saves their handshakes, and keeps working when only new connections fail.
    Kept,
    /// A new one, because a lost packet blocks all later ones.
    New,
}

/// Tests the links to other voters and to followers that make no progress, and keeps testing a bad link until it works again.
pub(crate) fn probe_links(tasks: &mut Tasks) {
    tasks.repeat(Task::new("test the links", CHECK_INTERVAL), Tests::default(), |node, tests| {
        Box::pin(ready(Ok(tests.step(node))))
    });
}

#[derive(Debug, Default)]
struct Tests {
    /// By shard and node, the last entry of each lagging follower, and how many checks have found it there.
    lags: BTreeMap<(u32, u64), (Option<u64>, u32)>,
    links: BTreeMap<u64, TestedLink>,
    /// Each returns its node, when it began, and whether it has succeeded.
    running: JoinSet<(u64, Instant, bool)>,
}

#[derive(Debug, Default)]
struct TestedLink {
    running: Option<Connection>,
    /// The end of the pause before a test on a new connection.
    not_before: Option<Instant>,
    next_routine: Option<Instant>,
    failing_since: Option<Instant>,
    loses_large: bool,
}

impl TestedLink {
    fn note_result(&mut self, began: Instant, has_succeeded: bool, failing_time: Duration) {
        let now = Instant::now();
        if self.running.take() == Some(Connection::New) {
            self.not_before = Some(now + if has_succeeded { PAUSES.0 } else { PAUSES.1 });
        }
        self.next_routine = Some(now + ROUTINE_INTERVAL);
        self.failing_since = (!has_succeeded).then(|| self.failing_since.unwrap_or(began));
        self.loses_large = self.failing_since.is_some_and(|since| since.elapsed() >= failing_time);
    }

    /// Returns the connection of the test that is due, if one is.
    fn due_test(&self, is_suspected: bool, is_voter: bool) -> Option<Connection> {
        let has_passed = |time: Option<Instant>| time.is_none_or(|at| at <= Instant::now());
        if self.running.is_some() {
            None
        } else if is_suspected || self.failing_since.is_some() {
            has_passed(self.not_before).then_some(Connection::New)
        } else {
            (is_voter && has_passed(self.next_routine)).then_some(Connection::Kept)
        }
    }
}

impl Tests {
    fn step(&mut self, node: &Arc<Node>) -> Next {
        while let Some(Ok((id, began, has_succeeded))) = self.running.try_join_next() {
            let failing_time = node.timeouts().of(LINK_FAILING_TIME);
            self.links.entry(id).or_default().note_result(began, has_succeeded, failing_time);
        }
        let (responding, peers) = (self.check_followers(node), node.peers());
        let (others, known) = (node.other_replicas(), peers.losing_large());
        let (has_peers, voters) = (!others.is_empty(), fellow_voters(node));
        for member in others.into_iter().map(|it| it.member) {
            let id = member.node_id;
            let link = self.links.entry(id).or_default();
            let is_lagging =
                |(key, lag): (&(u32, u64), &(_, u32))| key.1 == id && lag.1 >= LAGGING_CHECKS;
            let is_suspected = (link.running.is_none() && peers.replace_suspicion(id, false))
                || self.lags.iter().any(is_lagging);
            if !responding.contains(&id)
                && !peers.is_heard_within(id, node.timeouts().of(LINK_SILENCE_MAX))
            {
                (link.failing_since, link.loses_large) = (None, false);
            } else if let Some(connection) = link.due_test(is_suspected, voters.contains(&id)) {
                link.running = Some(connection);
                let (node, began) = (Arc::clone(node), Instant::now());
                self.running.spawn(async move {
                    (id, began, node.cluster().send_large(&member, connection).await)
                });
            }
            if link.loses_large != known.contains(&id) {
                peers.set_loses_large(id, link.loses_large);
                if link.loses_large {
                    warn!(
                        node = id,
                        "a running node does not receive large messages: check firewalls and the MTU"
                    );
                } else {
                    info!(
                        node = id,
                        "the link to a node is no longer reported as losing large messages"
                    );
                }
            }
        }
        Next::pause_if(has_peers)
    }

    /// Records the progress of the followers of this node's shards. Returns the nodes that respond to heartbeats.
    fn check_followers(&mut self, node: &Node) -> BTreeSet<u64> {
        let (before, mut responding) = (std::mem::take(&mut self.lags), BTreeSet::new());
        for handle in node.shards().local().filter(|handle| handle.leads_group()) {
            let last = handle.group.last_index();
            for replica in handle.replicas().iter().filter(|it| node.is_other(&it.member)) {
                let key = (handle.number, replica.member.node_id);
                responding.extend(has_responded(node, replica).then_some(key.1));
                if replica.matched < Some(last) {
                    let same = before.get(&key).filter(|(matched, _)| *matched == replica.matched);
                    let checks = same.map_or(1, |(_, checks)| checks.saturating_add(1));
                    self.lags.insert(key, (replica.matched, checks));
                }
            }
        }
        responding
    }
}

/// Returns the voters of the shards in which this node votes.
fn fellow_voters(node: &Node) -> BTreeSet<u64> {
    let shards = node.shards().local().map(|handle| node.voters_of_shard(handle.number));
    shards.filter(|voters| voters.contains(&node.node_id())).flatten().collect()
}

impl Cluster<'_> {
    /// Returns the members that do not answer this node.
    pub(crate) fn down(self) -> BTreeSet<u64> {
        let members = self.members().into_iter().map(|member| member.node_id);
        members.filter(|id| self.node.peers().is_down(*id)).collect()
    }

    /// Returns whether a large message reaches a member.
    pub(super) async fn send_large(self, member: &Member, connection: Connection) -> bool {
        let connections = self.node.connections();
        let address = connections.address(member);
        let peer = match connection {
            Connection::Kept => connections.at(&address, Purpose::LinkTests),
            Connection::New => connections.apart(&address),
        };
        let Ok(mut peer) = peer else { return false };
        let request =
            v1::IntroduceRequest { padding: Bytes::from_static(&PADDING), ..Default::default() };
        let sent =
            timeout(self.node.timeouts().of(LINK_TEST_TIME_MAX), peer.introduce(request)).await;
        matches!(sent, Ok(Ok(_)))
    }

    /// Returns the members that run, but do not receive the large messages of this node.
    pub(crate) fn losing_large(self) -> Vec<u64> {
        let mut nodes = self.node.peers().losing_large();
        nodes.retain(|id| self.members().iter().any(|member| member.node_id == *id));
        nodes
    }

    /// Records whether a node that has just responded can reach this one.
    pub(super) fn note_own_reachability(self, peer: &v1::Introduction) {
        let is_listed = peer.links.iter().any(|links| links.down.contains(&self.node.node_id()));
        // A node with a new replica counts as down until that replica is a member.
        let is_settled = self.node.phase() == Phase::Serving && self.repairs.of(0).is_none();
        self.node.peers().note_misses_own(peer.node_id, is_listed && is_settled);
    }

    /// Returns whether a node that responds to this one has been unable to reach it for the stall limit.
    pub(crate) fn is_unreached_by(self, node_id: u64) -> bool {
        self.node.peers().misses_own_for(node_id, self.node.timeouts().of(STALL_LIMIT))
    }

    /// Returns whether the link to a running node half works, in either direction.
    pub(crate) fn has_bad_link_to(self, node_id: u64) -> bool {
        let (peers, own) = (self.node.peers(), self.node.node_id());
        let loses_own =
            |it: Arc<v1::Introduction>| it.links.iter().any(|it| it.losing_large.contains(&own));
        peers.losing_large().contains(&node_id)
            || self.is_unreached_by(node_id)
            || (!peers.is_down(node_id) && peers.report(node_id).is_some_and(loses_own))
    }

    /// Returns whether this node reaches no majority of the voters.
    pub fn is_cut_off(self) -> bool {
        self.node.shards().get(0).is_some_and(|metadata| metadata.group.is_cut_off())
    }

    /// Returns a voter that reaches more members than this node, and the members that only it reaches.
    pub(crate) fn better_connected(self) -> Option<(u64, Vec<u64>)> {
        self.node.peers().better_connected(&self.down(), &self.node.voters_of_shard(0))
    }

    /// Returns whether a node misses a member that this one reaches. It is then given no leadership.
    pub(super) fn is_worse_connected(self, node: u64) -> bool {
        self.node.peers().is_worse_connected(node, &self.down())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::{
        Config,
        shards::{Cause, Finding},
        testing::{Running, without_shards},
    };

    #[test]
    fn link_is_not_reported_for_an_older_release_or_a_former_member() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::new(dir.path().join("data"), 1 << 30);
        let running = Running::boot(Config { segment_bytes: 1 << 20, ..config }).unwrap();
        let node = &running.node;
        node.peers().note_call(v1::Introduction { node_id: 2, links: None, ..Default::default() });
        assert!(!node.cluster().has_bad_link_to(2));
        node.peers().set_loses_large(2, true);
        assert_eq!(node.cluster().losing_large(), [0; 0]);
    }

    #[test]
    fn node_that_rebuilds_shard_0_does_not_take_its_absence_for_a_broken_link() {
        let config = Config::new("unused".into(), 1 << 30);
        let links = Some(v1::Links { down: vec![1], losing_large: Vec::new() });
        let peer = v1::Introduction { node_id: 2, links, ..Default::default() };
        for (phase, is_rebuilding, is_broken) in [
            (Phase::Serving, false, true),
            (Phase::Serving, true, false),
            (Phase::Replaying, false, false),
        ] {
            let node = without_shards(Config { node_id: 1, ..config.clone() }, phase);
            if is_rebuilding {
                node.cluster().repairs.begin(0, &Finding::new(Cause::DamagedRecord, &""), 0);
            }
            node.cluster().note_own_reachability(&peer);
            assert_eq!(node.peers().misses_own_for(2, Duration::ZERO), is_broken, "{phase:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn link_loses_large_messages_only_after_repeated_failures_and_until_one_success() {
        let (mut link, second) = (TestedLink::default(), Duration::from_secs(1));
        let is_due = |link: &TestedLink, is_suspected| link.due_test(is_suspected, false).is_some();
        assert!(is_due(&link, true) && !is_due(&link, false));
        for (has_succeeded, loses_large) in
            [(false, false), (false, true), (true, false), (false, false)]
        {
            let began = Instant::now();
            link.running = Some(Connection::New);
            assert!(!is_due(&link, true));
            advance(2 * second).await;
            link.note_result(began, has_succeeded, 4 * second);
            assert_eq!(link.loses_large, loses_large);
            assert!(!is_due(&link, true));
            advance(second).await;
            assert_eq!(is_due(&link, false), !has_succeeded);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn voter_is_tested_regularly_on_one_connection_and_after_a_failure_on_new_ones() {
        let mut link = TestedLink::default();
        for has_succeeded in [true, false] {
            assert_eq!(link.due_test(false, false), None);
            link.running = link.due_test(false, true);
            assert_eq!(link.running, Some(Connection::Kept));
            assert_eq!(link.due_test(true, true), None);
            link.note_result(Instant::now(), has_succeeded, Duration::from_secs(4));
            assert_eq!(
                link.due_test(true, true),
                Some(Connection::New),
                "a suspicion does not wait"
            );
            assert_eq!(link.due_test(false, true), (!has_succeeded).then_some(Connection::New));
            assert!(!link.loses_large);
            advance(ROUTINE_INTERVAL).await;
        }
    }
}
