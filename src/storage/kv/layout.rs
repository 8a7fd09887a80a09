//! The ranges of a collection, and the splits and moves of its partitions, as its row in the catalogue stores them.
//!
//! Each step of a split or a move is a function from one version of the row to the next. The shards learn their
//! [roles](super::role) from the row, so a step that is stored is also finished after a crash.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prkdb_types::{
    KeyIndex, Placement, ShardCommand,
    command::{PartitionPlace, ShardChange, Trim},
};
use prost::Message;

use super::{
    catalog::CollectionEntry,
    lineage::{Lineage, annex_of, is_annex, owner_of},
    mirror::Mirror,
    role::{Given, Phase, Role},
};

/// The most ranges of a collection (`ranges`). The commands for all of them fit into the smallest entry.
pub const RANGES_MAX: usize = 1024;
/// The longest key at which a range begins (`split-key-bytes`).
pub const SPLIT_KEY_BYTES_MAX: usize = 256;

/// What a row has beside its settings. Field numbers are format.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Layout {
    /// The range of each partition, by number; empty if keys are hashed.
    #[prost(message, repeated, tag = "1")]
    pub ranges: Vec<Range>,
    /// Whether the collection was marked as movable.
    #[prost(bool, tag = "2")]
    pub is_marked_movable: bool,
    /// The moves under way, by the number of their partition.
    #[prost(btree_map = "uint32, message", tag = "3")]
    pub moves: BTreeMap<u32, Move>,
    /// Sources of finished moves and targets of cancelled ones, until their shards know that.
    #[prost(message, repeated, tag = "4")]
    pub leftovers: Vec<PartitionPlace>,
    /// [`Role::epoch_base`] of the partitions that have moved, by number.
    #[prost(btree_map = "uint32, uint32", tag = "5")]
    pub epoch_bases: BTreeMap<u32, u32>,
    /// The highest number in frames that the target of a move has got.
    #[prost(uint32, tag = "6")]
    pub last_target: u32,
    /// The lowest [`Role::epoch_base`] of any partition. Each rewind raises it. It needs level 9.
    #[prost(uint32, tag = "7")]
    pub min_epoch: u32,
    /// The first offset of an added partition, after a rewind that may have lost one with its number. It needs level 9.
    #[prost(uint64, tag = "8")]
    pub floor: u64,
    /// Its source, if it is a mirror or was one.
    #[prost(message, optional, boxed, tag = "9")]
    pub mirror: Option<Box<Mirror>>,
    /// The lowest offset of a new record, because an earlier collection with its name has used lower ones; otherwise 0.
    #[prost(uint64, tag = "10")]
    pub continues_at: u64,
}

/// The keys of one partition.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Range {
    /// The first key.
    #[prost(bytes = "bytes", tag = "1")]
    pub from: Bytes,
    /// The first key after the range; empty if there is none.
    #[prost(bytes = "bytes", tag = "2")]
    pub to: Bytes,
    /// The number of the partition that it was split from.
    #[prost(uint32, optional, tag = "3")]
    pub parent: Option<u32>,
    /// Whether some of its keys may still have their latest record in the parent.
    #[prost(bool, tag = "4")]
    pub is_inheriting: bool,
    /// The parent's end at the split, where its own offsets begin. 0 until it has inherited all keys.
    #[prost(uint64, tag = "5")]
    pub first_offset: u64,
    /// When the split began, in milliseconds since 1970.
    #[prost(int64, tag = "6")]
    pub split_ms: i64,
    /// Whether it has an [annex](super::lineage), which needs level 3. Without one, its inherited keys are ordinary records.
    #[prost(bool, tag = "7")]
    pub has_annex: bool,
}

/// The move of a partition.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Move {
    /// The partition's number in the frames of the target.
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// The target.
    #[prost(uint32, tag = "2")]
    pub shard: u32,
    /// Whether the source refuses reads and writes, so that the copy can end.
    #[prost(bool, tag = "3")]
    pub is_sealed: bool,
    /// The cluster that began it. A restored backup is another cluster, in which the copy may be ahead of its source.
    #[prost(bytes = "bytes", tag = "4")]
    pub cluster_id: Bytes,
}

/// What is being done with a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// Nothing.
    Idle,
    /// It is the parent or the child of a split.
    Splitting,
    /// It is copied to another shard.
    Moving {
        /// That shard.
        to_shard: u32,
    },
}

