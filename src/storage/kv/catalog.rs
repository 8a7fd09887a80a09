//! The catalogue: collections in the metadata shard, hosted partitions in every shard.
//!
//! It is the fold of the records of partition 0. A repeat of a command (same subject, version not
//! above the one applied) changes nothing.

mod forgotten;
mod names;
mod saved;

use std::{collections::BTreeMap, sync::Arc};

use prkdb_types::{
    Cleanup, CollectionName, CollectionSettings, KeyIndex, ShardCommand,
    command::{
        CollectionProperties, CollectionPut, CommandError, PartitionDrop, PartitionPlace,
        PartitionPut, PreferredLeader, ShardChange, Trim,
    },
};

use prost::Message as _;

pub(super) use self::names::DroppedEnds;
pub use self::{forgotten::Forgotten, names::UsedName};
use super::{
    layout::{Extension, Layout},
    lineage::{Lineage, is_annex},
    paged::PagedMap,
    role::{Phase, Role},
};

/// The partition of every shard that holds its metadata records.
pub const CONTROL_PARTITION: u32 = 0;
/// The internal collection of users, tokens and quotas.
pub const ACCESS_COLLECTION: &str = "__access";
/// The property that says which nodes have each shard, with its collection id, which is never assigned.
pub const SHARD_LAYOUT: (u32, &str) = (u32::MAX, "layout");

/// A row of the catalogue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionEntry {
    /// Its id, assigned once.
    pub id: u32,
    /// Version of the row; a change must have a higher one.
    pub version: u64,
    /// Its name.
    pub name: CollectionName,
    /// Its settings.
    pub settings: CollectionSettings,
    /// When it was created.
    pub created_ms: i64,
    /// The shards of its partitions, in the order of the partitions' numbers.
    pub partitions: Vec<PartitionPlace>,
    /// The row stays until every shard has dropped its partitions, and the catalogue forgets it.
    pub is_dropped: bool,
    /// Its ranges, and the splits and moves under way.
    pub layout: Layout,
}

impl CollectionEntry {
    /// Returns the command that creates this row, without its layout.
    pub fn command(&self) -> ShardCommand {
        let put = CollectionPut {
            collection: self.id,
            name: self.name.as_str().to_owned(),
            settings: Some((&self.settings).into()),
            created_ms: self.created_ms,
            partitions: self.partitions.clone(),
            dropped: self.is_dropped,
        };
        let change = Some(ShardChange::CollectionPut(put));
        ShardCommand { id: self.id.into(), version: self.version, change }
    }

    /// Returns the command for the shard of one of the row's partitions, without its role.
    pub fn partition_command(&self, place: &PartitionPlace) -> ShardCommand {
        let change = if self.is_dropped {
            ShardChange::PartitionDrop(PartitionDrop { partition: place.partition })
        } else if is_annex(place.partition) {
            // A copy is garbage once its key has changed, and is trimmed with its original.
            ShardChange::PartitionPut(PartitionPut {
                partition: place.partition,
                collection: self.id,
                number: place.number,
                key_index: true,
                compact: true,
                ..PartitionPut::default()
            })
        } else {
            ShardChange::PartitionPut(PartitionPut {
                partition: place.partition,
                collection: self.id,
                number: place.number,
                key_index: self.settings.key_index == KeyIndex::On,
                ttl_ms: self.settings.ttl_ms.unwrap_or_default(),
                compact: self.settings.cleanup == Cleanup::Compact,
                retention_ms: self.settings.retention.ms.unwrap_or_default(),
                retention_bytes: self.settings.retention.bytes.unwrap_or_default(),
            })
        };
        // A partition's command carries the version of its row, which rises with each change.
        ShardCommand { id: place.partition.into(), version: self.version, change: Some(change) }
    }
}

/// Maximum number of partitions of all collections that are not dropped: every node has their rows in memory.
pub const LIVE_PARTITIONS_MAX: u64 = 1_000_000;
/// Each number of a partition is assigned only once, and the highest bit marks an annex.
pub const PARTITIONS_EVER_MAX: u64 = (1 << 31) - 1;

/// The catalogue has no room for a collection or its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NumbersGone {
    /// Ids of collections.
    #[error("all collection IDs have been used")]
    Collections,
    /// Numbers of partitions.
    #[error("all partition numbers up to {PARTITIONS_EVER_MAX} have been used (partitions-ever)")]
    Partitions,
    /// Room for partitions.
    #[error(
        "all collections together may have {LIVE_PARTITIONS_MAX} partitions (live-partitions): drop one"
    )]
    Room,
}

