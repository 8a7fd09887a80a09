//! Compares the catalogue of a backup with its shards, and says what a restore will lack or lose.

use std::collections::BTreeMap;

use prkdb_storage::kv::{
    catalog::{Catalog, CollectionEntry},
    lineage::owner_of,
    role::Phase,
};
use prkdb_types::command::PartitionPlace;

use super::archive::About;
use crate::apply::settings::duration_text;

/// Names in one message; the others are counted.
const NAMES_MAX: usize = 20;

/// What the files of a backup contain.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    /// Damaged places.
    pub(crate) damaged: Vec<String>,
    /// The catalogue of each shard that has files, unless it is damaged.
    pub(crate) catalogs: BTreeMap<u32, Option<Catalog>>,
}

fn listed(mut names: impl Iterator<Item = String>) -> Option<String> {
    let first = names.by_ref().take(NAMES_MAX).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => Some(first).filter(|first| !first.is_empty()),
        more => Some(format!("{first} and {more} more")),
    }
}

impl Contents {
    pub(crate) fn catalog(&self, shard: u32) -> Option<&Catalog> {
        self.catalogs.get(&shard)?.as_ref()
    }

    fn collections(&self) -> impl Iterator<Item = &CollectionEntry> {
        self.catalog(0).into_iter().flat_map(Catalog::live)
    }

    /// Lists the partitions of a shard that `is_meant` accepts, as `COLLECTION:NUMBER`.
    fn partitions(
        &self,
        shard: u32,
        is_meant: impl Fn(&CollectionEntry, u32) -> bool,
    ) -> Option<String> {
        let all =
            self.collections().flat_map(|row| row.partitions.iter().map(move |place| (row, place)));
        let is_meant = |(row, place): &(&CollectionEntry, &PartitionPlace)| {
            place.shard == shard && is_meant(row, place.partition)
        };
        listed(all.filter(is_meant).map(|(row, place)| format!("{}:{}", row.name, place.number)))
    }

    /// Returns a sentence for each shard that lacks partitions. A restored node serves them without those records.
    pub(super) fn gaps(&self, about: &About) -> Vec<String> {
        let gaps = about.shards.iter().map(|it| it.shard).filter_map(|shard| {
            if !self.catalogs.contains_key(&shard) {
                return Some(match self.partitions(shard, |_, _| true) {
                    Some(names) => {
                        format!("shard {shard} is missing, and with it the records of {names}")
                    }
                    None => format!("shard {shard} is missing; it had no partitions"),
                });
            }
            let hosted = self.catalog(shard)?;
            // A shard is one version behind while a change is under way.
            let names = self.partitions(shard, |row, partition| {
                hosted.partition_version(partition).saturating_add(1) < row.version
                    && (!hosted.has_hosted(partition) || hosted.phase(partition) == Phase::Arriving)
            })?;
            Some(format!(
                "shard {shard} is older than the catalogue, and may be missing records of {names}"
            ))
        });
        gaps.collect()
    }

    /// Returns a sentence for each shard that is newer than the catalogue, so that a node cannot serve all of it.
    pub(super) fn contradictions(&self) -> Vec<String> {
        if !self.catalogs.contains_key(&0) {
            return vec!["shard 0 with the catalogue is missing".to_owned()];
        }
        let found = self.catalogs.keys().filter_map(|shard| {
            let (hosted, unused) = (self.catalog(*shard)?, self.catalog(0)?.next_partition());
            let left = self.partitions(*shard, |row, partition| {
                hosted.partition_version(partition) > row.version && !hosted.serves(partition)
            });
            let has_unknown = hosted.partitions.keys().any(|number| owner_of(*number) >= unused);
            let what = left.map(|names| format!("it does not have {names}"));
            let what = what
                .or(has_unknown
                    .then(|| "it has partitions that are not in the catalogue".to_owned()))?;
            Some(format!("shard {shard} is newer than the catalogue: {what}"))
        });
        found.collect()
    }

    /// Returns the collections whose records age, each with its setting.
    pub(super) fn ageing(&self) -> Option<String> {
        listed(self.collections().filter(|row| !row.name.is_system()).filter_map(|row| {
            let limits =
                [(row.settings.retention.ms, "retention"), (row.settings.ttl_ms, "time to live")];
            let (ms, kind) = limits.into_iter().filter_map(|(ms, kind)| Some((ms?, kind))).min()?;
            Some(format!("{} ({kind} {})", row.name, duration_text(ms)))
        }))
    }

    /// Returns the number of replicas that `rebalance --replicas` had set.
    pub(super) fn replicas(&self) -> Option<u64> {
        let (owner, name) = prkdb_storage::kv::catalog::SHARD_LAYOUT;
        let layout = self.catalog(0)?.properties.get(&owner)?.get(name)?;
        serde_json::from_str::<serde_json::Value>(layout).ok()?.get("replicas")?.as_u64()
    }
}

#[cfg(test)]
mod tests {
    use prkdb_types::command::PartitionPut;

    use super::*;

    #[test]
    fn a_shard_with_a_partition_that_the_catalogue_lacks_contradicts_it() {
        let mut newer = Catalog::default();
        newer.partitions.insert(5, PartitionPut { partition: 5, ..PartitionPut::default() });
        let catalogs =
            [(0, Some(Catalog::default())), (1, Some(Catalog::default())), (2, Some(newer))].into();
        assert_eq!(
            Contents { catalogs, ..Contents::default() }.contradictions(),
            [
                "shard 2 is newer than the catalogue: it has partitions that are not in the catalogue"
            ]
        );
    }
}
