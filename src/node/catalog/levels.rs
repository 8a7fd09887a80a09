//! The feature level of a cluster, which says which records and messages every member understands. The catalogue stores it.

use prkdb_storage::{bug::bug, kv::catalog::Catalog};

use crate::{
    Node,
    rows::{cluster_property, cluster_record},
};

/// The feature level of this release.
pub(crate) const LEVEL: u32 = 11;
/// The feature level of the previous release. This release uses all of its features, so it writes nothing below it.
pub(crate) const PREVIOUS_LEVEL: u32 = 10;
/// The first version with [`PREVIOUS_LEVEL`].
pub(crate) const PREVIOUS_VERSION: &str = "0.1.9";

/// The property of the cluster that has the level.
const PROPERTY: &str = "level";

/// Returns the level that this node reports and accepts. Tests lower it, so that the node acts as an older release.
pub(crate) fn supported_level() -> u32 {
    if bug!(StaysBelowPreviousLevel) {
        PREVIOUS_LEVEL - 1
    } else if bug!(StaysAtPreviousLevel) {
        PREVIOUS_LEVEL
    } else {
        LEVEL
    }
}

/// Returns the level that this node needs to write.
pub(crate) fn required_level() -> u32 {
    PREVIOUS_LEVEL.min(supported_level())
}

/// Returns the feature level of a cluster; 0 if it has stored none.
pub(crate) fn level_of(catalog: &Catalog) -> u32 {
    cluster_property(catalog, PROPERTY).map_or(0, |text| text.parse().unwrap_or(u32::MAX))
}

/// Returns whether the cluster has the feature level of this release, so that its records may be written.
pub(crate) fn has_current_level(node: &Node) -> bool {
    level_of(&node.catalog()) >= LEVEL
}

/// Returns whether every member runs this release. A single node does, although it stays at the previous level.
pub(crate) fn all_have_current_level(node: &Node) -> bool {
    has_current_level(node) || node.is_single().unwrap_or(false)
}

/// Returns the record that stores a feature level.
pub(crate) fn level_record(catalog: &Catalog, level: u32) -> bytes::Bytes {
    cluster_record(catalog, PROPERTY, level.to_string())
}
