//! Which nodes are to have each data shard. Shard 0 stores this from the first `rebalance --replicas` on; until then
//! every node has every shard.
//!
//! A move of a replica is a changed row, and has no other state: the shard's leader makes its members match the row.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prkdb_storage::kv::catalog::{Catalog, SHARD_LAYOUT};
use prkdb_types::command::CollectionProperties;
use serde::{Deserialize, Serialize};

const OWNER: u32 = SHARD_LAYOUT.0;
const PROPERTY: &str = SHARD_LAYOUT.1;

/// The stored placement of the data shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout {
    /// The cluster that stored it. A restored backup is another cluster, and has every shard.
    pub(crate) cluster: [u8; 16],
    /// The replicas of each data shard.
    pub(crate) replicas: u32,
    /// The number of data shards before the first layout. Collections that are not movable stay in those.
    pub(crate) first_shards: u32,
    /// An operator has set the number of shards, so further nodes add none.
    pub(crate) has_fixed_shards: bool,
    /// By data shard, from 1 and without gaps.
    pub(crate) rows: BTreeMap<u32, Row>,
    /// Members that are removed once their replicas have moved.
    pub(crate) leaving: BTreeSet<u64>,
    /// Partitions are spread over the shards as soon as every shard is in place.
    pub(crate) spreads: bool,
}

/// The nodes of one data shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Row {
    /// The nodes that are to vote. Standbys have every shard, too.
    pub(crate) nodes: BTreeSet<u64>,
    /// Set until a new shard has all its voters. It gets no partitions before.
    pub(crate) founder: Option<Founder>,
}

/// The one data directory that may begin the log of a new shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Founder {
    pub(crate) node: u64,
    /// The id of the node's data directory.
    pub(crate) incarnation: u64,
}

impl Founder {
    /// No directory may begin the shard: the nodes delete what they have of an earlier beginning.
    pub(crate) const NOBODY: Self = Self { node: u64::MAX, incarnation: 0 };
}

impl Layout {
    /// Returns the layout of a cluster, if it has stored one.
    pub(crate) fn read(catalog: &Catalog, cluster: [u8; 16]) -> Option<Self> {
        let text = catalog.properties.get(&OWNER)?.get(PROPERTY)?;
        // A release that stores another form raises the level, and this one then refuses to start.
        let layout: Self = serde_json::from_str(text).ok()?;
        (layout.cluster == cluster).then_some(layout)
    }

    /// Returns the record of shard 0 that stores this layout.
    pub(crate) fn to_record(&self) -> Bytes {
        assert!(self.rows.keys().copied().eq(1..=self.data_shards()), "shards have no gaps");
        assert!(self.rows.values().all(|row| !row.nodes.is_empty()), "each shard has a node");
        CollectionProperties { collection: OWNER, properties: self.properties() }.into_record()
    }

    fn properties(&self) -> BTreeMap<String, String> {
        let text = serde_json::to_string(self).expect("a layout has only numbers");
        BTreeMap::from([(PROPERTY.to_owned(), text)])
    }

    pub(crate) fn data_shards(&self) -> u32 {
        self.rows.keys().next_back().copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layout_reads_back_in_its_own_cluster_only() {
        let founder = Some(Founder { node: 2, incarnation: u64::MAX });
        let rows = BTreeMap::from([(1, Row { nodes: [1, 2, 3].into(), founder })]);
        let layout = Layout { cluster: [7; 16], replicas: 3, rows, ..Layout::default() };
        let mut catalog = Catalog::default();
        catalog.properties.insert(OWNER, layout.properties());
        assert_eq!(Layout::read(&catalog, [7; 16]), Some(layout));
        assert_eq!(Layout::read(&catalog, [8; 16]), None, "a restored backup");
    }
}
