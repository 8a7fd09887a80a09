//! Makes the rows of the catalogue follow what the shards have after a recovery. A pure function.
//!
//! A shard that was forced may be older than the catalogue, and newer than a catalogue that was forced. So it may lack a
//! partition, have one that has moved away, or have one that the catalogue does not know.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_proto::v1::recovery_step_request::Disown;
use prkdb_storage::kv::{
    catalog::{Catalog, CollectionEntry},
    layout::{Layout, Range},
    lineage::{annex_of, is_annex},
    mirror::Promotion,
    role::{Phase, Role},
};
use prkdb_types::{
    Cleanup, CollectionName, CollectionSettings, KeyIndex,
    command::{PartitionPlace, PartitionPut},
};

use crate::groups;

#[cfg(test)]
mod tests;

/// Ids of collections that a forced catalogue skips: groups and tokens of watches may name collections that no shard has now.
const IDS_SKIPPED: u32 = 1000;

/// A partition that a data shard has.
#[derive(Clone, Debug)]
pub(super) struct Hosted {
    pub(super) shard: u32,
    pub(super) put: PartitionPut,
    pub(super) role: Role,
    /// The version of its collection's row that the shard has applied.
    pub(super) version: u64,
    pub(super) log_end: u64,
    /// Its keys are those of the committed offsets of consumer groups.
    pub(super) has_offsets: bool,
}

/// What has to be written.
#[derive(Debug, Default)]
pub(super) struct Agreement {
    pub(super) rows: Vec<CollectionEntry>,
    /// By shard, keys that a partition has from before a split. They go before the rows are written.
    pub(super) strays: Vec<(u32, Disown)>,
    /// Copies that are served instead of a newer one, which is lost.
    pub(super) outdated: Vec<PartitionPlace>,
    /// The partitions of which only an unfinished copy is left, each with the shard that has lost the rest.
    pub(super) incomplete: Vec<(String, u32)>,
    /// For the operator.
    pub(super) changes: Vec<String>,
}

struct Follower<'a> {
    forced: &'a BTreeSet<u32>,
    /// The shards and the numbers in frames of all annexes.
    annexes: BTreeSet<(u32, u32)>,
    /// The highest number in frames that was ever given out.
    last_partition: u32,
    now_ms: i64,
    agreement: Agreement,
}

impl Hosted {
    pub(super) fn place(&self) -> PartitionPlace {
        PartitionPlace { partition: self.put.partition, number: self.put.number, shard: self.shard }
    }
}

fn new_row(id: u32, name: &str, created_ms: i64, is_dropped: bool) -> CollectionEntry {
    let name = CollectionName::parse(name).expect("the name has only letters, digits and dashes");
    let (settings, layout) = (CollectionSettings::default(), Layout::default());
    CollectionEntry {
        id,
        version: 0,
        name,
        settings,
        created_ms,
        partitions: Vec::new(),
        is_dropped,
        layout,
    }
}

/// Returns the rows with which the catalogue agrees with the shards. `last_partition` is the highest number in frames that
/// any of them has had.
pub(super) fn agree(
    catalog: &Catalog,
    hosted: &[Hosted],
    forced: &BTreeSet<u32>,
    (last_partition, now_ms): (u32, i64),
) -> Agreement {
    let (annexes, partitions): (Vec<_>, Vec<_>) =
        hosted.iter().partition(|it| is_annex(it.put.partition));
    let mut follower = Follower {
        forced,
        annexes: annexes.into_iter().map(|it| (it.shard, it.put.partition)).collect(),
        last_partition: last_partition.max(catalog.next_partition() - 1),
        now_ms,
        agreement: Agreement::default(),
    };
    let mut by_collection: BTreeMap<u32, Vec<&Hosted>> =
        catalog.collections.keys().map(|id| (*id, Vec::new())).collect();
    for one in partitions {
        by_collection.entry(one.put.collection).or_default().push(one);
    }
    for (id, copies) in &by_collection {
        let known = catalog.collections.get(id);
        let shards = known.map_or_default(CollectionEntry::all_shards);
        let mut involved =
            shards.iter().copied().chain(copies.iter().map(|it| it.shard)).chain([0]);
        // The partitions of shard 0 are in one log with their rows.
        if !shards.contains(&0) && involved.any(|shard| forced.contains(&shard)) {
            let row = known.cloned().unwrap_or_else(|| follower.unknown_row(catalog, *id, copies));
            follower.follow(&row, copies);
        }
    }
    if forced.contains(&0) {
        let last =
            by_collection.keys().next_back().copied().unwrap_or(0).max(catalog.next_collection());
        let mut row =
            new_row(last.saturating_add(IDS_SKIPPED).min(u32::MAX - 1), "recovery", now_ms, true);
        (row.version, row.layout.last_target) = (1, follower.last_partition);
        // A catalogue without rows gets its first collection after the recovery.
        follower.agreement.rows.extend((!by_collection.is_empty()).then_some(row));
    }
    follower.agreement.changes.dedup();
    follower.agreement
}