/// The fields that follow a [`ShardCommand`] in its record. They need level 2.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Extension {
    #[prost(message, optional, tag = "13")]
    pub(super) layout: Option<Layout>,
    #[prost(message, optional, tag = "14")]
    pub(super) role: Option<Role>,
    /// In a checkpoint, a role stands alone, with its partition.
    #[prost(uint32, optional, tag = "15")]
    pub(super) role_of: Option<u32>,
    /// Only in a checkpoint, beside a role. It needs level 3.
    #[prost(message, optional, tag = "16")]
    pub(super) lineage: Option<Lineage>,
    #[prost(message, optional, tag = "17")]
    pub(super) forgotten: Option<super::catalog::Forgotten>,
    #[prost(message, optional, tag = "18")]
    pub(super) used_name: Option<super::catalog::UsedName>,
    /// Only in a checkpoint.
    #[prost(message, optional, tag = "19")]
    pub(super) dropped_ends: Option<super::catalog::DroppedEnds>,
}

impl Extension {
    fn after(&self, command: &ShardCommand) -> Bytes {
        [command.encode_to_vec(), self.encode_to_vec()].concat().into()
    }

    /// Encodes it as a metadata record of its own, whose command is a trim that removes nothing.
    pub(super) fn into_record(self) -> Bytes {
        let change = Some(ShardChange::Trim(Trim { partition: 0, log_start: 0, bytes: 0 }));
        // A command of version 0 counts as applied, and is not passed on to a shard.
        self.after(&ShardCommand { id: 0, version: 1, change })
    }
}

/// Returns the role in the record of a partition's command.
pub fn role_in(record: &[u8]) -> Option<Role> {
    Extension::decode(record).ok()?.role
}

impl Layout {
    /// Returns the layout of a new range collection. The keys are in ascending order, and none is empty.
    pub fn with_split_keys(keys: &[Bytes]) -> Self {
        let open = [Bytes::new()];
        let bounds = open.iter().chain(keys).zip(keys.iter().chain(&open));
        let range = |(from, to): (&Bytes, &Bytes)| Range {
            from: from.clone(),
            to: to.clone(),
            ..Range::default()
        };
        Self { ranges: bounds.map(range).collect(), ..Self::default() }
    }

    /// Returns the range of a partition.
    pub fn range(&self, number: u32) -> Option<&Range> {
        self.ranges.get(number as usize)
    }

    /// Returns the partitions that a partition descends from, its parent first.
    pub fn ancestors(&self, number: u32) -> impl Iterator<Item = u32> {
        // A parent has a lower number than its children.
        let parent = |child: u32| self.range(child)?.parent.filter(|parent| *parent < child);
        std::iter::successors(parent(number), move |child| parent(*child))
    }

    /// Returns the partitions that descend from a partition, parents first.
    pub fn descendants(&self, number: u32) -> impl Iterator<Item = u32> {
        let all = (0..).zip(&self.ranges).map(|(other, _)| other);
        all.filter(move |other| self.ancestors(*other).any(|ancestor| ancestor == number))
    }

    /// Returns the offset at which a partition began; 0 while it is inheriting.
    pub fn first_offset(&self, number: u32) -> u64 {
        self.range(number).map_or(0, |range| range.first_offset)
    }

    /// Returns the ancestor that has the original of a copy in a child's annex.
    pub fn origin(&self, child: u32, offset: u64) -> Option<u32> {
        self.ancestors(child).find(|ancestor| self.first_offset(*ancestor) <= offset)
    }

    /// Returns the offset before which the originals of a child's inherited keys are trimmed.
    pub fn trimmed_before(&self, child: u32, log_start: impl Fn(u32) -> u64) -> u64 {
        let children = std::iter::once(child).chain(self.ancestors(child));
        let trimmed = children.zip(self.ancestors(child)).filter_map(|(child, parent)| {
            let start = log_start(parent);
            (start > self.first_offset(parent)).then(|| start.min(self.first_offset(child)))
        });
        trimmed.max().unwrap_or_default()
    }

    /// Returns the first key that a partition had when it began, and the first one after them.
    pub fn first_keys(&self, number: u32) -> Option<(Bytes, Bytes)> {
        let family = self.descendants(number).chain([number]).filter_map(|it| self.range(it));
        let highest = family.max_by_key(|range| &range.from)?;
        Some((self.range(number)?.from.clone(), highest.to.clone()))
    }

