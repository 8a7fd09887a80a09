//! The level of a cluster says which kinds of records and messages every member understands. The catalogue stores it.

use prkdb_storage::kv::catalog::Catalog;

/// The level of this release.
pub(crate) const LEVEL: u32 = 10;
/// The level that adds the properties of collections.
pub(crate) const LEVEL_OF_PROPERTIES: u32 = 1;
/// The level that adds preferred leaders.
pub(crate) const LEVEL_OF_LEADERS: u32 = 1;
/// The level that lets each replica of a node have an id of its own.
pub(crate) const LEVEL_OF_REPAIRS: u32 = 2;
/// The level that lets a shard be on some nodes only.
pub(crate) const LEVEL_OF_ROWS: u32 = 2;
/// The level that adds compaction without a key index or with a retention, and what else Kafka's applications store.
pub(crate) const LEVEL_OF_KAFKA_APPLICATIONS: u32 = 2;
/// The level that adds ranges, splits and moves.
pub(crate) const LEVEL_OF_LAYOUTS: u32 = 2;
/// The level that gives the child of a split an annex.
pub(crate) const LEVEL_OF_ANNEXES: u32 = 3;
/// The level from which a node reports the last entry of each replica.
pub(crate) const LEVEL_OF_LOG_ENDS: u32 = 3;
/// The level that adds what large Kafka jobs store: transactions that move, and the epochs of large groups.
pub(crate) const LEVEL_OF_KAFKA_JOBS: u32 = 4;
/// The level that lets a voter of the metadata shard pass its vote on, and stay a member.
pub(crate) const LEVEL_OF_VOTES: u32 = 5;
/// The level that stores the IDs of former members.
pub(crate) const LEVEL_OF_FORMER_MEMBERS: u32 = 9;
/// The level that lets a new shard give up its replicas, and begin again.
pub(crate) const LEVEL_OF_NEW_BEGINNINGS: u32 = 5;
/// The level that adds jumps of offsets, and the `min_epoch` and `floor` of rows.
pub(crate) const LEVEL_OF_REWINDS: u32 = 9;
/// The level that lets the catalogue forget dropped collections.
pub(crate) const LEVEL_OF_FORGETTING: u32 = 6;
/// Clients send runs of puts, which any later leader must accept as retries.
pub(crate) const LEVEL_OF_PUT_RUNS: u32 = 8;
/// The level whose coordinators check the offset from which a commit continues.
pub(crate) const LEVEL_OF_CONTINUED_COMMITS: u32 = 9;
/// The level whose coordinators store the collection ID of each topic that is assigned to a Kafka member.
pub(crate) const LEVEL_OF_TOPIC_NAMES: u32 = 9;
/// The level whose nodes write an archive, and keep the log for it.
pub(crate) const LEVEL_OF_ARCHIVES: u32 = 7;
/// The level whose leader of shard 0 takes a restore point for another node that stops.
pub(crate) const LEVEL_OF_LAST_POINTS: u32 = 8;
/// The level that adds mirrors.
pub(crate) const LEVEL_OF_MIRRORS: u32 = 10;

/// The property of the cluster that has the level.
pub(crate) const PROPERTY: &str = "level";

/// Returns the level of a cluster. One that has stored none has the level of the records that it uses.
pub(crate) fn level_of(catalog: &Catalog) -> u32 {
    let stored = crate::rows::cluster_property(catalog, PROPERTY);
    let used = u32::from(!catalog.properties.is_empty() || !catalog.leaders.is_empty());
    stored.map_or(used, |text| text.parse().unwrap_or(u32::MAX))
}