impl Follower<'_> {
    /// Returns a row without partitions for a collection that only shards know.
    fn unknown_row(&mut self, catalog: &Catalog, id: u32, copies: &[&Hosted]) -> CollectionEntry {
        let mut row =
            new_row(id, &format!("recovered-{id}"), self.now_ms, id < catalog.next_collection());
        if catalog.by_name(&row.name).is_some() {
            row = new_row(
                id,
                &format!("recovered-{id}-{}", self.now_ms),
                self.now_ms,
                row.is_dropped,
            );
        }
        let offsets = new_row(id, groups::COLLECTION, self.now_ms, row.is_dropped);
        if catalog.by_name(&offsets.name).is_none() && copies.iter().any(|it| it.has_offsets) {
            return CollectionEntry { settings: groups::settings(), ..offsets };
        }
        if !row.is_dropped {
            let count = copies.iter().map(|it| it.put.number + 1).fold(1, u32::max);
            row.settings = CollectionSettings::with_partitions(count);
            if copies.iter().any(|it| !it.put.key_index) {
                row.settings.key_index = KeyIndex::Off;
            }
            row.layout
                .ranges
                .extend(copies.iter().any(|it| it.role.is_bounded()).then(Range::default));
            self.agreement.changes.push(format!(
                "the catalogue has lost a collection: its partitions are kept as '{}'",
                row.name
            ));
        }
        row
    }

    fn follow(&mut self, known: &CollectionEntry, all: &[&Hosted]) {
        let mut row = known.clone();
        let newest = all.iter().max_by_key(|it| it.version).filter(|it| it.version > row.version);
        let mut copies = BTreeMap::<u32, Vec<&Hosted>>::new();
        for copy in all.iter().filter(|it| it.role.phase() != Phase::Gone) {
            copies.entry(copy.put.number).or_default().push(copy);
        }
        if row.is_dropped {
            let told: BTreeSet<u32> = row.all_places().map(|place| place.partition).collect();
            let untold =
                all.iter().filter(|it| !told.contains(&it.put.partition)).map(|it| it.place());
            let annex = |place: PartitionPlace| PartitionPlace {
                partition: annex_of(place.partition),
                ..place
            };
            let annexes = all.iter().map(|it| annex(it.place()));
            let annexes = annexes.filter(|it| {
                self.annexes.contains(&(it.shard, it.partition)) && !told.contains(&it.partition)
            });
            row.layout.leftovers.extend(untold.chain(annexes));
        } else {
            if let Some(newest) = newest {
                self.take_settings(&mut row, &newest.put);
                self.grow(&mut row, &copies, newest.shard);
                self.take_promotion(&mut row, &newest.role);
            }
            let numbers = 0..u32::try_from(row.partitions.len()).unwrap_or(u32::MAX);
            let own = |number| copies.get(&number).map_or(&[][..], Vec::as_slice);
            let chosen: Vec<Option<&Hosted>> =
                numbers.clone().map(|number| self.choose(&mut row, number, own(number))).collect();
            numbers.for_each(|number| self.follow_split(&mut row, number, &chosen, own(number)));
        }
        if newest.is_some() || row != *known {
            row.version = newest.map_or(row.version, |it| it.version) + 1;
            self.agreement.rows.push(row);
        }
    }

    /// Takes the settings that a shard has from a later row. An older retention could delete what the operator wants to keep.
    fn take_settings(&mut self, row: &mut CollectionEntry, put: &PartitionPut) {
        let (mut settings, set) = (row.settings, |value: u64| (value > 0).then_some(value));
        (settings.retention.ms, settings.retention.bytes) =
            (set(put.retention_ms), set(put.retention_bytes));
        settings.ttl_ms = set(put.ttl_ms);
        settings.cleanup = match (put.compact, settings.retention.is_none()) {
            (true, _) => Cleanup::Compact,
            (false, false) => Cleanup::Expire,
            (false, true) => Cleanup::Keep,
        };
        if put.compact && !row.name.is_system() && !row.partitions.is_empty() {
            // Only the catalogue stores these settings.
            self.agreement.changes.push(format!(
                "collection '{}' has lost its last change: check its compaction lag and tombstone retention",
                row.name
            ));
        }
        if settings != row.settings && settings.check().is_ok() {
            row.settings = settings;
            self.agreement.changes.push(format!(
                "collection '{}' takes its retention and expiry from its partitions",
                row.name
            ));
        }
    }

    /// Takes the promotion of a mirror that a shard has from a later row, because clients may have written to that shard.
    fn take_promotion(&mut self, row: &mut CollectionEntry, role: &Role) {
        if row.is_mirror()
            && !role.is_mirror
            && let Some(mirror) = &mut row.layout.mirror
        {
            // Only the catalogue had the final ends.
            mirror.promotion =
                Some(Promotion { final_ends: Vec::new(), resumes_at: role.resumes_at });
            let change = format!(
                "the catalogue had lost the promotion of mirror '{}', and has it again",
                row.name
            );
            self.agreement.changes.push(change);
        }
    }

    /// Adds the partitions that shards have from a later row. Their places are chosen afterwards.
    fn grow(
        &mut self,
        row: &mut CollectionEntry,
        copies: &BTreeMap<u32, Vec<&Hosted>>,
        any_shard: u32,
    ) {
        let first = u32::try_from(row.partitions.len()).unwrap_or(u32::MAX);
        for number in first..copies.keys().next_back().map_or(1, |last| last + 1) {
            let copy = copies.get(&number).and_then(|all| all.first());
            if row.has_ranges()
                && number > 0
                && copy.and_then(|copy| self.add_range(row, copy)).is_none()
            {
                let name = &row.name;
                self.agreement.changes.push(format!(
                    "collection '{name}' has lost the split that made partition {number}: later partitions are kept, and not served"
                ));
                break;
            }
            let shard = row.partitions.last().map_or(any_shard, |last| last.shard);
            row.partitions.push(
                copy.map_or(PartitionPlace { partition: 0, number, shard }, |copy| copy.place()),
            );
            row.settings.partitions = number + 1;
            if first > 0 {
                self.agreement.changes.push(format!(
                    "the catalogue had lost partition {}:{number}, and has it again",
                    row.name
                ));
            }
        }
    }

    /// Splits the range in which that of a hosted partition begins.
    fn add_range(&self, row: &mut CollectionEntry, child: &Hosted) -> Option<()> {
        let from = child.role.from.clone();
        let is_around =
            |range: &Range| range.from < from && (range.to.is_empty() || from < range.to);
        let (parent, range) =
            (0..).zip(&mut row.layout.ranges).find(|(_, range)| is_around(range))?;
        let has_annex = self.annexes.contains(&(child.shard, annex_of(child.put.partition)));
        let to = std::mem::replace(&mut range.to, from.clone());
        let (parent, first_offset) = (has_annex.then_some(parent), child.role.first_offset);
        row.layout.ranges.push(Range {
            from,
            to,
            parent,
            is_inheriting: false,
            first_offset,
            split_ms: self.now_ms,
            has_annex,
        });
        Some(())
    }

    /// Puts a partition where its best copy is, and lets the other copies go.
    fn choose<'a>(
        &mut self,
        row: &mut CollectionEntry,
        number: u32,
        copies: &[&'a Hosted],
    ) -> Option<&'a Hosted> {
        let (name, known) = (format!("{}:{number}", row.name), row.place(number)?);
        let best = copies.iter().copied().max_by_key(|it| {
            let phase = it.role.phase();
            // Clients have gone on writing to a partition that a sound shard serves.
            let is_live = phase.is_served() && !self.forced.contains(&it.shard);
            (is_live, it.log_end, phase.is_served(), phase == Phase::Sealed, it.place() == known)
        });
        let place = best.map_or_else(
            || {
                self.last_partition += 1;
                PartitionPlace { partition: self.last_partition, ..known }
            },
            Hosted::place,
        );
        if copies.iter().all(|it| it.role.phase() == Phase::Arriving) && best.is_some() {
            let shard = if self.forced.contains(&known.shard) { known.shard } else { place.shard };
            self.agreement.changes.push(format!(
                "partition {name} may be missing records of any age: only the unfinished copy of a move is left"
            ));
            self.agreement.incomplete.push((name.clone(), shard));
        }
        if best.is_none_or(|it| place != known || !it.role.phase().is_served()) {
            self.agreement.outdated.push(place);
        }
        if row.target(number).is_some_and(|target| target != place) {
            self.agreement.changes.push(format!("the move of partition {name} is cancelled"));
        }
        row.cancel_move(number);
        let Layout { leftovers, last_target, epoch_bases, .. } = &mut row.layout;
        let others: Vec<_> =
            copies.iter().map(|it| it.place()).filter(|it| !leftovers.contains(it)).collect();
        leftovers.extend(others);
        leftovers.retain(|left| *left != place);
        if place != known {
            *last_target = known.partition.max(*last_target);
            epoch_bases.extend(
                best.filter(|it| it.role.epoch_base > 0).map(|it| (number, it.role.epoch_base)),
            );
            *row.partitions.get_mut(number as usize)? = place;
            let change = best.map(|it| {
                format!("partition {name} is served from its copy in shard {}", it.shard)
            });
            self.agreement.changes.extend(change);
        }
        best
    }

    /// Lets a partition inherit its keys again if its shard has lost that, and finds keys that an ancestor has to give up.
    fn follow_split(
        &mut self,
        row: &mut CollectionEntry,
        number: u32,
        chosen: &[Option<&Hosted>],
        copies: &[&Hosted],
    ) {
        let copy_of = |number: u32| chosen.get(number as usize).copied().flatten();
        let range = row.layout.range(number).cloned().unwrap_or_default();
        let ancestors: Vec<&Hosted> = row.layout.ancestors(number).filter_map(copy_of).collect();
        let mut unsplit = ancestors.iter().copied().filter(|it| it.role.contains(&range.from));
        let giver = match copy_of(number) {
            None => unsplit.next(),
            Some(own) => ancestors
                .iter()
                .copied()
                .find(|it| it.shard == own.shard && Some(it.put.partition) == own.role.parent),
        };
        let given_up = copies.iter().filter(|it| Some(it.place()) != row.place(number));
        let half_given = given_up.filter_map(|it| Some((it.shard, it.role.parent?)));
        for (shard, partition) in unsplit.map(|it| (it.shard, it.put.partition)).chain(half_given) {
            let keys = |partition| {
                (shard, Disown { partition, from: range.from.clone(), to: range.to.clone() })
            };
            self.agreement.strays.extend([keys(partition), keys(annex_of(partition))]);
        }
        let (name, parent_place) =
            (format!("{}:{number}", row.name), range.parent.and_then(|parent| row.place(parent)));
        let place = row.partitions.get_mut(number as usize).expect("the row has the partition");
        match (giver, copy_of(number), row.layout.ranges.get_mut(number as usize)) {
            (Some(giver), _, Some(stored)) => {
                place.shard = giver.shard;
                let is_new = !range.is_inheriting;
                *stored = Range {
                    parent: Some(giver.put.number),
                    is_inheriting: true,
                    first_offset: 0,
                    has_annex: true,
                    ..range
                };
                self.agreement.changes.extend(is_new.then(|| {
                    format!(
                        "partition {name} takes its keys from partition {} again",
                        giver.put.number
                    )
                }));
            }
            (_, Some(own), Some(stored)) if stored.is_inheriting => {
                (stored.is_inheriting, stored.first_offset) = (false, own.role.first_offset);
            }
            (_, Some(_), _) => {}
            (_, None, _) => {
                if let Some(parent) = parent_place.filter(|_| range.is_inheriting) {
                    place.shard = parent.shard;
                }
                let what = if row.name.is_hidden() {
                    format!("a part of {}", row.name)
                } else {
                    format!("partition {name}")
                };
                self.agreement.changes.push(format!("{what} begins empty: no shard has it"));
            }
        }
    }
}