    /// Returns the place of a partition's annex, if it has one.
    pub fn annex(&self, place: PartitionPlace) -> Option<PartitionPlace> {
        let annex = PartitionPlace { partition: annex_of(place.partition), ..place };
        self.range(place.number)?.has_annex.then_some(annex)
    }

    fn children(&self, number: u32) -> impl Iterator<Item = &Range> {
        self.ranges.iter().filter(move |range| range.parent == Some(number))
    }

    fn given_by(&self, number: u32) -> Option<Given> {
        // Each later child begins at a lower key, and at a higher offset.
        let last = self
            .children(number)
            .filter(|child| !child.is_inheriting && !child.has_annex)
            .last()?;
        Some(Given { from: last.from.clone(), before: last.first_offset, split_ms: last.split_ms })
    }
}

impl CollectionEntry {
    /// Returns whether keys are mapped to partitions by ranges.
    pub fn has_ranges(&self) -> bool {
        !self.layout.ranges.is_empty()
    }

    /// Returns whether its partitions may move to other shards.
    pub fn is_movable(&self) -> bool {
        let by_kind = self.has_ranges() || self.settings.key_index == KeyIndex::Off;
        let is_spread = self.settings.placement == Placement::Spread;
        !self.name.is_system() && (self.layout.is_marked_movable || (by_kind && is_spread))
    }

    /// Returns whether the place of a key or a partition can change.
    pub fn can_reshape(&self) -> bool {
        self.has_ranges() || self.is_movable()
    }

    /// Returns what is being done with the partition of a number.
    pub fn activity(&self, number: u32) -> Activity {
        let layout = &self.layout;
        if let Some(under_way) = layout.moves.get(&number) {
            return Activity::Moving { to_shard: under_way.shard };
        }
        let mut family = layout.range(number).into_iter().chain(layout.children(number));
        if family.any(|range| range.is_inheriting) { Activity::Splitting } else { Activity::Idle }
    }

    /// Returns the [`Role::epoch_base`] of the partition of a number.
    pub fn epoch_base(&self, number: u32) -> u32 {
        self.layout.epoch_bases.get(&number).copied().unwrap_or_default().max(self.layout.min_epoch)
    }

    /// Returns the place of the partition of a number.
    pub fn place(&self, number: u32) -> Option<PartitionPlace> {
        self.partitions.get(number as usize).copied()
    }

    /// Returns where the partition of a number is being copied to.
    pub fn target(&self, number: u32) -> Option<PartitionPlace> {
        let under_way = self.layout.moves.get(&number)?;
        Some(PartitionPlace { partition: under_way.partition, number, shard: under_way.shard })
    }

    /// Returns every place whose shard must learn of this row: leftovers first, then partitions, then targets of moves.
    /// An annex follows its partition.
    pub fn all_places(&self) -> impl Iterator<Item = PartitionPlace> {
        let targets = self.layout.moves.keys().filter_map(|number| self.target(*number));
        let places = self.layout.leftovers.iter().chain(&self.partitions).copied().chain(targets);
        places.flat_map(|place| std::iter::once(place).chain(self.layout.annex(place)))
    }

    /// Returns the shards of [`Self::all_places`].
    pub fn all_shards(&self) -> BTreeSet<u32> {
        self.all_places().map(|place| place.shard).collect()
    }

    /// Returns the metadata record that creates this row, with its layout.
    pub fn record(&self) -> Bytes {
        let layout = (self.layout != Layout::default()).then(|| self.layout.clone());
        Extension { layout, ..Extension::default() }.after(&self.command())
    }

    /// Returns the metadata record for the shard of one of [`Self::all_places`], with its role.
    pub fn partition_record(&self, place: &PartitionPlace) -> Bytes {
        let role =
            Some(self.role(*place)).filter(|role| !self.is_dropped && *role != Role::default());
        Extension { role, ..Extension::default() }.after(&self.partition_command(place))
    }