/// The object that a command's version refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Collection(u64),
    Partition(u64),
}

/// All rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// Collections by id, dropped ones too until they are forgotten.
    pub collections: PagedMap<u32, CollectionEntry>,
    /// Partitions that this shard hosts, by their number in frames.
    pub partitions: PagedMap<u32, PartitionPut>,
    /// The preferred leaders, by shard. Only the metadata shard has them.
    pub leaders: BTreeMap<u32, u64>,
    /// Properties of collections, by collection id. Only the metadata shard has them.
    pub properties: PagedMap<u32, BTreeMap<String, String>>,
    /// The roles of the hosted partitions that have one.
    roles: PagedMap<u32, Role>,
    /// The phases in `roles` other than `Serving`. After a rewind, every partition has a role.
    reshaping: BTreeMap<u32, Phase>,
    /// The state of hosted parents and children of splits.
    lineages: PagedMap<u32, Arc<Lineage>>,
    by_name: PagedMap<String, u32>,
    versions: PagedMap<Subject, u64>,
    forgotten: Arc<Forgotten>,
    /// By name in lower case. Only the metadata shard has them.
    used_names: PagedMap<String, UsedName>,
    /// The ends of the partitions that this shard has dropped, until they are forgotten.
    dropped_ends: PagedMap<u32, u64>,
    /// The highest partition number that a row has had; [`CONTROL_PARTITION`] if there is none.
    last_partition: u32,
}

impl Catalog {
    /// Checks that an id for another collection is left.
    ///
    /// # Errors
    /// [`NumbersGone`].
    pub fn check_collections_left(&self) -> Result<(), NumbersGone> {
        if self.next_collection() == u32::MAX { Err(NumbersGone::Collections) } else { Ok(()) }
    }

    /// Checks that there are room and numbers for this many more partitions.
    ///
    /// # Errors
    /// [`NumbersGone`].
    pub fn check_partitions_left(&self, wanted: u32) -> Result<(), NumbersGone> {
        if wanted > 0 && self.live_partitions() + u64::from(wanted) > LIVE_PARTITIONS_MAX {
            return Err(NumbersGone::Room);
        }
        let last = u64::from(self.next_partition()) + u64::from(wanted);
        if last > PARTITIONS_EVER_MAX { Err(NumbersGone::Partitions) } else { Ok(()) }
    }

    /// Counts the partitions of the collections that are not dropped.
    pub fn live_partitions(&self) -> u64 {
        let live = self.collections.values().filter(|row| !row.is_dropped);
        live.map(|row| row.partitions.len() as u64).sum()
    }

    /// Returns whether a collection is known to be dropped. Its row may be forgotten.
    pub fn is_dropped(&self, id: u32) -> bool {
        self.collections
            .get(&id)
            .map_or_else(|| self.forgotten.has_collection(id), |row| row.is_dropped)
    }

    /// Returns the version of the last command about a subject. No command is newer than a forgotten one.
    fn version(&self, subject: Subject) -> Option<u64> {
        self.versions
            .get(&subject)
            .copied()
            .or_else(|| self.forgotten.has(subject).then_some(u64::MAX))
    }

    /// Returns the collection of that name, ignoring case.
    pub fn by_name(&self, name: &CollectionName) -> Option<&CollectionEntry> {
        self.collections.get(self.by_name.get(&name.folded())?)
    }

    /// Returns whether a user or a quota was ever created, which needs a cluster key.
    pub fn has_had_users(&self) -> bool {
        self.by_name.contains_key(&ACCESS_COLLECTION.to_owned())
    }

    /// Returns the collections that are not dropped, by name.
    pub fn live(&self) -> impl Iterator<Item = &CollectionEntry> {
        self.by_name.values().filter_map(|id| self.collections.get(id))
    }

    /// Returns the version of the last command about a partition; 0 if there was none.
    pub fn partition_version(&self, partition: u32) -> u64 {
        self.version(Subject::Partition(partition.into())).unwrap_or_default()
    }

    /// Returns the first id that was never assigned.
    pub fn next_collection(&self) -> u32 {
        let last = self.collections.keys().next_back().copied();
        last.max(self.forgotten.last_collection()).map_or(1, |id| id.saturating_add(1))
    }

    /// Returns the first partition number that was never assigned.
    pub fn next_partition(&self) -> u32 {
        self.last_partition.saturating_add(1)
    }

