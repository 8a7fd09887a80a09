//! The ids of dropped collections and the numbers of their partitions, once the catalogue has forgotten their rows.
//!
//! They are kept as runs, so their size follows what is live between them. They are never assigned again, and a late
//! command about one of them changes nothing.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;

use super::{Catalog, Subject};
use crate::kv::{layout::Extension, lineage::owner_of};

/// Consecutive numbers. Field numbers are format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
struct Run {
    #[prost(uint32, tag = "1")]
    first: u32,
    #[prost(uint32, tag = "2")]
    last: u32,
}

/// Everything that is forgotten. It only grows, and needs level 6. Field numbers are format.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Forgotten {
    #[prost(message, repeated, tag = "1")]
    collections: Vec<Run>,
    #[prost(message, repeated, tag = "2")]
    partitions: Vec<Run>,
}

fn contains(runs: &[Run], number: u32) -> bool {
    runs.get(runs.partition_point(|run| run.last < number)).is_some_and(|run| run.first <= number)
}

/// Adds runs, and joins those that touch.
fn merge(runs: &mut Vec<Run>, more: Vec<Run>) {
    runs.extend(more.into_iter().filter(|run| (1..=run.last).contains(&run.first)));
    runs.sort_unstable();
    runs.dedup_by(|next, run| {
        let touches = next.first <= run.last.saturating_add(1);
        if touches {
            run.last = run.last.max(next.last);
        }
        touches
    });
}

/// Returns the numbers from 1 and below `end` that are not `kept`.
fn all_but(mut kept: Vec<u32>, end: u32) -> Vec<Run> {
    kept.retain(|number| *number < end);
    kept.extend([0, end]);
    kept.sort_unstable();
    let gaps = kept.array_windows().filter(|[one, next]| next - one > 1);
    gaps.map(|[one, next]| Run { first: one + 1, last: next - 1 }).collect()
}

impl Forgotten {
    pub(super) fn has_collection(&self, id: u32) -> bool {
        contains(&self.collections, id)
    }

    pub(super) fn has_partition(&self, partition: u32) -> bool {
        contains(&self.partitions, owner_of(partition))
    }

    pub(super) fn has(&self, subject: Subject) -> bool {
        match subject {
            Subject::Collection(id) => u32::try_from(id).is_ok_and(|id| self.has_collection(id)),
            Subject::Partition(id) => u32::try_from(id).is_ok_and(|id| self.has_partition(id)),
        }
    }

    pub(super) fn last_collection(&self) -> Option<u32> {
        self.collections.last().map(|run| run.last)
    }

    /// Encodes it as a metadata record for any shard.
    pub fn into_record(self) -> Bytes {
        Extension { forgotten: Some(self), ..Extension::default() }.into_record()
    }
}

impl Catalog {
    /// Returns what is forgotten once these dropped rows are: every id and number so far that no other row has.
    ///
    /// # Panics
    /// One of the rows is not dropped.
    pub fn forgetting(&self, ids: &BTreeSet<u32>) -> Forgotten {
        assert!(ids.iter().all(|id| self.is_dropped(*id)), "a live collection is not forgotten");
        let kept = || self.collections.values().filter(|row| !ids.contains(&row.id));
        let places = kept().flat_map(super::CollectionEntry::all_places);
        Forgotten {
            collections: all_but(kept().map(|row| row.id).collect(), self.next_collection()),
            partitions: all_but(
                places.map(|it| owner_of(it.partition)).collect(),
                self.next_partition(),
            ),
        }
    }

    /// Removes rows and versions. A partition that this shard still hosts keeps its version.
    pub(super) fn forget(&mut self, more: Forgotten) {
        let all = Arc::make_mut(&mut self.forgotten);
        merge(&mut all.collections, more.collections);
        merge(&mut all.partitions, more.partitions);
        self.last_partition =
            all.partitions.iter().fold(self.last_partition, |n, it| n.max(it.last));
        self.collections.retain(|id, row| !row.is_dropped || !all.has_collection(*id));
        self.dropped_ends.retain(|partition, _| !all.has_partition(*partition));
        let (rows, hosted) = (&self.collections, &self.partitions);
        let is_there = |subject: Subject| match subject {
            Subject::Collection(id) => u32::try_from(id).is_ok_and(|id| rows.contains_key(&id)),
            Subject::Partition(id) => u32::try_from(id).is_ok_and(|id| hosted.contains_key(&id)),
        };
        self.versions.retain(|subject, _| !all.has(*subject) || is_there(*subject));
    }
}

#[cfg(test)]
mod tests {
    use prkdb_types::{CollectionName, CollectionSettings, command::PartitionPlace};

    use super::*;
    use crate::{
        checkpoint::codec::Take,
        kv::{catalog::CollectionEntry, layout::Layout},
    };

    fn write(catalog: &mut Catalog, row: &CollectionEntry) {
        catalog.apply_record(&row.record()).unwrap();
        for place in row.all_places() {
            catalog.apply_record(&row.partition_record(&place)).unwrap();
        }
    }

    fn create(catalog: &mut Catalog, partitions: u32) -> CollectionEntry {
        catalog.check_partitions_left(partitions).unwrap();
        let (id, first) = (catalog.next_collection(), catalog.next_partition());
        let place = |number| PartitionPlace { partition: first + number, number, shard: 1 };
        let row = CollectionEntry {
            id,
            version: 1,
            name: CollectionName::parse(&format!("c{id}")).unwrap(),
            settings: CollectionSettings::with_partitions(partitions),
            created_ms: 0,
            partitions: (0..partitions).map(place).collect(),
            is_dropped: false,
            layout: Layout::default(),
        };
        write(catalog, &row);
        row
    }

    fn saved(catalog: &Catalog) -> Vec<u8> {
        let mut bytes = Vec::new();
        catalog.save(&mut bytes);
        bytes
    }

    #[test]
    fn a_forgotten_collection_takes_no_room_and_never_comes_back() {
        let mut catalog = Catalog::default();
        let live = create(&mut catalog, 3);
        let (mut records, empty_bytes) = (Vec::new(), saved(&catalog).len());
        for round in 1..=50 {
            let row = create(&mut catalog, 100);
            assert_eq!((row.id, row.partitions[0].partition), (round + 1, round * 100 - 96));
            write(&mut catalog, &CollectionEntry { version: 2, is_dropped: true, ..row.clone() });
            records.push(catalog.forgetting(&BTreeSet::from([row.id])).into_record());
            // Earlier records may arrive again, and later.
            for record in records.iter().rev() {
                catalog.apply_record(record).unwrap();
            }
            let bytes = saved(&catalog);
            assert!(bytes.len() < empty_bytes + 32, "{} bytes in round {round}", bytes.len());
            let mut loaded = Catalog::load(&mut Take(&bytes)).unwrap();
            write(&mut loaded, &row);
            assert_eq!(loaded, catalog);
            assert!(loaded.is_dropped(row.id) && !loaded.is_dropped(row.id + 1));
            assert!(loaded.partition_version(row.partitions[0].partition) > row.version);
            catalog = loaded;
        }
        assert_eq!(catalog.live().collect::<Vec<_>>(), [&live]);
        assert_eq!((catalog.live_partitions(), catalog.partition_version(1)), (3, 1));
    }
}