    fn role(&self, place: PartitionPlace) -> Role {
        if is_annex(place.partition) {
            let owner = self.role(PartitionPlace { partition: owner_of(place.partition), ..place });
            return Role { phase: owner.phase, is_split: true, ..Role::default() };
        }
        let (layout, number) = (&self.layout, place.number);
        let phase = match layout.moves.get(&number) {
            _ if layout.leftovers.contains(&place) => Phase::Gone,
            Some(under_way) if under_way.partition == place.partition => Phase::Arriving,
            Some(under_way) if under_way.is_sealed => Phase::Sealed,
            _ if self.activity(number) == Activity::Idle => Phase::Serving,
            _ => Phase::Held,
        };
        let Range { from, to, parent, is_inheriting, first_offset, has_annex, .. } =
            layout.range(number).cloned().unwrap_or_default();
        let parent = parent.filter(|_| is_inheriting).and_then(|parent| self.place(parent));
        let splits = layout.children(number).filter(|child| child.has_annex);
        let last_split = splits.map(|child| child.first_offset).max();
        let promotion = layout.mirror.as_ref().and_then(|mirror| mirror.promotion.as_ref());
        Role {
            is_split: has_annex || last_split.is_some(),
            first_offset: if has_annex { first_offset } else { 0 },
            last_split: last_split.unwrap_or_default(),
            phase: phase.into(),
            from,
            to,
            parent: parent.map(|parent| parent.partition),
            epoch_base: self.epoch_base(number),
            given: layout.given_by(number),
            is_mirror: self.is_mirror(),
            resumes_at: promotion.map_or(0, |it| it.resumes_at).max(layout.continues_at),
        }
    }

    /// Gives the keys from `at` on to a new partition in the same shard, which has this number in frames.
    ///
    /// # Panics
    /// Unless the partition is idle, and the key strictly inside its range.
    pub fn begin_split(&mut self, parent: PartitionPlace, at: Bytes, partition: u32, now_ms: i64) {
        assert_eq!(self.activity(parent.number), Activity::Idle, "only an idle partition is split");
        let range = self.layout.ranges.get_mut(parent.number as usize).expect("it has a range");
        assert!(range.from < at && (range.to.is_empty() || at < range.to), "the key is inside");
        let to = std::mem::replace(&mut range.to, at.clone());
        let child = Range {
            from: at,
            to,
            parent: Some(parent.number),
            is_inheriting: true,
            first_offset: 0,
            split_ms: now_ms,
            has_annex: true,
        };
        self.layout.ranges.push(child);
        let number = self.settings.partitions;
        self.partitions.push(PartitionPlace { partition, number, shard: parent.shard });
        self.settings.partitions += 1;
    }

    /// Notes that a child has inherited all its keys.
    pub fn end_split(&mut self, child: u32, first_offset: u64) {
        if let Some(range) = self.layout.ranges.get_mut(child as usize) {
            (range.is_inheriting, range.first_offset) = (false, first_offset);
        }
    }

    /// Begins to copy a partition to its target.
    ///
    /// # Panics
    /// Unless the partition is idle, and in another shard.
    pub fn begin_move(&mut self, target: PartitionPlace, cluster_id: [u8; 16]) {
        let PartitionPlace { partition, number, shard } = target;
        assert_eq!(self.activity(number), Activity::Idle, "only an idle partition moves");
        assert!(
            self.place(number).is_some_and(|source| source.shard != shard),
            "it changes its shard"
        );
        let cluster_id = Bytes::copy_from_slice(&cluster_id);
        self.layout.moves.insert(number, Move { partition, shard, is_sealed: false, cluster_id });
        self.layout.last_target = partition;
    }

    /// Makes the source of a move refuse reads and writes, or serve them again.
    pub fn set_sealed(&mut self, number: u32, is_sealed: bool) {
        if let Some(under_way) = self.layout.moves.get_mut(&number) {
            under_way.is_sealed = is_sealed;
        }
    }

    /// Lets the target serve the partition, once it has all of the sealed source. The epochs of the partition continue
    /// above a term of the source.
    ///
    /// # Panics
    /// Unless the source is sealed.
    pub fn commit_move(&mut self, number: u32, above_term: u32) {
        let target = self.target(number);
        let is_sealed = self.layout.moves.remove(&number).is_some_and(|ended| ended.is_sealed);
        assert!(is_sealed, "two shards never serve one partition");
        let place = self.partitions.get_mut(number as usize).zip(target);
        self.layout.leftovers.extend(place.map(|(place, target)| std::mem::replace(place, target)));
        let base = self.epoch_base(number).saturating_add(above_term);
        self.layout.epoch_bases.insert(number, base);
    }

    /// Leaves a partition where it is, if it is moving.
    pub fn cancel_move(&mut self, number: u32) {
        let target = self.target(number);
        self.layout.leftovers.extend(target);
        self.layout.moves.remove(&number);
    }
}