    /// Returns whether this shard hosts a partition, or did. That holds for every forgotten one.
    pub fn has_hosted(&self, partition: u32) -> bool {
        self.version(Subject::Partition(partition.into())).is_some()
    }

    /// Returns the highest number in frames that this shard knows of, without annexes.
    pub fn last_hosted(&self) -> u32 {
        let mut numbers = self.versions.keys().rev().filter_map(|subject| match subject {
            Subject::Partition(number) => u32::try_from(*number).ok(),
            Subject::Collection(_) => None,
        });
        numbers.find(|number| !is_annex(*number)).unwrap_or_default().max(self.last_partition)
    }

    /// Returns whether this shard has hosted a partition, and does so no more.
    pub fn has_removed(&self, partition: u32) -> bool {
        self.has_hosted(partition) && !self.partitions.contains_key(&partition)
    }

    /// Returns whether a split or a move has copied records into a partition, or is at work on it.
    pub fn has_copies(&self, partition: u32) -> bool {
        let has_moved = |role: &Role| role.epoch_base > 0 || role.phase() != Phase::Serving;
        is_annex(partition) || self.role(partition).is_some_and(has_moved)
    }

    /// Returns the role of a hosted partition, if it has one.
    pub fn role(&self, partition: u32) -> Option<&Role> {
        self.roles.get(&partition)
    }

    /// Returns the leader epoch that Kafka clients see for a hosted partition in a term. It is 31 bits wide.
    pub(crate) fn leader_epoch(&self, partition: u32, term: u64) -> i32 {
        let base = self.role(partition).map_or(0, |role| role.epoch_base);
        i32::try_from(term + u64::from(base)).unwrap_or(i32::MAX)
    }

    /// Returns the state of a hosted partition as a parent and as a child.
    pub fn lineage(&self, partition: u32) -> Option<&Arc<Lineage>> {
        self.lineages.get(&partition)
    }

    /// Applies a change of that state.
    pub(crate) fn change_lineage(&mut self, partition: u32, change: Lineage) {
        let mut lineage = self.lineages.remove(&partition).unwrap_or_default();
        Lineage::merge(&mut lineage, change);
        self.lineages.insert(partition, lineage);
    }

    /// Returns [`Role::is_split`] of a hosted partition.
    pub(crate) fn is_split(&self, partition: u32) -> bool {
        self.role(partition).is_some_and(|role| role.is_split)
    }

    /// Returns the hosted annexes.
    pub fn annexes(&self) -> impl Iterator<Item = &PartitionPut> {
        let numbers = self.partitions.keys().rev().take_while(|number| is_annex(**number));
        numbers.filter_map(|number| self.partitions.get(number))
    }

    /// Returns what may be done with a hosted partition.
    pub fn phase(&self, partition: u32) -> Phase {
        self.role(partition).map_or(Phase::Serving, Role::phase)
    }

    /// Returns whether clients may read and write a partition here.
    pub fn serves(&self, partition: u32) -> bool {
        self.partitions.contains_key(&partition) && self.phase(partition).is_served()
    }

    /// Returns the hosted partitions that take part in a split or a move.
    pub fn reshaping(&self) -> impl Iterator<Item = (&PartitionPut, Phase)> {
        let busy = self.reshaping.iter();
        busy.filter_map(|(partition, phase)| Some((self.partitions.get(partition)?, *phase)))
    }

    fn set_role(&mut self, partition: u32, role: Option<Role>) {
        match role.as_ref().map(Role::phase) {
            None | Some(Phase::Serving) => self.reshaping.remove(&partition),
            Some(phase) => self.reshaping.insert(partition, phase),
        };
        match role {
            Some(role) => self.roles.insert(partition, role),
            None => self.roles.remove(&partition),
        };
    }

    /// Returns the partitions of a collection whose keys are in the index, and are not this shard's to show.
    pub(crate) fn hidden(&self, collection: u32) -> Vec<u32> {
        let is_hidden = |(put, phase): &(&PartitionPut, Phase)| {
            put.collection == collection && !phase.is_served()
        };
        self.reshaping().filter(is_hidden).map(|(put, _)| put.partition).collect()
    }

    /// Removes a hosted partition.
    pub(crate) fn remove_partition(&mut self, partition: u32) {
        self.partitions.remove(&partition);
        self.set_role(partition, None);
        self.lineages.remove(&partition);
    }

    /// Applies a preferred leader.
    pub(crate) fn prefer(&mut self, PreferredLeader { shard, node }: PreferredLeader) {
        if node == 0 {
            self.leaders.remove(&shard);
        } else {
            self.leaders.insert(shard, node);
        }
    }

