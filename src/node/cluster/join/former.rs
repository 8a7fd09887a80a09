//! Remembers removed members, so that the cluster does not assign their IDs to other machines, and so that a replaced
//! or lost node returns in its role instead of bootstrapping a second cluster. An entry has no effect while its ID is a member.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_proto::v1;
use serde::{Deserialize, Serialize};

use crate::{
    Node,
    catalog::Turn,
    outcome::Failure,
    raft::Member,
    rows::{cluster_property, cluster_record},
};

const PROPERTY: &str = "former";
/// The number of entries. Those with the lowest IDs are dropped first.
const ENTRIES_MAX: usize = 1000;

/// The stored list of former members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cluster) struct Former {
    /// The cluster that stored the list. A restored backup is another cluster.
    cluster: [u8; 16],
    /// The last recovery before the list was stored. A later recovery expects only the nodes that it has declared lost.
    #[serde(default)]
    recovery: u64,
    nodes: BTreeMap<u64, Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    address: String,
    returns_as_standby: bool,
    /// A replaced voter is expected at its address while [`cluster_size`] is below this. It is 0 for other nodes.
    #[serde(default)]
    expected_below: usize,
}

/// Returns the number of members that are not standbys.
pub(in crate::cluster) fn cluster_size(node: &Node) -> usize {
    let members = node.cluster().members().into_iter().filter(|it| !it.is_standby);
    members.map(|it| it.node_id).collect::<BTreeSet<_>>().len()
}

impl Former {
    pub(in crate::cluster) fn read(node: &Node) -> Self {
        let cluster = node.cluster_id();
        let stored = cluster_property(&node.catalog(), PROPERTY)
            .and_then(|text| serde_json::from_str::<Self>(text).ok());
        let mut former = stored.filter(|it| it.cluster == cluster).unwrap_or_default();
        let recovery = node.fencing().number();
        if former.recovery != recovery {
            former.nodes.values_mut().for_each(|entry| entry.expected_below = 0);
        }
        Self { cluster, recovery, nodes: former.nodes }
    }

    /// Takes the catalogue's lock; `None` during a recovery.
    pub(in crate::cluster) async fn lock(node: &Node) -> Result<Option<Turn<'_>>, Failure> {
        if node.is_recovering() {
            return Ok(None);
        }
        Turn::take(node).await.map(Some)
    }

    /// Changes the stored list.
    pub(in crate::cluster) async fn change(
        node: &Node,
        turn: Turn<'_>,
        change: impl FnOnce(&mut Self),
    ) -> Result<(), Failure> {
        let mut former = Self::read(node);
        change(&mut former);
        let text = serde_json::to_string(&former).expect("the list has only numbers and strings");
        turn.write(vec![cluster_record(&node.catalog(), PROPERTY, text)]).await
    }

    /// Lets a replaced standby return as a voter. The caller must not hold `member_changes`.
    pub(in crate::cluster) async fn clear_standby_mark(
        node: &Node,
        id: u64,
    ) -> Result<(), Failure> {
        if Self::read(node).returns_as_standby(id)
            && let Some(turn) = Self::lock(node).await?
        {
            let clear = |former: &mut Self| {
                former.nodes.entry(id).and_modify(|entry| entry.returns_as_standby = false);
            };
            Self::change(node, turn, clear).await?;
        }
        Ok(())
    }

    pub(in crate::cluster) fn add(&mut self, id: u64, address: String, returns_as_standby: bool) {
        self.nodes.insert(id, Entry { address, returns_as_standby, expected_below: 0 });
        if self.nodes.len() > ENTRIES_MAX {
            self.nodes.pop_first();
        }
    }

    /// Stops expecting the replaced voters that have a successor, before a cluster whose [`cluster_size`] is `members` shrinks.
    pub(in crate::cluster) fn forget_succeeded(&mut self, members: usize) {
        for entry in self.nodes.values_mut().filter(|entry| entry.expected_below <= members) {
            entry.expected_below = 0;
        }
    }

    /// Records a removal from a cluster whose [`cluster_size`] is `members` before it.
    pub(in crate::cluster) fn note_removal(
        &mut self,
        member: Member,
        is_replaced: bool,
        members: usize,
    ) {
        self.forget_succeeded(members);
        self.add(member.node_id, member.address, is_replaced && member.is_standby);
        if is_replaced && !member.is_standby {
            let size = self.nodes.values().map(|it| it.expected_below).fold(members, usize::max);
            self.nodes.entry(member.node_id).and_modify(|entry| entry.expected_below = size);
        }
    }

    /// Expects the voters that a recovery has removed, as if they were replaced. `before` lists all voters before it.
    pub(in crate::cluster) async fn expect_lost(
        node: &Node,
        before: Vec<v1::Member>,
    ) -> Result<(), Failure> {
        let (turn, size, left) =
            (Turn::unchecked(node).await?, before.len(), node.cluster().members());
        let lost =
            before.into_iter().filter(|it| left.iter().all(|left| left.node_id != it.node_id));
        let note = |former: &mut Self| {
            for (v1::Member { address, node_id, .. }, size) in lost.zip((0..=size).rev()) {
                former.note_removal(Member { address, node_id, is_standby: false }, true, size);
            }
        };
        Self::change(node, turn, note).await
    }

    /// Returns the replaced voters that have neither returned nor got a successor.
    pub(in crate::cluster) fn expected(node: &Node) -> Vec<Member> {
        let (members, size) = (node.cluster().members(), cluster_size(node));
        let expected = Self::read(node).nodes.into_iter().filter(|(id, entry)| {
            size < entry.expected_below
                && members.iter().all(|it| it.node_id != *id && it.address != entry.address)
        });
        expected
            .map(|(node_id, entry)| Member { address: entry.address, node_id, is_standby: false })
            .collect()
    }

    /// Stops expecting a replaced voter. The caller must not hold `member_changes`.
    pub(in crate::cluster) async fn stop_expecting(node: &Node, id: u64) -> Result<(), Failure> {
        let clear = |former: &mut Self| {
            former.nodes.entry(id).and_modify(|entry| entry.expected_below = 0);
        };
        Self::change(node, Turn::take(node).await?, clear).await
    }

    /// Returns whether this node was replaced or removed, and has joined again with its ID.
    pub(in crate::cluster) fn has_rejoined(node: &Node) -> bool {
        Self::read(node).nodes.contains_key(&node.node_id())
    }

    pub(in crate::cluster) fn returns_as_standby(&self, id: u64) -> bool {
        self.nodes.get(&id).is_some_and(|entry| entry.returns_as_standby)
    }

    /// Returns the IDs that an address has had, the highest first.
    pub(in crate::cluster) fn ids_at(&self, address: &str) -> impl Iterator<Item = u64> {
        self.nodes
            .iter()
            .rev()
            .filter(move |(_, entry)| entry.address == address)
            .map(|(id, _)| *id)
    }

    pub(in crate::cluster) fn highest_id(&self) -> u64 {
        self.nodes.keys().next_back().copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_keeps_the_highest_ids() {
        let mut former = Former::default();
        (1..=1002).rev().for_each(|id| former.add(id, "a:1".to_owned(), false));
        assert!(former.ids_at("a:1").eq((3..=1002).rev()));
    }
}
