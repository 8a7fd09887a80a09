//! Which members reach each other.
//!
//! If only the link between two nodes is broken, each shard keeps its majority. But neither of the two gets the entries
//! of the shards that the other leads, and so cannot serve reads. A third node that reaches both takes the leaderships.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use prkdb_proto::v1;
use tokio::time::Instant;

use super::Cluster;

/// A link counts as broken when another node has reached its far end for this long. Nodes notice at different times
/// that a member has died.
const BROKEN_AFTER: Duration = Duration::from_secs(5);

/// The last report of each other node, by node id.
#[derive(Debug, Default)]
pub(super) struct Links(Mutex<BTreeMap<u64, Report>>);

#[derive(Debug)]
struct Report {
    /// The members that the node does not reach.
    down: BTreeSet<u64>,
    /// Since when it can lead, and reaches every member that this node does and more.
    better_since: Option<Instant>,
}

impl Links {
    fn reports(&self) -> MutexGuard<'_, BTreeMap<u64, Report>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cluster<'_> {
    /// Returns the members that do not answer this node.
    pub(crate) fn down(self) -> BTreeSet<u64> {
        let members = self.members().into_iter().map(|member| member.node_id);
        members.filter(|id| self.node.connections().is_down(*id)).collect()
    }

    /// Returns whether this node reaches no majority of the voters.
    pub fn is_cut_off(self) -> bool {
        self.node.shards().get(0).is_some_and(|metadata| metadata.group.is_cut_off())
    }

    /// Keeps the report in another node's introduction.
    pub(super) fn note_links(self, peer: &v1::Introduction) {
        let (own, mut reports) = (self.down(), self.links.reports());
        let before = reports.remove(&peer.node_id);
        let Some(links) = &peer.links else { return };
        let down: BTreeSet<u64> = links.down.iter().copied().collect();
        let is_better = peer.ready_ms > 0 && down.is_subset(&own) && down != own;
        let since = before.and_then(|before| before.better_since).unwrap_or_else(Instant::now);
        reports.insert(peer.node_id, Report { down, better_since: is_better.then_some(since) });
    }

    /// Returns a voter that reaches more members than this node, and the members that only it reaches.
    pub(crate) fn better_connected(self) -> Option<(u64, Vec<u64>)> {
        let (own, voters) = (self.down(), self.node.voters_of_shard(0));
        self.links.reports().iter().find_map(|(node, report)| {
            let only_there: Vec<u64> = own.difference(&report.down).copied().collect();
            let has_lasted =
                report.better_since.is_some_and(|since| since.elapsed() >= BROKEN_AFTER);
            (has_lasted && !only_there.is_empty() && !own.contains(node) && voters.contains(node))
                .then_some((*node, only_there))
        })
    }

    /// Returns whether a node misses a member that this one reaches. It is then given no leadership.
    pub(super) fn is_worse_connected(self, node: u64) -> bool {
        let own = self.down();
        self.links.reports().get(&node).is_some_and(|report| !report.down.is_subset(&own))
    }
}