    /// Replaces the properties of a collection.
    pub(crate) fn set_properties(
        &mut self,
        CollectionProperties { collection, properties }: CollectionProperties,
    ) {
        if properties.is_empty() {
            self.properties.remove(&collection);
        } else {
            self.properties.insert(collection, properties);
        }
    }

    /// Applies the record of a command, with its layout or role; returns the change to the hosted partitions.
    ///
    /// # Errors
    /// [`CommandError`] if the record cannot be understood.
    pub(crate) fn apply_record(&mut self, record: &[u8]) -> Result<Hosting, CommandError> {
        let extension = Extension::decode(record).map_err(CommandError::Decode)?;
        self.apply_with(&ShardCommand::parse_record(record)?, extension)
    }

    /// Applies a command that has neither layout nor role.
    #[cfg(test)]
    fn apply(&mut self, command: &ShardCommand) -> Result<Hosting, CommandError> {
        self.apply_with(command, Extension::default())
    }

    /// Applies one command; returns the change to the hosted partitions.
    ///
    /// # Errors
    /// [`CommandError`] if the command cannot be understood: a newer version wrote it.
    fn apply_with(
        &mut self,
        command: &ShardCommand,
        Extension { layout, role, forgotten, used_name, dropped_ends, .. }: Extension,
    ) -> Result<Hosting, CommandError> {
        if let Some(forgotten) = forgotten {
            self.forget(forgotten);
            return Ok(Hosting::Unchanged);
        }
        if used_name.is_some() || dropped_ends.is_some() {
            self.apply_names(used_name, dropped_ends);
            return Ok(Hosting::Unchanged);
        }
        let Some(change) = &command.change else { return Ok(Hosting::Unchanged) };
        let subject = match change {
            // The log start only rises, so a trim needs no version.
            ShardChange::Trim(trim) => return Ok(Hosting::Trimmed(*trim)),
            ShardChange::CollectionPut(_) => Subject::Collection(command.id),
            ShardChange::PartitionPut(_) | ShardChange::PartitionDrop(_) => {
                Subject::Partition(command.id)
            }
        };
        if self.version(subject).is_some_and(|known| command.version <= known) {
            return Ok(Hosting::Unchanged);
        }
        let hosting = match change {
            ShardChange::CollectionPut(put) => {
                let entry = CollectionEntry {
                    id: put.collection,
                    version: command.version,
                    name: put.typed_name()?,
                    settings: put.typed_settings()?,
                    created_ms: put.created_ms,
                    partitions: put.partitions.clone(),
                    is_dropped: put.dropped,
                    layout: layout.unwrap_or_default(),
                };
                let folded = entry.name.folded();
                // A row never loses a partition, not even when it is dropped.
                let numbers = put.partitions.iter().map(|place| place.partition);
                self.last_partition =
                    numbers.fold(self.last_partition, u32::max).max(entry.layout.last_target);
                // Remove the row's old name, unless another row has taken it.
                if let Some(before) = self.collections.insert(put.collection, entry) {
                    let before = before.name.folded();
                    if self.by_name.get(&before) == Some(&put.collection) {
                        self.by_name.remove(&before);
                    }
                }
                if put.dropped {
                    self.properties.remove(&put.collection);
                } else {
                    self.by_name.insert(folded, put.collection);
                }
                Hosting::Unchanged
            }
            // A partition that was removed stays so: its offsets must not begin again.
            ShardChange::PartitionPut(put)
                if role.as_ref().is_some_and(|role| role.phase() == Phase::Gone)
                    && !self.partitions.contains_key(&put.partition) =>
            {
                Hosting::Unchanged
            }
            ShardChange::PartitionPut(put) => {
                self.set_role(put.partition, role);
                let before = self.partitions.insert(put.partition, *put);
                let was_kept = before.is_some_and(|before| !before.compact);
                Hosting::Added { put: *put, begins_compaction: put.compact && was_kept }
            }
            ShardChange::PartitionDrop(drop) => {
                self.remove_partition(drop.partition);
                Hosting::Removed(drop.partition)
            }
            ShardChange::Trim(_) => Hosting::Unchanged,
        };
        self.versions.insert(subject, command.version);
        Ok(hosting)
    }
}

/// A command's change to the hosted partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hosting {
    Unchanged,
    Added {
        put: PartitionPut,
        /// Compaction was just turned on: all older records were kept until now.
        begins_compaction: bool,
    },
    Removed(u32),
    Trimmed(Trim),
}

#[cfg(test)]
mod tests;
